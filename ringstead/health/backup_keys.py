"""What `status` says if a recovery key could not open the backups that are replicated to another site.

Invariant: no remote is contacted. A link's ledger tells what its target has confirmed; `backup compare` reads the target.
"""

from __future__ import annotations

from typing import Final

import trio

from proxy.monitoring.health.verdict import Level
from proxy.store.backup_container import backup_links
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.data_format import has_format_5
from proxy.store.model import StoreError
from proxy.store.sites.ledger import COMPLETED, replication_status
from proxy.store.store import ObjectStore
from ringstead.processes.findings import Finding

BACKUP_KEYS: Final = "backup-keys"
READ_S_MAX: Final = 2.0


async def backup_key_findings(store: ObjectStore) -> list[Finding]:
    """Return a finding for each target that lacks a key's sealed copy. It also says if it can't tell."""
    if not has_format_5(store.cluster):
        return []
    reason = "the store answers too slowly"
    with trio.move_on_after(READ_S_MAX):
        try:
            return await _check(store)
        except StoreError as error:
            reason = str(error)
    text = f"the keys of replicated backups could not be checked ({reason})"
    return [Finding(Level.WELL, text, "run `ringstead status` again later", BACKUP_KEYS)]


async def _check(store: ObjectStore) -> list[Finding]:
    links = [link for link in await backup_links(store) if link.enabled]
    encryption = BackupEncryption(store)
    if not links or not await encryption.needs_recovery_key():
        return []
    if await store.keys.site_key() is None:
        text = f"the encrypted backups in {links[0].target} can't be recovered, because there is no recovery key"
        return [Finding(Level.ATTENTION, text, "run `ringstead key recovery create`", BACKUP_KEYS)]
    lacking = set()
    for copy, sealed in (await encryption.wanted_copies()).items():
        info = await encryption.stored_copy(copy, sealed)
        for link in links:
            state = info and await replication_status(store.containers, [link], copy.name.encode(), info)
            if state != COMPLETED:
                lacking.add(link.target)
    return [_lacks_key(target) for target in sorted(lacking)]


def _lacks_key(target: str) -> Finding:
    text = f"{target} lacks a key that the recovery of its backups needs"
    return Finding(Level.ATTENTION, text, f"run `ringstead backup replicate --to {target} --wait`", BACKUP_KEYS, target)
