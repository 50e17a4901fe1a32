"""What a backup needs of a host: snapshots of a server's disks at one instant, and the blocks that have changed.

Problem: a backup reads for hours. Meanwhile its server may be stopped, moved or deleted, and the agent may be killed.

Idea: a backup reads snapshots, as on XCP-ng. They need no domain, and `scheduler.lifecycle.backups.leftovers` removes any
that a task leaves. A disk's dirty bitmap says what has changed, so no snapshot is kept between backups
(`scheduler/libvirt/tracking.py`).

Rejected: libvirt's backup jobs. One ends with its domain, forbids migration while it runs, does nothing for a halted server,
and needs a socket and scratch files that the confined QEMU may open.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Final

import trio

from scheduler.drivers.capabilities import Consistency
from scheduler.drivers.hypervisor import HypervisorError, Refused, TryAgain, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers.snapshots import capture, earlier_snapshot, snapshot_record, undo_snapshot
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.calls.backups import ChangedBlocks, SnapshotTogether, TrackChanges, WantedSnapshot
from scheduler.libvirt.calls.ring import RingChanges, TrackRingDisk
from scheduler.libvirt.model import Disk
from scheduler.libvirt.tracking import unpacked

UNDO_S_MAX: Final = 60.0


async def track_changes(host: Host, call: TrackChanges, channel: Channel) -> str:
    storage = host.storage(call.sr)
    if isinstance(storage, RingStorage):
        async with host.locked_disk(call.sr, call.disk_id) as disk:
            await storage.call(TrackRingDisk(disk))
        return ""
    if not isinstance(storage, Directory):
        return f"storage {storage.name} keeps no dirty bitmaps"
    if (await host.machine()).is_xen:
        return f"host {host.name} runs Xen, whose libvirt driver has no dirty bitmaps"
    async with host.locked_disk(call.sr, call.disk_id) as disk:
        try:
            await storage.track(disk.disk_id, await host.writing(disk))
        except Refused as error:
            return str(error)
    return ""


async def snapshot_together(host: Host, call: SnapshotTogether, channel: Channel) -> Consistency:
    first = call.snapshots[0]
    async with host.locked_disk(first.sr, first.disk_id) as locked, AsyncExitStack() as stack:
        pairs = []
        for wanted in call.snapshots:
            await stack.enter_async_context(host.locks[wanted.snapshot_id])
            pairs.append(await _pair(host, wanted, locked))
        try:
            with host.giving_way(locked.attached_to):
                return await _capture(host, pairs, freeze=call.freeze)
        except (HypervisorError, OSError):
            for _, snapshot in pairs:
                with trio.move_on_after(UNDO_S_MAX, shield=True):
                    await undo_snapshot(host, snapshot)
            raise


async def _pair(host: Host, wanted: WantedSnapshot, locked: Disk) -> tuple[Disk, Disk]:
    """A disk, and the record of its snapshot. One of an earlier attempt is deleted."""
    disk, storage = await host.disk(wanted.sr, wanted.disk_id), host.storage(wanted.sr)
    if disk.snapshot_of or disk.unfinished:
        raise WrongState(f"{disk.name} is {'a snapshot itself' if disk.snapshot_of else 'not finished'}")
    if disk.disk_id != locked.disk_id and (not disk.attached_to or disk.attached_to != locked.attached_to):
        raise TryAgain(f"disk {disk.name} has just left its server")
    host.require_holder(disk)
    if (found := await earlier_snapshot(storage, disk, wanted.snapshot_id)) is not None:
        await storage.delete(wanted.snapshot_id, found)
    return disk, snapshot_record(disk, wanted.snapshot_id, wanted.name)


async def _capture(host: Host, pairs: list[tuple[Disk, Disk]], *, freeze: bool) -> Consistency:
    vm = host.vms.find(pairs[0][0].attached_to)
    if vm is None:
        for disk, snapshot in pairs:
            await host.storage(disk.sr).snapshot(disk, snapshot, None)
        consistency = Consistency.UNUSED
    elif await capture(host, vm, pairs, freeze=freeze):
        consistency = Consistency.FROZEN
    elif await host.domain(vm) is None and not await host.is_suspended(vm):
        consistency = Consistency.UNUSED
    else:
        consistency = Consistency.NOT_FROZEN if any(host.is_writable(d) for d, _ in pairs) else Consistency.UNUSED
    for disk, _ in pairs:  # now, since the disk may be gone when the backup asks for its changes
        if isinstance(storage := host.storage(disk.sr), Directory):
            await storage.settle(disk.disk_id, await host.writing(disk))
    return consistency


async def changed_blocks(host: Host, call: ChangedBlocks, channel: Channel) -> list[int]:
    storage = host.storage(call.sr)
    if isinstance(storage, RingStorage):
        return await storage.call(RingChanges(call.older, call.newer))
    if not isinstance(storage, Directory):
        raise Refused(f"storage {storage.name} keeps no dirty bitmaps")
    async with host.locked_with_original(call.sr, call.newer) as snapshot:
        if snapshot.snapshot_of and (disk := await storage.find(snapshot.snapshot_of)) is not None:
            await storage.settle(disk.disk_id, await host.writing(disk))
        tracking = (await storage.transact(lambda: storage.folder.get(call.newer))).tracking
    mark = None if tracking is None or not snapshot.snapshot_of else tracking.mark(call.older)
    if mark is None:
        raise Refused("its changes since the last backup are not known, as after a revert or a move to other storage")
    if mark.lost:
        raise Refused(mark.lost)
    return unpacked(mark.blocks)


HANDLERS: Final[Handlers] = {
    TrackChanges: track_changes,
    SnapshotTogether: snapshot_together,
    ChangedBlocks: changed_blocks,
}
