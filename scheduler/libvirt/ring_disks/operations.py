"""The agent's calls that create, change and delete disks. See `scheduler.libvirt.calls.ring`.

A change of an existing disk is a step on its replica set. It runs on the host that is the set's home.

Invariant: a step changes a layout only if that has the serial which the caller's own host has just seen.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Any, Final, TypeVar, cast

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.replication import COPIES, FAILOVER_AFTER_S_MIN
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.calls import Forwarded, Opening
from scheduler.libvirt.ring_disks.catalog import Group, checked_stores, choose_stores
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.layout import Layout, LayoutEntry
from scheduler.libvirt.ring_disks.merges import without_empty_layers
from scheduler.libvirt.ring_disks.node import Borrower, Node, OpenSet
from scheduler.libvirt.ring_disks.record import Record
from scheduler.libvirt.ring_disks.spans import data_runs
from scheduler.libvirt.ring_disks.stream import ignore
from scheduler.libvirt.ring_disks.volume import TOOL_S_MAX, Change, Volume
from scheduler.libvirt.tracking import Mark, Tracking, unpacked
from scheduler.libvirt.wire import Call, pack, unpack

T = TypeVar("T")

HANDOVER_S_MAX: Final = 3.0
"""How long a holder has to give a disk up in order, before it is taken."""
_REFRESH_S_MAX: Final = 1.0
_ATTEMPTS: Final = 3
_SCAN_BYTES: Final = 1 << 30
_NO_MASTER_KEY: Final = "the ring cannot encrypt disks yet; `ringstead status` says why"


class Stale(TryAgain):
    """The set has changed since the step was routed."""

    def __init__(self) -> None:
        super().__init__("another host has just changed the disk", "STALE")


@dataclass
class Step:
    """One change of a set, on the host that runs its writer. `serial` is that of the layout which the caller has seen."""

    node: Node
    opened: OpenSet
    serial: int

    def check(self, layout: Layout) -> Layout:
        """Return the layout if it has the expected serial. Raises Stale otherwise."""
        if layout.serial != self.serial:
            raise Stale
        return layout

    async def change(self, change: Change, volume: Volume | None = None) -> Volume:
        """Take the write lock, apply `change` to the layout, and raise its serial. Return the volume. Raises Stale."""

        def changed(layout: Layout) -> Layout:
            self.check(layout)
            return replace(change(layout), serial=self.serial + 1)

        if volume is None:
            volume = await self.node.claim(self.opened)
        await volume.change(changed)
        self.serial += 1
        return volume


# ---------------------------------------------------------------------------------------------------------------- steps


async def _change(step: Step, call: ring.ChangeRingDisk) -> None:
    """Replace a disk's record, such as its name or holder, if it is still as the caller has seen it."""

    def changed(layout: Layout) -> Layout:
        entry = step.check(layout).as_seen(call.seen)
        if (call.disk.disk_id, call.disk.size_bytes) != (entry.disk.disk_id, entry.disk.size_bytes):
            raise Refused(f"the id and the size of disk {entry.disk.name} cannot be changed that way")
        return layout.with_entry(replace(entry, disk=call.disk))

    volume = await step.node.claim(step.opened, changed if _is_takeover(call) else None)
    await step.change(changed, volume)


def _is_takeover(call: object) -> bool:
    """Tell whether a call takes a disk away from its holder."""
    return isinstance(call, ring.ChangeRingDisk) and call.seen.holder not in ("", call.disk.holder)


async def _grow(step: Step, call: ring.GrowRingDisk) -> None:
    """Enlarge a disk to the call's size. One that is larger already stays as it is."""

    def grown(layout: Layout) -> Layout:
        entry = layout.get(call.seen.disk_id)
        layout.as_seen(replace(call.seen, size_bytes=entry.disk.size_bytes))
        size_bytes = max(entry.disk.size_bytes, call.size_bytes)
        return layout.with_entry(replace(entry, disk=replace(entry.disk, size_bytes=size_bytes)))

    await step.change(grown)


async def _snapshot(step: Step, call: ring.SnapshotRingDisk) -> None:
    """Freeze a disk's top layer as a snapshot, unless an earlier attempt has done so."""

    def frozen(layout: Layout) -> Layout:
        """Return the layout with the snapshot. Raises TryAgain if another disk has its id."""
        found = layout.find(call.snapshot.disk_id)
        if found is not None:
            if found.disk.uuid != call.snapshot.uuid:
                raise TryAgain(f"storage ring has a disk {call.snapshot.disk_id} already")
            return layout
        return layout.with_snapshot(
            layout.as_seen(call.seen), call.snapshot, in_slices=step.opened.writer.record.checksums
        )

    await step.change(frozen)


