"""The agent's calls that create, change and delete disks. See `scheduler.libvirt.calls.ring`.

A change of an existing disk is a step on its replica set. It runs on the host that is the set's home.

Invariant: a step changes a layout only if that has the serial which the caller's own host has just seen.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.replication import COPIES, FAILOVER_AFTER_S_MIN
from scheduler.libvirt.agent.storage.tracking import Tracking, unpacked
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.calls import Forwarded, Opening
from scheduler.libvirt.ring_disks.catalog import Group, checked_stores, choose_stores
from scheduler.libvirt.ring_disks.exports import TOOL_S_MAX, Export
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.layout import Layout, LayoutEntry
from scheduler.libvirt.ring_disks.node import Node, OpenSet
from scheduler.libvirt.ring_disks.record import Record
from scheduler.libvirt.ring_disks.spans import data_runs
from scheduler.libvirt.ring_disks.stream import ignore
from scheduler.libvirt.ring_disks.volume import Change, Volume
from scheduler.libvirt.wire import Call, pack, unpack

T = TypeVar("T")

HANDOVER_S_MAX: Final = 3.0
"""How long a holder has to give a disk up in order, before it is taken."""
_REFRESH_S_MAX: Final = 1.0
_ATTEMPTS: Final = 3
_SCAN_BYTES: Final = 1 << 30


class Stale(TryAgain):
    """The set has changed since the step was routed."""

    def __init__(self) -> None:
        super().__init__("another host has just changed the disk", "STALE")


@dataclass
class Step:
    node: Node
    opened: OpenSet
    serial: int

    def check(self, layout: Layout) -> Layout:
        """Raises Stale."""
        if layout.serial != self.serial:
            raise Stale
        return layout

    async def change(self, change: Change, volume: Volume | None = None) -> Volume:
        """Take the write lock, and change the layout."""
        volume = volume or await self.node.claim(self.opened)
        await volume.change(lambda layout: replace(change(self.check(layout)), serial=self.serial + 1))
        self.serial += 1
        return volume


# ---------------------------------------------------------------------------------------------------------------- steps


async def _change(step: Step, call: ring.ChangeRingDisk) -> None:
    def changed(layout: Layout) -> Layout:
        entry = step.check(layout).as_seen(call.seen)
        if (call.disk.disk_id, call.disk.size_bytes) != (entry.disk.disk_id, entry.disk.size_bytes):
            raise Refused(f"the id and the size of disk {entry.disk.name} cannot be changed that way")
        return layout.with_entry(replace(entry, disk=call.disk))

    volume = await step.node.claim(step.opened, changed if _is_takeover(call) else None)
    await step.change(changed, volume)


def _is_takeover(call: object) -> bool:
    return isinstance(call, ring.ChangeRingDisk) and call.seen.holder not in ("", call.disk.holder)


async def _grow(step: Step, call: ring.GrowRingDisk) -> None:
    def grown(layout: Layout) -> Layout:
        entry = layout.get(call.seen.disk_id)
        layout.as_seen(replace(call.seen, size_bytes=entry.disk.size_bytes))
        size_bytes = max(entry.disk.size_bytes, call.size_bytes)
        return layout.with_entry(replace(entry, disk=replace(entry.disk, size_bytes=size_bytes)))

    await step.change(grown)


async def _snapshot(step: Step, call: ring.SnapshotRingDisk) -> None:
    def frozen(layout: Layout) -> Layout:
        if (found := layout.find(call.snapshot.disk_id)) is not None:
            if found.disk.uuid != call.snapshot.uuid:
                raise TryAgain(f"storage ring has a disk {call.snapshot.disk_id} already")
            return layout
        return layout.with_snapshot(layout.as_seen(call.seen), call.snapshot)

    await step.change(frozen)


async def _track(step: Step, call: ring.TrackRingDisk) -> None:
    def tracked(layout: Layout) -> Layout:
        entry = layout.as_seen(call.seen)
        return layout.with_entry(replace(entry, tracking=entry.tracking or Tracking()))

    await step.change(tracked)


async def _revert(step: Step, call: ring.RevertRingDisk) -> None:
    group, kept = await step.node.get(call.snapshot.disk_id)
    disk = replace(call.seen, size_bytes=kept.disk.size_bytes)

    def reverted(layout: Layout) -> Layout:
        layout.as_seen(call.seen)
        return layout.with_top(disk, layout.as_seen(call.snapshot).layer)

    if group.id == step.opened.writer.group:
        await step.change(reverted)
    else:
        await _take_content(step, call.seen, disk, group, kept)


async def _replace(step: Step, call: ring.ReplaceRingDisk) -> None:
    """The content is copied, so the disk keeps its copies and its snapshots, and changes in one step."""
    group, other = await step.node.get(call.by_disk_id)
    old = step.check((await step.node.claim(step.opened)).layout).get(call.disk_id).disk
    if old.uuid != other.disk.uuid:
        disk = replace(old, uuid=other.disk.uuid, size_bytes=other.disk.size_bytes, unfinished=other.disk.unfinished)
        await _take_content(step, call.seen or old, disk, group, other)


async def _take_content(step: Step, seen: Disk, disk: Disk, group: Group, source: LayoutEntry) -> None:
    """Fill a spare layer from another set, and make it the disk."""
    node = step.node
    volume = await step.change(Layout.with_spare)
    spare = volume.layout.spare

    def switched(layout: Layout) -> Layout:
        layout.as_seen(seen)
        return replace(layout.with_entry(LayoutEntry(disk, spare)), spare=0)

    try:
        with closing(Export(node, Opening(group.id, source.disk.uuid))) as export:
            await _fill(volume, spare, export, disk.size_bytes, node.machine.geometry)
        if (await node.get(source.disk.disk_id))[0].record.layout.serial != group.record.layout.serial:
            raise TryAgain(f"disk {source.disk.name} was changed while it was copied")
        await step.change(switched, volume)
    except HypervisorError:
        with suppress(HypervisorError):
            await volume.change(lambda layout: replace(layout, spare=0) if layout.spare == spare else layout)
        raise


async def _with_timeout(reading: Awaitable[T]) -> T:
    with trio.move_on_after(TOOL_S_MAX):
        return await reading
    raise Unreachable("too few copies of the disk that is to be copied answer")


async def _fill(volume: Volume, spare: int, source: Export, size_bytes: int, geometry: Geometry) -> None:
    offset = 0
    while offset < size_bytes:
        end = min(offset + _SCAN_BYTES, size_bytes)
        found = await _with_timeout(source.next_data(offset, end))
        first, offset = found or (end, end)
        for start in range(first, offset, geometry.page_bytes):
            data = bytes(await _with_timeout(source.read(start, min(geometry.page_bytes, offset - start))))
            await volume.stream.changed.until(lambda: volume.is_ready or volume.is_over)
            if volume.is_over or volume.layout.spare != spare:
                raise Stale
            if volume.stream.is_full:
                raise Refused("the ring is full; delete a snapshot or a disk")
            for low, high, has_data in data_runs(data, 0, len(data), geometry.grain_bytes):
                if has_data:
                    volume.write(spare, start + low, high - low, data[low:high], ignore)


@dataclass(frozen=True)
class Rename(Call[None]):
    """Give a disk another id, which its snapshots name too. With `is_gone`, only they change."""

    disk_id: str
    new_id: str
    is_gone: bool = False


async def _rename(step: Step, call: Rename) -> None:
    def renamed(entry: LayoutEntry) -> LayoutEntry:
        if entry.disk.snapshot_of == call.disk_id:
            return replace(entry, disk=replace(entry.disk, snapshot_of=call.new_id))
        return (
            replace(entry, disk=replace(entry.disk, disk_id=call.new_id))
            if entry.disk.disk_id == call.disk_id
            else entry
        )

    def changed(layout: Layout) -> Layout:
        layout = layout.without(call.disk_id) if call.is_gone else layout
        return replace(layout, entries=tuple(map(renamed, layout.entries)))

    await step.change(changed)


async def _delete(step: Step, call: ring.DeleteRingDisk) -> None:
    def without(layout: Layout) -> Layout:
        if call.seen is not None:
            layout.as_seen(call.seen)
        return layout.without(call.disk_id)

    def deleted(record: Record) -> Record:
        if not record.is_deleted and (
            without(step.check(record.layout)).entries or record.layout.holder not in ("", step.node.host)
        ):
            raise Stale
        return record.deleted()

    if len(step.opened.writer.record.layout.entries) > 1:
        await step.change(without)
    else:  # without the write lock, which would wait for a repair
        await step.opened.writer.change(deleted)
        step.node.close(step.opened)


async def _replace_copy(step: Step, call: ring.ReplaceCopy) -> None:
    zones = {store.sr: store.zone for store in step.node.config.stores}

    def begun(record: Record) -> Record:
        if (record.outgoing, record.incoming) == (call.old, call.new):
            return record
        if len(record.members) > COPIES:
            raise TryAgain("a replacement of one of the disk's copies is just ending")
        if call.old == call.new:
            return record.with_stores(record.members)
        if call.old not in record.members:
            if call.new in record.members:
                return record
            raise WrongState("the disk has no copy on that storage")
        if call.new not in zones or zones[call.new] in (zones.get(each) for each in record.members if each != call.old):
            raise Refused("the disk's copies must be on known storage, in three zones")
        return record.with_stores(record.members, call.new, call.old)

    await step.opened.writer.change(begun)


async def _scrub(step: Step, call: ring.ScrubRingDisk) -> None:
    step.opened.writer.scrubber.scrub()


async def _rewrite_lost(step: Step, call: ring.RewriteLostSectors) -> None:
    volume = await step.node.claim(step.opened)
    disk = step.check(volume.layout).get(call.disk_id).disk
    if disk.snapshot_of:
        raise Refused(f"{disk.name} is a snapshot, which cannot be written; delete it instead")
    is_aligned = not (call.offset | call.length) % SECTOR_BYTES
    is_inside = 0 <= call.offset < call.offset + call.length <= disk.size_bytes
    has_data = call.data is None or len(call.data) == call.length
    if not (is_aligned and is_inside and has_data and call.length <= ring.REWRITE_BYTES_MAX):
        raise Refused(f"{call.length:,} bytes at {call.offset:,} are no valid range of disk {disk.name}")
    await volume.rewrite_lost(call.disk_id, call.offset, call.length, call.data or bytes(call.length))


_STEPS: Final[Mapping[type[Call[None]], Callable[[Step, Any], Awaitable[None]]]] = {
    ring.ChangeRingDisk: _change,
    ring.GrowRingDisk: _grow,
    ring.SnapshotRingDisk: _snapshot,
    ring.TrackRingDisk: _track,
    ring.RevertRingDisk: _revert,
    ring.ReplaceRingDisk: _replace,
    Rename: _rename,
    ring.DeleteRingDisk: _delete,
    ring.ReplaceCopy: _replace_copy,
    ring.ScrubRingDisk: _scrub,
    ring.RewriteLostSectors: _rewrite_lost,
}

# -------------------------------------------------------------------------------------------------------------- routing


async def _run_here(node: Node, group: Group, serial: int, call: Call[None]) -> None:
    async with node.using(node.open(group.id, group.record)) as opened:
        await _STEPS[type(call)](Step(node, opened, serial), call)


async def forwarded(node: Node, call: Forwarded) -> None:
    kind = next((kind for kind in _STEPS if kind.__name__ == call.name), None)
    if kind is None:
        raise Refused(f"host {node.name} runs an earlier version of Ringstead, which lacks {call.name}; upgrade it")
    group = (await node.refresh()).groups.get(call.group)
    if group is None or group.record.layout.serial != call.serial:
        raise Stale
    await _run_here(node, group, call.serial, unpack(call.fields, kind))


async def _route(node: Node, group: Group, call: Call[None]) -> None:
    serial, home = group.record.layout.serial, node.home(group)
    if isinstance(call, ring.ReplaceCopy | ring.ScrubRingDisk):  # any writer will do
        home = group.writer or node.host
    if home == node.host:
        await _run_here(node, group, serial, call)
        return
    message = Forwarded(type(call).__name__, pack(call), group.id, serial)
    if not _is_takeover(call):
        try:
            await node.peer(home).call(message, 3 * HANDOVER_S_MAX)
        except trio.TooSlowError:
            raise Unreachable(f"host {node.peer(home).name}, which has the disk, does not answer") from None
        return
    with suppress(HypervisorError, trio.TooSlowError):
        peer, silent_s = node.peer(home), node.witness.report(trio.current_time()).silent_s.get(home, 0.0)
        if peer.is_silent and silent_s < FAILOVER_AFTER_S_MIN:  # a failover would wait for each disk in turn
            with trio.move_on_after(_REFRESH_S_MAX):  # it may just have restarted
                await peer.refresh()
        with trio.move_on_after(HANDOVER_S_MAX):
            if not peer.is_silent:
                await peer.call(message)
                return
    await _run_here(node, group, serial, call)


async def perform(node: Node, disk_id: str, call: Call[None]) -> None:
    """Run a step on a disk's set. If the set changes meanwhile, the step is routed again."""
    for attempts_left in reversed(range(_ATTEMPTS)):
        group, entry = await node.get(disk_id)
        if isinstance(call, ring.ChangeRingDisk) and entry.disk == call.disk:
            call = replace(call, seen=call.disk)  # written again, since it may be on one copy only
        try:
            await _route(node, group, call)
            return
        except TryAgain as error:
            if not attempts_left or error.code != "STALE":
                raise


