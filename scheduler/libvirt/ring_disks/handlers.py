"""What a disk service answers: the calls of its own host's agent, and those of the other hosts."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from typing import Any, Final, TypeAlias

import trio

from scheduler.drivers.hypervisor import HypervisorError, NextSr
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.pausing import DiskAccess
from scheduler.libvirt.ring_disks import calls, operations
from scheduler.libvirt.ring_disks.catalog import Listing
from scheduler.libvirt.ring_disks.exports import Export
from scheduler.libvirt.ring_disks.node import Node
from scheduler.libvirt.ring_disks.quorum import has_quorum
from scheduler.libvirt.ring_disks.record import FULL
from scheduler.libvirt.ring_disks.upkeep import maintain_store
from scheduler.libvirt.wire import Call

Handlers: TypeAlias = Mapping[type[Call[Any]], Callable[[Node, Any], Awaitable[Any]]]
_SETTLE_S: Final = 0.2
"""A caller that waits for a change gets the following ones with it."""
_RETURN_S: Final = 0.3
"""How long a list waits for hosts that are known to be silent. One that has just returned answers sooner."""


async def configure(node: Node, call: ring.Configure) -> None:
    """Apply the agent's configuration, and start to maintain the new stores.

    It returns when those have been read, or after a moment if their disks hang.
    """
    stores = node.configure(call)
    for store in stores:
        node.nursery.start_soon(maintain_store, node, store)
    with trio.move_on_after(5.0):
        await node.changed.until(lambda: all(store.was_checked for store in stores))


async def list_disks(node: Node, call: ring.ListRingDisks) -> ring.RingDisks:
    """Return the ring's disks, or their changes since `call.since`.

    With `unless_generation`, it first waits up to `wait_s` for a change. Otherwise it first reads the other hosts' listings.
    """
    if call.unless_generation:
        with trio.move_on_after(call.wait_s):
            await _wait_for_other_generation(node, call.unless_generation)
    else:
        catalog = await node.refresh()
        if catalog.problem:
            with trio.move_on_after(_RETURN_S if node.witness.hears_most else math.inf):
                await node.refresh(silent_too=True)
    node.disk_list.follow(node.catalog, is_usable=node.witness.hears_most)
    return node.disk_list.since(call.since)


async def _wait_for_other_generation(node: Node, generation: str) -> None:
    """Wait until the list of disks no longer has that generation."""
    while True:
        node.disk_list.follow(node.catalog, is_usable=node.witness.hears_most)
        if node.disk_list.generation != generation:
            return
        seen = node.catalog_generation
        await node.changed.until(lambda: node.catalog_generation != seen)  # noqa: B023
        await trio.sleep(_SETTLE_S)


async def find_disk(node: Node, call: ring.FindRingDisk) -> Disk | None:
    """Return a disk from fresh listings, or None if there is none. Raises NextSr if too few copies answer."""
    found = await node.find(call.disk_id)
    return None if found is None else found[1].disk


async def check_disks(node: Node, call: ring.CheckRingDisks) -> tuple[DiskAccess, ...]:
    """Tell for each disk and server of the call whether that guest can use the disk on this host, or why not."""
    if call.fresh:
        await node.refresh(hurries=True)
    return tuple([await _access(node, *each) for each in call.disks])


async def _access(node: Node, disk_id: str, server_id: str) -> DiskAccess:
    """Tell by the catalog whether this host holds a disk for a server, and what that disk has to wait for."""
    try:
        found = node.catalog.find(disk_id)
    except NextSr:
        return DiskAccess.NO_MAJORITY
    if found is None:
        return DiskAccess.TAKEN
    group, entry = found
    if entry.disk.holder != node.host or entry.disk.attached_to != server_id:
        return DiskAccess.TAKEN
    if group.id in node.borrowers:
        with suppress(HypervisorError, trio.TooSlowError):
            (access,) = await node.borrowers[group.id].peer.call(ring.CheckRingDisks(((disk_id, server_id),)))
            return access if access in (DiskAccess.FULL, DiskAccess.NO_ORIGIN) else DiskAccess.HELD
    opened = node.opened.get(group.id)
    if opened is None:
        return DiskAccess.HELD
    with_room = [store for store, status in group.answers.items() if status.problem != FULL]
    is_full = opened.writer.waits_for_room or not has_quorum(with_room, group.record)
    if is_full:
        return DiskAccess.FULL
    unfetched = opened.volume.unfetched if opened.volume else None
    return DiskAccess.NO_ORIGIN if unfetched is not None and unfetched.is_stuck else DiskAccess.HELD


async def list_copies(node: Node, call: calls.ListCopies) -> Listing | None:
    """Return this host's listing, or its changes, once it differs from the caller's. None if it doesn't in `wait_s`."""

    def differs() -> bool:
        return (node.run, node.generation) != (call.run, call.generation)

    if node.borrowers and not call.wait_s:
        await node.refresh_borrowers()
    with trio.move_on_after(call.wait_s):
        await node.changed.until(differs)
    await trio.lowlevel.checkpoint()
    if not differs():
        return None
    if call.run != node.run:
        return node.listing
    return node.listing_since(call.generation, with_removals=call.knows_removals)


