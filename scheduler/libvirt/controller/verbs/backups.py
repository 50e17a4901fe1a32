"""`BackupVerbs` and `InstantVerbs` for libvirt hosts. See `scheduler.libvirt.agent.servers.backups`."""

from __future__ import annotations

import base64
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.boot_settings import (
    ADOPTED,
    FIRMWARE,
    HARDWARE,
    KIND,
    PROBLEM,
    firmware_of,
    hardware_of,
    kind_of,
    require_whole,
)
from scheduler.drivers.capabilities import Consistency, ReadAt
from scheduler.drivers.hypervisor import Gone, Refused, WrongState
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.calls.backups import ChangedBlocks, SnapshotTogether, TrackChanges, WantedSnapshot
from scheduler.libvirt.calls.ring import RingMark
from scheduler.libvirt.calls.servers import ReplaceDisk, SetFirmware
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.hardware import HardwareChanges
from scheduler.libvirt.controller.verbs.volumes import Volumes
from scheduler.libvirt.machine_types import pinned
from scheduler.libvirt.model import Disk
from scheduler.libvirt.tracking import SLICES_PER_BLOCK, unpacked
from scheduler.libvirt.wire import is_unknown_call
from scheduler.records.types import Firmware

LIBVIRT: Final = "libvirt"


def regridded(indexes: Iterable[int], from_bytes: int, to_bytes: int, size_bytes: int) -> list[int]:
    """Return the blocks of `to_bytes` that overlap these ascending blocks of `from_bytes`, up to the disk's end."""
    found: list[int] = []
    for index in indexes:
        start, end = index * from_bytes, min((index + 1) * from_bytes, size_bytes)
        if start < end:
            first = max(start // to_bytes, found[-1] + 1 if found else 0)
            found.extend(range(first, -(-end // to_bytes)))
    return found


class Backups:
    kind = LIBVIRT

    def __init__(self, hosts: Hosts, volumes: Volumes) -> None:
        self._hosts = hosts
        self._volumes = volumes

    async def track_changes(self, disk_id: str) -> str:
        disk = await self._hosts.disk(disk_id)
        return await self._hosts.call(self._hosts.host_of_disk(disk), TrackChanges(disk.sr, disk_id))

    async def snapshot_together(self, snapshots: Sequence[tuple[str, str, str]], *, freeze: bool = True) -> Consistency:
        disks = [await self._hosts.disk(disk_id) for disk_id, _, _ in snapshots]
        wanted = tuple(WantedSnapshot(disk.sr, *each) for disk, each in zip(disks, snapshots, strict=True))
        return await self._hosts.call(self._hosts.host_of_disk(disks[0]), SnapshotTogether(wanted, freeze))

    async def refresh(self, server_ids: Iterable[str], disk_ids: Iterable[str]) -> None:
        for server_id in server_ids:
            await self._hosts.find_vm(server_id)
        for disk_id in disk_ids:
            await self._hosts.find_disk(disk_id)

    async def changed_blocks(self, older: str, newer: str, block_bytes: int) -> list[int]:
        snapshot = await self._hosts.disk(newer)
        host = self._hosts.host_of_disk(snapshot)
        if snapshot.sr == RING_SR:
            call = RingMark(older, newer)
            try:
                mark = await self._hosts.call(host, call)
            except Refused as error:
                if not is_unknown_call(error, call):
                    raise
            else:
                unit_bytes = BLOCK_BYTES // SLICES_PER_BLOCK if mark.is_in_slices else BLOCK_BYTES
                return regridded(unpacked(mark.blocks), unit_bytes, block_bytes, snapshot.size_bytes)
        found = await self._hosts.call(host, ChangedBlocks(snapshot.sr, older, newer))
        return regridded(found, BLOCK_BYTES, block_bytes, snapshot.size_bytes)

    @asynccontextmanager
    async def open_snapshot(self, snapshot_id: str) -> AsyncIterator[ReadAt]:
        async with self._volumes.open(snapshot_id) as client:
            yield client.read

    async def drop_data(self, snapshot_id: str) -> None:
        """See `BackupVerbs.drop_data`. The change log is in the disk's record, so nothing of the snapshot stays."""
        await self._volumes.delete(snapshot_id)

    async def discard(self, disk_id: str) -> None:
        """See `BackupVerbs.discard`. `replace_disk` never leaves a volume under a temporary id."""
        await self._volumes.delete(disk_id)

    async def replace_disk(self, disk_id: str, scratch_id: str) -> None:
        """See `BackupVerbs.replace_disk`. On other storage the new disk gets a higher epoch, and so outranks the old one."""
        hosts = self._hosts
        view = await hosts.refresh_all()
        old, new = view.disks.get(disk_id), view.disks.get(scratch_id)
        if new is None and old is None:
            raise Gone(f"the pool has no disk {disk_id}")
        await self._delete_outranked(disk_id)
        if new is not None and old is not None and old.sr == new.sr:
            await hosts.call(hosts.host_of_disk(old), ReplaceDisk(new.sr, disk_id, scratch_id))
        elif new is not None:
            if old is not None and old.attached_to:
                raise WrongState(f"disk {old.name} is in a server, so it cannot move to other storage this way")
            epoch = 0 if old is None else old.epoch + 1
            await hosts.call(hosts.host_of_disk(new), ReplaceDisk(new.sr, disk_id, scratch_id, epoch))
            await self._delete_outranked(disk_id)

    async def _delete_outranked(self, disk_id: str) -> None:
        hosts = self._hosts
        current: Disk | None = hosts.view.disks.get(disk_id)
        if current is None or current.unfinished:
            return
        for copy in hosts.view.copies:
            if (copy.disk_id, copy.owner) == (disk_id, current.owner) and copy.epoch < current.epoch:
                await hosts.delete_disk(copy)

    async def boot_settings(self, server_id: str, snapshot_id: str = "") -> dict[str, Any]:
        placed = await self._hosts.vm(server_id)
        snapshot = next((each for each in placed.vm.snapshots if each.snapshot_id == snapshot_id), None)
        if snapshot_id and snapshot is None:
            raise Gone(f"server {placed.vm.name} has no snapshot {snapshot_id}")
        problem = "" if snapshot else placed.report.nvram_problem
        return {
            **({PROBLEM: problem} if problem else {}),
            **({ADOPTED: True} if placed.vm.adopted else {}),
            KIND: LIBVIRT,
            HARDWARE: placed.vm.hardware.unversioned().chosen(),
            "machine": pinned(placed.vm),
            "fast_io": placed.vm.fast_io,
            FIRMWARE: (snapshot or placed.vm).firmware.value,
            "nvram": base64.b64encode((snapshot or placed.report).nvram).decode(),
        }

    async def set_boot_settings(self, server_id: str, settings: Mapping[str, Any]) -> None:
        if settings:
            require_whole(settings)
            nvram = base64.b64decode(settings["nvram"]) if kind_of(settings) == LIBVIRT else b""
            call = SetFirmware(server_id, firmware_of(settings) or Firmware.BIOS, nvram)
            await self._hosts.call((await self._hosts.vm(server_id)).host, call)
            saved = settings.get("machine", ""), settings.get("fast_io", False)
            await HardwareChanges(self._hosts).change(server_id, hardware_of(settings), saved=saved)