async def _track(step: Step, call: ring.TrackRingDisk) -> None:
    """Begin to track a disk's changed blocks for incremental backups, unless that is on already."""

    def tracked(layout: Layout) -> Layout:
        entry = layout.as_seen(call.seen)
        return layout.with_entry(replace(entry, tracking=entry.tracking or Tracking()))

    volume = await step.node.claim(step.opened)
    if step.check(volume.layout).as_seen(call.seen).tracking is None:  # each backup asks, and a change holds the guest
        await step.change(tracked, volume)


async def _revert(step: Step, call: ring.RevertRingDisk) -> None:
    """Give a disk a snapshot's content and size: as a new layer above it, or by copying it from another set."""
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
    """Give a disk the content, uuid and size of another, unless an earlier attempt has done so.

    The content is copied, so the disk keeps its copies and its snapshots, and changes in one step.
    """
    group, other = await step.node.get(call.by_disk_id)
    volume = await step.node.claim(step.opened)
    old = step.check(volume.layout).get(call.disk_id).disk
    if old.uuid != other.disk.uuid:
        disk = replace(old, uuid=other.disk.uuid, size_bytes=other.disk.size_bytes, unfinished=other.disk.unfinished)
        await _take_content(step, call.seen or old, disk, group, other)


async def _take_content(step: Step, seen: Disk, disk: Disk, group: Group, source: LayoutEntry) -> None:
    """Copy `source` from the set `group` into a spare layer, and make that layer the content of `disk`.

    The disk must still be as `seen`, and the other set unchanged. After an error the spare is dropped.
    """
    node = step.node
    volume = await step.change(Layout.with_spare)
    spare = volume.layout.spare

    def switched(layout: Layout) -> Layout:
        """Return the layout in which the spare layer is the disk's content."""
        layout.as_seen(seen)
        return replace(layout.with_entry(LayoutEntry(disk, spare)), spare=0)

    def without_spare(layout: Layout) -> Layout:
        return replace(layout, spare=0) if layout.spare == spare else layout

    try:
        await volume.unlock()
        with closing(Export(node, Opening(group.id, source.disk.uuid))) as export:
            await _fill(volume, spare, export, disk.size_bytes, node.machine.geometry)
        group_now, _ = await node.get(source.disk.disk_id)
        if group_now.record.layout.serial != group.record.layout.serial:
            raise TryAgain(f"disk {source.disk.name} was changed while it was copied")
        await step.change(switched, volume)
    except HypervisorError:
        with suppress(HypervisorError):
            await volume.change(without_spare)
        raise


async def _with_timeout(reading: Awaitable[T]) -> T:
    """Return the result of a read from the disk that is being copied. Raises Unreachable after TOOL_S_MAX."""
    with trio.move_on_after(TOOL_S_MAX):
        return await reading
    raise Unreachable("the disk that is to be copied does not answer; `ringstead status` says why")


async def _fill(volume: Volume, spare: int, source: Export, size_bytes: int, geometry: Geometry) -> None:
    """Copy a disk's data into a spare layer, without its holes and zeros. Raises Stale, and Refused if the ring is full."""
    offset = 0
    while offset < size_bytes:
        end = min(offset + _SCAN_BYTES, size_bytes)
        found = await _with_timeout(source.next_data(offset, end))
        first, offset = found or (end, end)
        for start in range(first, offset, geometry.page_bytes):
            length = min(geometry.page_bytes, offset - start)
            data = bytes(await _with_timeout(source.read(start, length)))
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
    """Give a disk another id, also in its snapshots. With `is_gone`, the disk is dropped and only they change."""

    def renamed(entry: LayoutEntry) -> LayoutEntry:
        if entry.disk.snapshot_of == call.disk_id:
            return replace(entry, disk=replace(entry.disk, snapshot_of=call.new_id))
        if entry.disk.disk_id == call.disk_id:
            return replace(entry, disk=replace(entry.disk, disk_id=call.new_id))
        return entry

    def changed(layout: Layout) -> Layout:
        layout = layout.without(call.disk_id) if call.is_gone else layout
        return replace(layout, entries=tuple(map(renamed, layout.entries)))

    await step.change(changed)


