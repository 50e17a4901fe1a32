"""A disk as one NBD client has it open: who may read and write it, and on which host that happens.

Invariants:
- A write reaches a volume only while that volume's own layout allows it. So the write lock, not a listing, decides.
- A client reads everything that was flushed before it connected. Reads ask only one copy, and a takeover may have left that
  copy out. So the write lock is confirmed before a client uses a volume.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, TryAgain, Unreachable
from scheduler.libvirt.ring_disks.calls import NextDataThere, Opening, ReadThere
from scheduler.libvirt.ring_disks.catalog import Group
from scheduler.libvirt.ring_disks.layout import Layout, LayoutEntry
from scheduler.libvirt.ring_disks.node import Node, OpenSet
from scheduler.libvirt.ring_disks.peers import Peer
from scheduler.libvirt.ring_disks.spans import Buffer, Span
from scheduler.libvirt.ring_disks.stream import Lost, Superseded
from scheduler.libvirt.ring_disks.volume import TOOL_S_MAX, Volume

RETRY_S: Final = 0.5
_CONFIRM_S_MAX: Final = 5.0
"""How long a handshake waits for the writer. The writer needs less than this to give up on a silent copy."""


def permitted(opening: Opening, layout: Layout, host: str) -> tuple[LayoutEntry, bool]:
    """Return the entry that a client has opened, and whether it may write to it on that host. Pure.

    A guest may write on the disk's holder, and a tool only to an unfinished disk. Raises Gone, and Refused if the disk is
    no longer attached to the guest.
    """
    entry = next((each for each in layout.entries if each.disk.uuid == opening.uuid), None)
    if entry is None:
        raise Gone("the disk has been deleted")
    disk = entry.disk
    if opening.server_id and disk.attached_to != opening.server_id:
        raise Refused(f"disk {disk.name} is not attached to that server any more")
    is_holders_disk = disk.holder == host and not disk.snapshot_of
    is_allowed = is_holders_disk if opening.server_id else disk.unfinished
    return entry, is_allowed and layout.is_leaf(entry.layer)


class Export:
    """Finds the volume or the host that serves one client's requests, as the disk moves. `close` it at the end."""

    def __init__(self, node: Node, opening: Opening, *, forwards: bool = True) -> None:
        """Without `forwards`, a read of a disk that another host has fails, instead of going there."""
        self._node = node
        self.opening = opening
        self.is_guest = bool(opening.server_id)
        self._forwards = forwards
        self.chain: tuple[int, ...] = ()
        """The layers of the volume that `ready` or `locate` has just returned."""
        self.size_bytes = 0
        self._opened: OpenSet | None = None
        self._volume: Volume | None = None
        self._last_volume: Volume | None = None
        """Unlike `_volume`, it is kept while the client waits for a handover."""
        self._layout: Layout | None = None
        self._may_write = False
        self.has_written = False

    @property
    def is_leaving(self) -> bool:
        """Whether another process of this host has the disk, or is about to get it."""
        return self.opening.group in self._node.moving or self.opening.group in self._node.lent

    @property
    def uses_writer(self) -> bool:
        """Whether it is one of the users of this process's writer."""
        return self._opened is not None

    @property
    def needs_its_volume(self) -> bool:
        """Whether it is a tool that has written through a volume which was not released. Another may lack those writes."""
        is_writing_tool = self.has_written and not self.opening.server_id
        return is_writing_tool and self._last_volume is not None and not self._last_volume.is_released

    def _require_no_lost_writes(self) -> None:
        """Raise Refused if a writing tool's volume has ended without a release."""
        if self.needs_its_volume and self._last_volume is not None and self._last_volume.is_over:
            raise Refused("another host has taken the disk")

    def close(self) -> None:
        """Stop using the disk's writer, so that it can end once it is idle."""
        opened = self._opened
        if opened is not None:
            opened.user_count -= 1
            opened.used_s = trio.current_time()
            self._node.changed.notify()
        self._opened = None
        self._volume = None

    async def _group(self) -> Group:
        """Return the disk's set from fresh listings. Raises Gone, and NextSr if too few of its copies answer."""
        for silent_too in (False, True):
            catalog = await self._node.refresh(silent_too=silent_too, hurries=not silent_too)
            group = catalog.groups.get(self.opening.group)
            if group is not None and group.has_quorum:
                return group
        if group is None and not catalog.problem:
            raise Gone("the disk has been deleted")
        raise NextSr("too few copies of the disk answer")

    async def begin(self) -> None:
        """Check that the client may open the disk, and set `size_bytes`. Raises HypervisorError."""
        opened = self._node.opened.get(self.opening.group)
        volume = opened.volume if opened else None
        layout = None
        if volume is not None and not volume.is_over:
            with suppress(Superseded), trio.move_on_after(_CONFIRM_S_MAX):
                await volume.writer.confirm()
                layout = None if volume.is_over else volume.layout
        if layout is None:
            group = await self._group()
            layout = group.record.layout
        entry, _ = permitted(self.opening, layout, self._node.host)
        await self._node.machine.keys.ciphers(layout)  # a host without the master key says so at once
        self.size_bytes = entry.disk.size_bytes

    def ready(self, *, writes: bool) -> Volume | None:
        """Return the volume if a request may go to it at once, and count that request. Otherwise call `locate`."""
        volume = self._volume
        if volume is None or volume.layout is not self._layout or not volume.is_ready:
            return None
        if writes:
            if not self._may_write:
                return None
            self.has_written = True
        self._node.guest_requests += 1
        return volume

    async def locate(self, *, writes: bool) -> Volume | Peer:
        """Wait until `ready` has a volume, or return the host to read from. Raises Gone, Refused."""
        while (volume := self.ready(writes=writes)) is None:
            volume = self._volume
            if volume is None or volume.is_over:
                with suppress(NextSr, TryAgain):
                    peer = await self._acquire(writes)
                    if peer is not None:
                        return peer
                    continue
                await trio.sleep(RETRY_S)
            elif volume.lacks_keys:
                await volume.unlock()
            elif volume.layout is not self._layout:
                self._follow(volume.layout)
            elif writes and not self._may_write:
                raise Refused("the disk may not be written here")
            else:
                await volume.stream.changed.until(lambda: volume.is_ready or volume.is_over or volume.lacks_keys)  # noqa: B023
        return volume

    def _follow(self, layout: Layout) -> None:
        """Take from a new layout which layers the client reads, and whether it may write. Raises Gone, Refused."""
        entry, self._may_write = permitted(self.opening, layout, self._node.host)
        self._layout = layout
        self.chain = layout.chain(entry.layer)

    async def wait_for_room(self, volume: Volume) -> None:
        """Wait until a volume that was full takes this client's writes again. Raises Gone, Refused."""
        stream = volume.stream
        await stream.changed.until(lambda: volume.is_over or (volume.is_ready and not stream.is_full))
        if volume is self._volume and not volume.is_over:
            self._follow(volume.layout)
        if self.ready(writes=True) is not volume:
            raise Refused("the disk may not be written here")

    async def _acquire(self, writes: bool) -> Peer | None:
        """Claim the disk's volume on this host, and confirm its write lock. Raises HypervisorError.

        For a read of a disk that another host or process has, return that instead.
        """
        node = self._node
        self._require_no_lost_writes()
        self.close()
        opened = node.opened.get(self.opening.group)
        if opened is None or opened.volume is None or opened.volume.is_over:
            group = await self._group()
            entry, may_write = permitted(self.opening, group.record.layout, node.host)
            is_held_elsewhere = entry.disk.holder not in ("", node.host)
            if writes and (not may_write or is_held_elsewhere):
                raise Refused("the disk may not be written here")
            home = node.home(group)
            if not writes and home != node.host:
                if not self._forwards:
                    raise Refused("another host has the disk now")
                return node.peer(home)
            if not writes and group.id in node.borrowers:
                return node.borrowers[group.id].peer
            opened = node.open(group.id, group.record)
        self._opened = opened
        self._layout = None
        opened.user_count += 1
        volume = await node.claim(opened)
        await opened.writer.confirm()
        self._require_no_lost_writes()
        self._volume = self._last_volume = volume
        return None

    async def read(self, offset: int, length: int) -> Buffer:
        """Read a range, here or through the host that has the disk. Raises Gone, Refused, Unreachable."""
        deadline_s = trio.current_time() + TOOL_S_MAX
        while True:
            try:
                found = await self.locate(writes=False)
                if isinstance(found, Peer):
                    return await found.call(ReadThere(self.opening, offset, length))
                return await self._read_here(found, offset, length)
            except (HypervisorError, trio.TooSlowError) as error:
                await self._before_retry(error, deadline_s)

    async def _read_here(self, volume: Volume, offset: int, length: int) -> Buffer:
        """Read a range from a volume that is ready. Raises Superseded, and Refused if it is lost or does not arrive."""
        deadline_s = trio.current_time() + TOOL_S_MAX
        read = partial(volume.read, self.chain, offset, length, is_guest=self.is_guest)
        try:
            data: Buffer | None = await volume.stream.wait(read)
        except Lost:
            lazy = volume.layout.lazy
            if lazy is None or self.is_guest or trio.current_time() < deadline_s:
                raise
            raise Refused(f"a block has not arrived from {lazy.origin.title}; `ringstead status` says why") from None
        return data or b""

    async def next_data(self, start: int, end: int) -> Span | None:
        """Return the first part of a range that may hold data, or None. It finds the disk and raises as `read` does."""
        deadline_s = trio.current_time() + TOOL_S_MAX
        while True:
            try:
                found = await self.locate(writes=False)
                if isinstance(found, Peer):
                    return await found.call(NextDataThere(self.opening, start, end))
                return await found.next_data(self.chain, start, end)
            except (HypervisorError, trio.TooSlowError) as error:
                await self._before_retry(error, deadline_s)

    async def _before_retry(self, error: Exception, deadline_s: float) -> None:
        """Wait before a failed read is tried again. Raise instead if that cannot help, or if the deadline has passed."""
        if not self._forwards:
            raise TryAgain(str(error)) from error
        if isinstance(error, Gone | Refused):
            raise error
        if trio.current_time() > deadline_s:
            raise Unreachable(f"the host that has the disk does not answer: {error}") from error
        await trio.sleep(0 if isinstance(error, Superseded) else RETRY_S)