# ---------------------------------------------------------------------------------------------------------------- calls


async def create(node: Node, call: ring.CreateRingDisk) -> None:
    """The set begins without a disk, so that one which never gets a majority hides nothing.

    Of two creations with one id, at least one sees the other afterwards, and gives up. One that sees no other raises its
    layout's serial, so that no later call takes the other set for the disk.
    """
    disk = replace(call.disk, unfinished=True)
    try:
        if await node.find(disk.disk_id) is not None:
            raise TryAgain(f"storage ring has a disk {disk.disk_id} already")
    except NextSr as error:
        if error.code != ring.UNLISTED or not call.is_new:
            raise
        disk = replace(disk, epoch=disk.epoch + 1)  # so that it beats an unused disk of an earlier attempt
    stores = (
        checked_stores(node.config, disk.copies) if disk.copies else choose_stores(node.config, node.catalog, node.host)
    )
    if len(node.catalog.answering.intersection(stores)) < COPIES - 1:
        raise NextSr(f"too few of the hosts that are to have disk {disk.name} answer")
    group = f"{node.machine.random.getrandbits(128):032x}"

    def begun(record: Record) -> Record:
        if record.is_deleted:
            raise TryAgain(f"the creation of disk {disk.name} took too long")
        return record if record.layout.entries else replace(record, layout=Layout().with_top(disk, 0))

    def confirmed(record: Record) -> Record:
        is_in_use = record.layout.serial > 0 or record.write_lock is not None
        return record if is_in_use else replace(record, layout=replace(record.layout, serial=1))

    async with node.using(node.open(group, Record(stores, created_s=node.machine.now_s()), founds=True)) as opened:
        await opened.writer.change(begun)
        if any(each.id != group for each in (await node.refresh()).claimants.get(disk.disk_id, ())):
            await opened.writer.change(Record.deleted)
            raise TryAgain(f"disk {disk.name} is being created through another host")
        await opened.writer.change(confirmed)


