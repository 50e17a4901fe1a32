"""`TransferVerbs` for libvirt hosts. See `scheduler.libvirt.agent.disks.backup_data`."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from scheduler.backups.host_transfers import NoWorker
from scheduler.backups.stored_disks import Damage, DiskOrigin
from scheduler.backups.transfer import StoredTree, StoreOrder
from scheduler.drivers.hypervisor import Progress, Refused
from scheduler.libvirt.calls.backup_data import CompareDisk, FindDamage, StoreSnapshot, backup_errors
from scheduler.libvirt.calls.backup_worker import NO_WORKER
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.wire import Call, is_unknown_call

A = TypeVar("A")


@contextmanager
def worker_errors(call: Call[Any]) -> Iterator[None]:
    """Raise NoWorker if a host can't take this call, and the errors of a backup as themselves."""
    try:
        with backup_errors():
            yield
    except Refused as error:
        if error.code == NO_WORKER or is_unknown_call(error, call):
            raise NoWorker(str(error)) from error
        raise


class BackupTransfers:
    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def store(self, snapshot_id: str, order: StoreOrder, progress: Progress) -> StoredTree:
        disk = await self._hosts.disk(snapshot_id)
        return await self._call(self._hosts.host_of_disk(disk), StoreSnapshot(disk.sr, snapshot_id, order), progress)

    async def has_content(self, disk_id: str, origin: DiskOrigin) -> bool:
        disk = await self._hosts.disk(disk_id)
        return await self._call(self._hosts.host_of_disk(disk), CompareDisk(disk.sr, disk_id, origin))

    async def find_damage(self, origin: DiskOrigin, progress: Progress) -> Damage | None:
        """See `TransferVerbs.find_damage`. The backup's id chooses among the live hosts, which spreads the work."""
        view = self._hosts.view
        live = sorted(
            filter(view.is_live, view.hosts), key=lambda host: zlib.crc32(f"{host}{origin.backup_id}".encode())
        )
        for host in live:
            with suppress(NoWorker):
                return await self._call(host, FindDamage(origin), progress)
        raise NoWorker("no host that answers has a backup worker")

    async def _call(self, host: str, call: Call[A], progress: Progress = lambda done: None) -> A:
        with worker_errors(call):
            return await self._hosts.call(host, call, progress)
