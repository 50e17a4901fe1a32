"""Which master keys the cluster's backups hold, so that `status` can warn while a needed one is in none.

Problem: a backup that is made by hand leaves the cluster, and the ledger of scheduled ones does not name master keys.

Idea: whoever has written a backup notes the ids of its master keys in a stored record. That record is in no backup, so a
restored cluster asks for a new one.

Invariants:
- An id is noted only after its backup is complete.
- The warning is advice. It changes no exit code and sends no alert, because every new cluster with a disk has it.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from contextlib import suppress
from typing import Final

import trio

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import Level
from proxy.store.data_format import has_format_5
from proxy.store.encryption.backup_keys import backup_secrets
from proxy.store.model import StoreError
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON
from proxy.store.store import ObjectStore
from ringstead.control_data.archive import Backup
from ringstead.control_data.backup import normal, saved_generations
from ringstead.errors import ConfigError
from ringstead.processes.findings import Finding
from ringstead.settings.config import ProxyConfig
from ringstead.settings.master_key_file import derive_rows, master_key_path, parse_master_keys
from ringstead.settings.master_keys import MasterKeyFile
from ringstead_common.master_ids import master_id
from ringstead_common.text import plain_utf8

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00key-backups", b"master-ids")
KEYS_BACKUP: Final = "keys-backup"
READ_S_MAX: Final = 2.0


def saved_master_ids(backup: Backup, settings: ProxyConfig) -> list[str]:
    """Return the ids of the master keys that a backup of this proxy's machine holds. Raises UsageError."""
    path = normal(master_key_path(settings.cluster_key_file, settings.master_key_file))
    content = next((one.data for one in backup.files if one.path == path), b"")
    file_keys = []
    with suppress(ConfigError):  # a restored machine could not read it either
        file_keys = parse_master_keys(plain_utf8(content).decode("utf-8", "replace"), path)
    return [master_id(key) for row in derive_rows(saved_generations(backup), file_keys) for key in row]


async def note_backup(store: ObjectStore, master_ids: Collection[str], *, is_scheduled: bool) -> None:
    """Record that a complete backup holds these keys. Raises StoreError.

    Of the scheduled ones only the last counts, because earlier ones are pruned.
    """

    def change(data: bytes | None) -> bytes:
        noted = _unpack(data)
        if is_scheduled:
            noted["scheduled"] = sorted(master_ids)
        else:
            noted["by_hand"] = sorted({*noted["by_hand"], *master_ids})
        return json.dumps(noted).encode()

    if has_format_5(store.cluster):
        await store.records.change(RECORD, change, JSON)


async def key_backup_findings(
    store: ObjectStore, settings: ProxyConfig, of_disks: Collection[str], *, is_scheduled: bool
) -> list[Finding]:
    """Return the warning, if data is encrypted and a master key is in no backup. It also says if it can't tell.

    `of_disks` has the ids of the master keys that disks need.
    """
    if not has_format_5(store.cluster):
        return []
    reason = "the store answers too slowly"
    with trio.move_on_after(READ_S_MAX):
        try:
            return await _check(store, settings, of_disks, is_scheduled=is_scheduled)
        except StoreError as error:
            reason = str(error)
    text = f"the backup of the master keys could not be checked ({reason})"
    return [Finding(Level.WELL, text, "run `ringstead status` again later", KEYS_BACKUP)]


async def _check(
    store: ObjectStore, settings: ProxyConfig, of_disks: Collection[str], *, is_scheduled: bool
) -> list[Finding]:
    stored = await store.keys.stored(certain=True)
    of_backups = backup_secrets(stored.keyring)
    uses = (("disks", of_disks), ("objects", stored.keyring.keys), ("server backups", of_backups))
    users = [name for name, is_used in uses if is_used]
    if not users:
        return []
    needed = {*of_disks, master_id(MasterKeyFile(settings).load()[-1])}
    if stored.keyring.keys or of_backups:
        needed.add(master_id(stored.master_key))
    noted = _unpack((await store.records.read(RECORD)).data)
    saved = {*noted["scheduled"], *noted["by_hand"]}
    if needed <= saved:
        return []
    return [_finding(listed(users, "and"), has_earlier=bool(saved), is_scheduled=is_scheduled)]


def _finding(users: str, *, has_earlier: bool, is_scheduled: bool) -> Finding:
    text = f"the keys of the encrypted {users} have no backup"
    if has_earlier:
        text = f"the newest master key of the encrypted {users} has no backup"
    remedy = "run `ringstead backup cluster FILE`, and keep that file outside the cluster"
    if is_scheduled:
        remedy = "run `ringstead backup control run`"
    return Finding(Level.WELL, text, remedy, KEYS_BACKUP)


def _unpack(data: bytes | None) -> dict[str, list[str]]:
    return json.loads(data) if data else {"scheduled": [], "by_hand": []}
