"""The stage of `ringstead finish-restore` that keeps servers' backups encrypted, and under a key that has not leaked.

Problem: the backup of the control data can be older than `backup encrypt`, or than `backup encrypt --new-key`.

Idea: the cluster's own targets have its sealed keys. One that the keyring lacks was made later, so the cluster takes a new
key. The sealed key need not open: a made-up one only costs a full backup, and can't weaken anything.

Invariant: it runs before a controller is active, so before any schedule makes a backup.
"""

from __future__ import annotations

import click

from proxy.sites.service import Sites
from proxy.store.backup_container import backup_links
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.encryption.backup_keys import KeyCopy
from proxy.store.encryption.recovery_key import site_keys
from proxy.store.model import EncryptionRefused
from ringstead.commands.output import safe_text
from ringstead.commands.restore.run import SEE_STATUS, Run
from ringstead.services.controller.replica_buckets import open_bucket
from ringstead.services.controller.replica_keys import sealed_copies
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import SchedulerError


async def supersede_lost_keys(run: Run, sites: Sites) -> None:
    """Turn encryption on and take a new key, if a target has a backup key that the keyring lacks. Raises ClusterDown."""

    async def attempt() -> str:
        await _supersede(run, sites)
        return ""

    await run.wait(attempt, SEE_STATUS)


async def _supersede(run: Run, sites: Sites) -> None:
    encryption = BackupEncryption(sites.store)
    copies = await _copies_at_targets(run, sites)
    lost_ids = await encryption.lost_ids({copy.key_id for copy in copies}) if copies else []
    if not lost_ids:
        return
    reason = "The replicated backups have a key that this cluster has lost"
    if run.dry_run:
        click.echo(f"{reason}. Without --dry-run, later backups are encrypted with a new key.")
        return
    try:
        await encryption.supersede(lost_ids)
    except EncryptionRefused as error:
        run.left.append(f"{reason}, and new ones get none: {error}, and then this command again")
        return
    click.echo(f"{reason}. Later backups are encrypted with a new key.")
    salts = {key.salt for key in site_keys((await sites.store.keys.stored()).keyring)}
    if salts and any(copy.salt not in salts for copy in copies if copy.key_id in lost_ids):
        run.left.append(
            "An earlier recovery key is in force again. If it has leaked, run `ringstead key recovery create --replace`, "
            "and then `ringstead backup encrypt --new-key`"
        )


async def _copies_at_targets(run: Run, sites: Sites) -> list[KeyCopy]:
    """List the sealed keys at all targets. One that does not answer is left for the operator."""
    copies = []
    for link in await backup_links(sites.store):
        try:
            async with open_bucket(sites, link.target) as bucket:
                copies += await sealed_copies(bucket)
        except (HypervisorError, SchedulerError) as error:
            click.echo(safe_text(f"Warning: the backup keys in {link.target} can't be listed: {error}"), err=True)
            run.left.append(
                f"{link.target} may have a later backup key: run this command again before you resume that replication"
            )
    return copies