async def read_there(node: Node, call: calls.ReadThere) -> bytes:
    """Read a range of a disk that this host has, for another host."""
    await node.borrower_of(call.opening.group)
    with closing(Export(node, call.opening, forwards=False)) as export:
        return bytes(await export.read(call.offset, call.length))


async def next_data_there(node: Node, call: calls.NextDataThere) -> tuple[int, int] | None:
    """Return the first part of a range that may hold data, of a disk that this host has, for another host."""
    with closing(Export(node, call.opening, forwards=False)) as export:
        return await export.next_data(call.start, call.end)


async def list_silent_hosts(node: Node, call: ring.ListSilentHosts) -> ring.SilentHosts:
    """Return which hosts this one hears, and for how long the others have been silent."""
    return node.witness.report(trio.current_time())


async def note_stop(node: Node, call: calls.Stopping) -> None:
    """Note that another host's service stops in order, so that its silence does not count as a failure."""
    node.witness.stopped[call.host] = call.run
    node.changed.notify()


def _on_seen(node: Node, call: Any) -> Awaitable[None]:
    """Perform a step on the disk that the call names in `seen`."""
    return operations.perform(node, call.seen.disk_id, call)


def _on_disk(node: Node, call: Any) -> Awaitable[None]:
    """Perform a step on the disk that the call names in `disk_id`."""
    return operations.perform(node, call.disk_id, call)


FOR_AGENT: Final[Handlers] = {
    ring.Configure: configure,
    ring.ListRingDisks: list_disks,
    ring.ListSilentHosts: list_silent_hosts,
    ring.FindRingDisk: find_disk,
    ring.CheckRingDisks: check_disks,
    ring.CreateRingDisk: operations.create,
    ring.CreateLazyRingDisk: operations.create,
    ring.ChangeRingDisk: _on_seen,
    ring.GrowRingDisk: _on_seen,
    ring.SnapshotRingDisk: operations.snapshot,
    ring.RevertRingDisk: _on_seen,
    ring.ReplaceRingDisk: operations.replace_disk,
    ring.DeleteRingDisk: operations.delete,
    ring.TrackRingDisk: _on_seen,
    ring.RingChanges: operations.changes,
    ring.RingMark: operations.changes,
    ring.ReplaceCopy: _on_disk,
    ring.ScrubRingDisk: _on_disk,
    ring.RewriteLostSectors: _on_disk,
    ring.GiveUpOrigin: _on_disk,
    ring.EncryptRingDisk: _on_disk,
    ring.RecoverRingDisk: operations.recover,
}
FOR_PEERS: Final[Handlers] = {
    calls.ListCopies: list_copies,
    calls.Stopping: note_stop,
    calls.Forwarded: operations.forwarded,
    calls.ReadThere: read_there,
    calls.NextDataThere: next_data_there,
    ring.RingChanges: operations.changes,
    ring.RingMark: operations.changes,
}