async def snapshot(node: Node, call: ring.SnapshotRingDisk) -> None:
    (group, _), found = await node.get(call.seen.disk_id), node.catalog.find(call.snapshot.disk_id)
    if found is not None and found[0].id != group.id:
        raise TryAgain(f"storage ring has a disk {call.snapshot.disk_id} already")
    await perform(node, call.seen.disk_id, call)


async def replace_disk(node: Node, call: ring.ReplaceRingDisk) -> None:
    if await node.find(call.by_disk_id) is None:
        await node.get(call.disk_id)
        return
    if exists := node.catalog.find(call.disk_id) is not None:
        await perform(node, call.disk_id, call)
    await perform(node, call.by_disk_id, Rename(call.by_disk_id, call.disk_id, is_gone=exists))


async def delete(node: Node, call: ring.DeleteRingDisk) -> None:
    with suppress(Gone):
        await perform(node, call.disk_id, call)


async def changes(node: Node, call: ring.RingChanges) -> list[int]:
    """See `RingChanges`. Listings lack the tracking, so a writer reads it."""
    group, _ = await node.get(call.newer)
    if (home := node.home(group)) != node.host:
        with suppress(trio.TooSlowError):
            return await node.peer(home).call(call)
        raise Unreachable(f"host {node.peer(home).name}, which has the disk, does not answer")
    async with node.using(node.open(group.id, group.record)) as opened:
        await opened.writer.confirm()
        entry = opened.writer.record.layout.get(call.newer)
    mark = None if entry.tracking is None or not entry.disk.snapshot_of else entry.tracking.mark(call.older)
    if mark is None:
        raise Refused("its changes since the last backup are not known, as after a revert or a move to other storage")
    if mark.lost:
        raise Refused(mark.lost)
    return unpacked(mark.blocks)


async def recover(node: Node, call: ring.RecoverRingDisk) -> None:
    if (found := (await node.refresh(silent_too=True)).entries.get(call.disk_id)) is None:
        raise Gone(f"no host that answers has a copy of disk {call.disk_id}")
    group, entry = found
    if group.has_quorum:
        raise WrongState(f"most copies of disk {entry.disk.name} answer, so it needs no recovery")
    stores = checked_stores(node.config, call.stores)
    if not any(store in group.answers and group.answers[store].joined == group.joined for store in stores):
        raise Refused(f"the new copies of disk {entry.disk.name} must include the best one that is left")
    if (opened := node.opened.get(group.id)) is not None:
        node.close(opened)
    known = replace(group.record.with_stores(stores), version=max(1, group.record.version))
    async with node.using(node.open(group.id, known, founds=True)) as opened:
        await opened.writer.change(lambda record: record)