async def _delete(step: Step, call: ring.DeleteRingDisk) -> None:
    """Remove a disk or snapshot from its set. With the last one, the set is deleted."""

    def without(layout: Layout) -> Layout:
        if call.seen is not None:
            layout.as_seen(call.seen)
        return layout.without(call.disk_id)

    def deleted(record: Record) -> Record:
        """Return the set's tombstone. Raises Stale if it has another disk by now, or another host holds it."""
        if not record.is_deleted:
            remaining = without(step.check(record.layout)).entries
            is_held_elsewhere = record.layout.holder not in ("", step.node.host)
            if remaining or is_held_elsewhere:
                raise Stale
        return record.deleted()

    if len(step.opened.writer.record.layout.entries) > 1:
        volume = await step.node.claim(step.opened)
        await step.change(lambda layout: without_empty_layers(volume, without(layout).pruned()), volume)
    else:  # without the write lock, which would wait for a repair
        await step.opened.writer.change(deleted)
        step.node.close(step.opened)


async def _replace_copy(step: Step, call: ring.ReplaceCopy) -> None:
    """Record that the copy in store `old` is to move to store `new`. The writer then fills that one, and swaps them.

    If both are the same store, a replacement that has begun is called off.
    """
    zones = {store.sr: store.zone for store in step.node.config.stores}

    def begun(record: Record) -> Record:
        """Return the record with the replacement begun or called off. Raises if that is not possible."""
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
        kept_zones = [zones.get(member) for member in record.members if member != call.old]
        if call.new not in zones or zones[call.new] in kept_zones:
            raise Refused("the disk's copies must be on known storage, in three zones")
        return record.with_stores(record.members, call.new, call.old)

    await step.opened.writer.change(begun)


async def _scrub(step: Step, call: ring.ScrubRingDisk) -> None:
    """Begin a scrub of the set, without waiting for its end."""
    step.opened.writer.scrubber.scrub()


async def _rewrite_lost(step: Step, call: ring.RewriteLostSectors) -> None:
    """Write the call's data, or zeros, to those sectors of a range that no copy has. Raises Refused for a snapshot."""
    volume = await step.node.claim(step.opened)
    disk = step.check(volume.layout).get(call.disk_id).disk
    if disk.snapshot_of:
        raise Refused(f"{disk.name} is a snapshot, which cannot be written; delete it instead")
    is_aligned = (call.offset | call.length) % SECTOR_BYTES == 0
    is_inside = 0 <= call.offset < call.offset + call.length <= disk.size_bytes
    has_data = call.data is None or len(call.data) == call.length
    if not (is_aligned and is_inside and has_data and call.length <= ring.REWRITE_BYTES_MAX):
        raise Refused(f"{call.length:,} bytes at {call.offset:,} are no valid range of disk {disk.name}")
    await volume.rewrite_lost(call.disk_id, call.offset, call.length, call.data or bytes(call.length))


async def _give_up_origin(step: Step, call: ring.GiveUpOrigin) -> None:
    """Store that the lazy layer gets zeros for what it lacks. Its fetcher then completes it."""
    await step.change(Layout.with_origin_given_up)


async def _encrypt(step: Step, call: ring.EncryptRingDisk) -> None:
    """Give the set a key, and cover its layers with new ones that have it. The upkeep's merges then convert the data."""
    node = step.node
    volume = await node.claim(step.opened)
    layout = step.check(volume.layout)
    if layout.keys and not call.new_key:
        return
    if layout.unconverted_count:
        name = layout.get(call.disk_id).disk.name
        raise WrongState(f"disk {name} is still being encrypted; ask for a new key when that has ended")
    if not (node.config.checksums and node.config.master_id):
        raise Refused(_NO_MASTER_KEY)
    await volume.unlock()
    key = await node.machine.keys.new_key(node.config.master_id)
    volume.writer.follow_settings()
    await volume.writer.confirm()
    if not volume.writer.record.checksums:
        raise Stale
    await step.change(lambda layout: layout.with_key(key), volume)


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
    ring.GiveUpOrigin: _give_up_origin,
    ring.EncryptRingDisk: _encrypt,
}

# -------------------------------------------------------------------------------------------------------------- routing


async def _run_here(node: Node, group: Group, serial: int, call: Call[None]) -> None:
    """Run a call's step with this host's writer of the set, which is opened if needed.

    The step of a lent set runs in its process, unless it may need another set.
    """
    while (borrower := await node.borrower_of(group.id)) is not None:
        if not isinstance(call, ring.RevertRingDisk | ring.ReplaceRingDisk):
            await _ask(borrower, Forwarded(type(call).__name__, pack(call), group.id, serial))
            return
        await borrower.recall()
    async with node.using(node.open(group.id, group.record)) as opened:
        await _STEPS[type(call)](Step(node, opened, serial), call)


