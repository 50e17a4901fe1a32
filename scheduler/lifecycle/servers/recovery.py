"""A server with a disk on a dead host cannot restart elsewhere. Its newest backup is offered instead."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from datetime import UTC, datetime

from sqlalchemy import Connection

from scheduler.drivers.fencing import fencing_verbs
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.types import ServerRecord
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.transactions.operations import NAME_CHARACTERS_MAX


@dataclass(frozen=True, slots=True)
class Recovery:
    """The newest backup of such a server. All fields are empty if it has none."""

    backup_id: str = ""
    created_s: float = 0.0
    command: str = ""
    """Restores the backup as a new server."""

    @property
    def text(self) -> str:
        """A sentence about the server, for people."""
        if not self.backup_id:
            return "one of its disks is on the dead host, and it has no backup; it returns with that host"
        taken = datetime.fromtimestamp(self.created_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
        return f"one of its disks is on the dead host; `{self.command}` restores its backup of {taken}"


def has_local_disk(inventory: PoolInventory, server_id: str) -> bool:
    """Whether any disk in the server's VM is on storage that only one host reaches."""
    used = {each.disk for vm in inventory.vms if vm.server_id == server_id and not vm.snapshot_id for each in vm.disks}
    local = {sr.uuid for sr in inventory.srs if not sr.shared}
    return any(disk.sr in local for disk in inventory.disks if disk.uuid in used)


def recovery_of(connection: Connection, pools: Pools, server: ServerRecord) -> Recovery | None:
    """Return the backup to offer for a server, or None unless its host is dead and has a disk of it.

    A host that is only silent may still run it.
    """
    link = pools.links.get(server.pool_id)
    if link is None or link.inventory is None:
        return None
    host = next((each for each in link.inventory.hosts if each.uuid == server.host_id), None)
    if host is None or host.live or host.unverified or (fencing_verbs(link.hypervisor) and not host.fenced):
        return None
    if not has_local_disk(link.inventory, server.id):
        return None
    backups = store.all_of(
        connection, BackupRecord, source_id=server.id, project=server.project, state=BackupState.AVAILABLE
    )
    newest = max(backups, key=lambda backup: backup.created_s, default=None)
    if newest is None:
        return Recovery()
    name = f"{server.name[: NAME_CHARACTERS_MAX - 9]}-restored"
    words = ["ringstead", "backup", "restore", newest.id, "--new-server", name, "--project", server.project, "--wait"]
    return Recovery(newest.id, newest.created_s, shlex.join(words))