async def _ask(borrower: Borrower, call: Call[T]) -> T:
    """Return the answer of the process to which a set is lent. Raises HypervisorError."""
    try:
        return await borrower.peer.call(call)
    except trio.TooSlowError:
        raise Unreachable("the process that has the disk does not answer") from None


async def forwarded(node: Node, call: Forwarded) -> None:
    """Run a step that another host has sent here. Raises Stale if the set's serial is no longer the one that it saw."""
    kind = next((kind for kind in _STEPS if kind.__name__ == call.name), None)
    if kind is None:
        raise Refused(f"host {node.name} runs an earlier version of Ringstead, which lacks {call.name}; upgrade it")
    catalog = await node.refresh()
    group = catalog.groups.get(call.group)
    if group is None or group.record.layout.serial != call.serial:
        raise Stale
    await _run_here(node, group, call.serial, unpack(call.fields, kind))


async def _route(node: Node, group: Group, call: Call[None]) -> None:
    """Run a step on the set's home, which may be this host. A takeover runs here if the holder does not do it."""
    serial = group.record.layout.serial
    home = node.home(group)
    if isinstance(call, ring.ReplaceCopy | ring.ScrubRingDisk):  # any writer will do
        home = group.writer or node.host
    if home == node.host:
        await _run_here(node, group, serial, call)
        return
    message = Forwarded(type(call).__name__, pack(call), group.id, serial)
    if _is_takeover(call):
        if not await _hand_over(node, home, message):
            await _run_here(node, group, serial, call)
        return
    try:
        await node.peer(home).call(message, 3 * HANDOVER_S_MAX)
    except trio.TooSlowError:
        raise Unreachable(f"host {node.peer(home).name}, which has the disk, does not answer") from None


async def _hand_over(node: Node, holder: str, message: Forwarded) -> bool:
    """Ask a disk's holder to give it up in order. Return False if it fails, or does not answer in HANDOVER_S_MAX."""
    with suppress(HypervisorError, trio.TooSlowError):
        peer = node.peer(holder)
        silent_s = node.witness.report(trio.current_time()).silent_s.get(holder, 0.0)
        if peer.is_silent and silent_s < FAILOVER_AFTER_S_MIN:  # a failover would wait for each disk in turn
            with trio.move_on_after(_REFRESH_S_MAX):  # it may just have restarted
                await peer.refresh()
        with trio.move_on_after(HANDOVER_S_MAX):
            if not peer.is_silent:
                await peer.call(message)
                return True
    return False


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
    """Create an unfinished disk in a new replica set.

    The set begins without a disk, so that one which never gets a majority hides nothing. Of two creations with one id, at
    least one sees the other afterwards, and gives up. One that sees no other raises its layout's serial, so that no later
    call takes the other set for the disk.
    """
    disk = replace(call.disk, unfinished=True)
    origin = call.origin if isinstance(call, ring.CreateLazyRingDisk) else None
    if origin is not None and not node.config.checksums:  # they keep earlier releases from reading it as zeros
        raise Refused("the ring cannot start a disk from its backup yet; `ringstead status` says why")
    try:
        if await node.find(disk.disk_id) is not None:
            raise TryAgain(f"storage ring has a disk {disk.disk_id} already")
    except NextSr as error:
        if error.code != ring.UNLISTED or not call.is_new:
            raise
        disk = replace(disk, epoch=disk.epoch + 1)  # so that it beats an unused disk of an earlier attempt
    if disk.copies:
        stores = checked_stores(node.config, disk.copies)
    else:
        stores = choose_stores(node.config, node.catalog, node.host)
    if len(node.catalog.answering.intersection(stores)) < COPIES - 1:
        raise NextSr(f"too few of the hosts that are to have disk {disk.name} answer")
    group = f"{node.machine.random.getrandbits(128):032x}"
    empty = await _empty_layout(node, encrypts=call.encrypts or node.config.encrypts)

    def begun(record: Record) -> Record:
        """Return the record with the new disk in its layout, unless it has that already."""
        if record.is_deleted:
            raise TryAgain(f"the creation of disk {disk.name} took too long")
        layout = empty.with_top(disk, 0) if origin is None else empty.with_origin(disk, origin)
        return record if record.layout.entries else replace(record, layout=layout)

    def confirmed(record: Record) -> Record:
        """Return the record with the serial 1, which says that its creation has met no other."""
        is_in_use = record.layout.serial > 0 or record.write_lock is not None
        return record if is_in_use else replace(record, layout=replace(record.layout, serial=1))

    first_record = Record(stores, created_s=node.machine.now_s())
    async with node.using(node.open(group, first_record, founds=True)) as opened:
        await opened.writer.change(begun)
        catalog = await node.refresh()
        if any(each.id != group for each in catalog.claimants.get(disk.disk_id, ())):
            await opened.writer.change(Record.deleted)
            raise TryAgain(f"disk {disk.name} is being created through another host")
        await opened.writer.change(confirmed)


async def _empty_layout(node: Node, *, encrypts: bool) -> Layout:
    """Return the layout that a new set begins with. Raises TryAgain and Refused if it is to have a key, and can't."""
    if not encrypts:
        return Layout()
    if not (node.config.checksums and node.config.master_id):
        raise TryAgain(_NO_MASTER_KEY)
    key = await node.machine.keys.new_key(node.config.master_id)
    return Layout().with_key(key)


async def snapshot(node: Node, call: ring.SnapshotRingDisk) -> None:
    """Take a snapshot of a disk. Raises TryAgain if another set has a disk with the snapshot's id."""
    group, _ = await node.get(call.seen.disk_id)
    found = node.catalog.find(call.snapshot.disk_id)
    if found is not None and found[0].id != group.id:
        raise TryAgain(f"storage ring has a disk {call.snapshot.disk_id} already")
    await perform(node, call.seen.disk_id, call)


async def replace_disk(node: Node, call: ring.ReplaceRingDisk) -> None:
    """Put the disk `by_disk_id` in the place of `disk_id`. It can be repeated.

    If `disk_id` exists, it gets the other's content, and the other is deleted. Otherwise the other just gets its id.
    """
    if await node.find(call.by_disk_id) is None:
        await node.get(call.disk_id)
        return
    exists = node.catalog.find(call.disk_id) is not None
    if exists:
        await perform(node, call.disk_id, call)
    await perform(node, call.by_disk_id, Rename(call.by_disk_id, call.disk_id, is_gone=exists))


async def delete(node: Node, call: ring.DeleteRingDisk) -> None:
    """Delete a disk or snapshot. One that is gone already is no error."""
    with suppress(Gone):
        await perform(node, call.disk_id, call)


async def changes(node: Node, call: ring.RingChanges | ring.RingMark) -> list[int] | Mark:
    """Return what was written between two snapshots, for an incremental backup. Raises Refused if unknown.

    Listings lack the tracking, so a writer reads it.
    """
    passed_on = cast("Call[list[int] | Mark]", call)
    group, _ = await node.get(call.newer)
    home = node.home(group)
    if home != node.host:
        with suppress(trio.TooSlowError):
            return await node.peer(home).call(passed_on)
        raise Unreachable(f"host {node.peer(home).name}, which has the disk, does not answer")
    borrower = await node.borrower_of(group.id)
    if borrower is not None:
        return await _ask(borrower, passed_on)
    async with node.using(node.open(group.id, group.record)) as opened:
        await opened.writer.confirm()
        entry = opened.writer.record.layout.get(call.newer)
    mark = None
    if entry.tracking is not None and entry.disk.snapshot_of:
        mark = entry.tracking.mark(call.older)
    if mark is None:
        raise Refused("its changes since the last backup are not known, as after a revert or a move to other storage")
    if mark.lost:
        raise Refused(mark.lost)
    return mark if isinstance(call, ring.RingMark) else unpacked(mark.in_blocks().blocks)


async def recover(node: Node, call: ring.RecoverRingDisk) -> None:
    """Go on with a disk that has lost its majority, from its best copy, with the call's stores as the new members.

    What only the lost copies had is given up.
    """
    catalog = await node.refresh(silent_too=True)
    found = catalog.entries.get(call.disk_id)
    if found is None:
        raise Gone(f"no host that answers has a copy of disk {call.disk_id}")
    group, entry = found
    if group.has_quorum:
        raise WrongState(f"most copies of disk {entry.disk.name} answer, so it needs no recovery")
    stores = checked_stores(node.config, call.stores)
    if not any(store in group.answers and group.answers[store].joined == group.joined for store in stores):
        raise Refused(f"the new copies of disk {entry.disk.name} must include the best one that is left")
    while (borrower := await node.borrower_of(group.id)) is not None:
        await borrower.recall()
    opened = node.opened.get(group.id)
    if opened is not None:
        node.close(opened)
    known = replace(group.record.with_stores(stores), version=max(1, group.record.version))
    async with node.using(node.open(group.id, known, founds=True)) as opened:
        await opened.writer.change(lambda record: record)  # this waits for the election
