"""Reads units of a body's stripes from whichever fragments can give them.

Problem: any M fragments may be missing, damaged or slow, also in the middle of a read, and a healthy read should touch only
the fragments that hold the wanted bytes.

Idea: ask the wanted fragments first, on the devices where the ring puts them. If one fails or takes longer than `SLOW_S`,
ask others until K have answered, and derive the rest. A slow read is not cancelled: it still counts if it ends first. All
devices are asked what they hold only when a fragment is not where it was expected. A local fragment that has to come from
the disk is read `READ_BYTES_MAX` at a time, so that one thread serves several stripes.

Invariants: every unit was verified by whoever read the disk; a reader is closed only when no task is using it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import trio

from proxy.store.bodies.fragments import Fragment, find_fragments, stores_fragments
from proxy.store.model import Unavailable
from proxy.store.policies.body import Body
from proxy.store.policies.coding import derive
from proxy.store.replicas.cluster import Cluster, Replica
from storage_node.device.device import READ_BYTES_MAX, ObjectReader
from storage_node.errors import CorruptData
from storage_node.fragments import fragment_key
from storage_node.wire.client import BulkFailed, BulkRead
from storage_node.wire.frames import Buffer
from storage_node.wire.operations import Status

SLOW_S: Final = 0.5
"""After this a unit is derived from other fragments, if there are enough."""
STALL_S: Final = 30.0
"""After this a read fails if no fragment has answered."""


class _FragmentReader:
    """One copy of one fragment, opened when it is first read."""

    def __init__(self, replica: Replica, hash_: bytes, key: bytes) -> None:
        self._replica = replica
        self._hash = hash_
        self._key = key
        self._local: ObjectReader | None = None
        self._bulk: BulkRead | None = None
        self._position = self._bulk_stop = 0
        self._ahead = memoryview(b"")
        self._ahead_start = 0
        """What was read from the disk before it was asked for."""
        self._tried_locally = False
        self.missing = False
        """The device has said that it has no such fragment."""

    def open_later(self) -> Callable[[], None] | None:
        """Return a function, for a thread, that opens the fragment past the page cache; None unless it is on a local
        device.
        """
        reader = self._replica.reader
        opening = None if reader is None else reader.open_later(self._hash, self._key)
        if opening is None:
            return None

        def load() -> None:
            self._local = opening()
            self._tried_locally = self._local is not None

        return load

    def try_read(self, start: int, stop: int) -> Buffer | None:
        """The bytes, if they are in this machine's memory and sound."""
        if self._ahead_start == start and stop - start <= len(self._ahead):
            return self._take_ahead(start, stop)
        if not self._tried_locally and self._replica.reader is not None:
            self._tried_locally = True
            opened = self._replica.reader.open_read(self._hash, self._key)
            self._local = None if isinstance(opened, Status) else opened
        try:
            return None if self._local is None else self._local.try_read(start, stop)
        except (CorruptData, OSError):
            return None

    async def read(self, start: int, stop: int, until: int) -> Buffer | None:
        """The bytes, or None if this copy cannot give them. The caller means to go on reading up to `until`."""
        try:
            if self._local is not None:
                self._ahead = memoryview(await trio.to_thread.run_sync(_read_ahead, self._local, start, stop, until))
                return self._take_ahead(start, stop)
            return await self._read_far(start, stop, max(stop, until))
        except (CorruptData, OSError, BulkFailed):
            return None

    def _take_ahead(self, start: int, stop: int) -> Buffer:
        unit = self._ahead[: stop - start]
        self._ahead = self._ahead[stop - start :]
        self._ahead_start = stop
        return unit

    async def _read_far(self, start: int, stop: int, until: int) -> Buffer | None:
        if self._bulk is None or start != self._position or stop > self._bulk_stop:
            await self.aclose()
            opened = await self._replica.client.open_read(self._hash, self._key, None, start, until)
            if not isinstance(opened, BulkRead):
                self.missing = opened is Status.MISSING
                return None
            self._bulk = opened
            self._position = start
            self._bulk_stop = until
        pieces = []
        while self._position < stop and (piece := await self._bulk.read()):
            pieces.append(piece)
            self._position += len(piece)
        if self._position != stop:
            return None
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    async def aclose(self) -> None:
        local = self._local
        bulk = self._bulk
        self._local = None
        self._bulk = None
        if local is not None:
            local.close()
        if bulk is not None:
            await bulk.aclose()


def _read_ahead(reader: ObjectReader, start: int, stop: int, until: int) -> Buffer:
    """Bytes from `start` to `stop` or further. Damage behind `stop` must not cost the units before it."""
    ahead_stop = min(until, start + READ_BYTES_MAX)
    if ahead_stop > stop:
        with suppress(CorruptData):
            return reader.read(start, ahead_stop)
    return reader.read(start, stop)


class UnitReader:
    """The fragments of one body, open for reading.

    `fragments`: where they are, if the caller has listed them. Without `search` no others are looked for.
    """

    def __init__(
        self,
        cluster: Cluster,
        body: Body,
        record_key: bytes,
        fragments: Iterable[Fragment] | None = None,
        *,
        search: bool = True,
    ) -> None:
        self._cluster = cluster
        self._body = body
        self._layout = body.layout
        self._may_search = search
        self._key = fragment_key(record_key)
        self._copies: dict[int, list[_FragmentReader]] = {}
        """By index: the copies that have not failed, the one in use first."""
        self._known: set[tuple[int, Replica]] = set()
        self._busy: set[int] = set()
        """Indexes that a task is reading, perhaps for an earlier stripe."""
        self._slow: set[int] = set()
        self._changed = trio.Event()
        self._misplaced = self._closed = False
        self.read_bytes = 0
        """The bytes read from fragments so far."""
        if fragments is not None:
            self._add((fragment.number, fragment.replica) for fragment in fragments)
        else:
            home = enumerate(cluster.replicas[device.id] for device in cluster.groups.home(body.group))
            self._add((index, replica) for index, replica in home if replica.reader or stores_fragments(replica))

    def _add(self, places: Iterable[tuple[int, Replica]]) -> None:
        for index, replica in places:
            if (index, replica) not in self._known and index < self._layout.width:
                self._known.add((index, replica))
                reader = _FragmentReader(replica, self._body.fragment_hash(index), self._key)
                self._copies.setdefault(index, []).append(reader)

    async def load(self, wanted: Sequence[int]) -> None:
        """Open local sources in a thread, and leave the page cache to clients. Repair calls it before the first `read`."""
        loads = [load for index in self._choose(wanted, {}) if (load := self._copies[index][0].open_later())]
        if loads:
            await trio.to_thread.run_sync(lambda: [load() for load in loads])

    async def read(self, wanted: Sequence[int], start: int, stop: int, until: Callable[[int], int]) -> list[Buffer]:
        """Bytes start..stop, within one stripe, of each wanted fragment. Raises Unavailable.

        `until(index)` is how far the caller means to read that fragment.
        """
        units: dict[int, Buffer] = {}
        searched = False  # for each stripe: a fragment that was damaged in an earlier one may be sound here
        while not self._suffices(wanted, units):
            chosen = self._choose(wanted, units)
            short = not self._suffices(wanted, {*units, *chosen})
            if self._may_search and not searched and (short or self._misplaced):
                searched = short
                await self._search(short)
            elif idle := [index for index in chosen if index not in self._busy]:
                for index in idle:
                    self._begin(index, start, stop, until(index), units)
            elif short or not await self._wait(chosen):
                self._cluster.note_failure()
                raise Unavailable("too few fragments of this object can be read; retry")
        lacking = [index for index in wanted if index not in units]
        derived = dict(zip(lacking, derive(self._layout, units, lacking), strict=True)) if lacking else {}
        return [units[index] if index in units else derived[index] for index in wanted]

    def _suffices(self, wanted: Sequence[int], have: set[int] | dict[int, Buffer]) -> bool:
        return len(have) >= self._layout.data_count or all(index in have for index in wanted)

    def _choose(self, wanted: Sequence[int], units: dict[int, Buffer]) -> list[int]:
        """The fragments to read or wait for now: the wanted ones, or else enough for deriving them."""
        left = [index for index, copies in sorted(self._copies.items()) if copies and index not in units]
        quick = [index for index in left if index not in self._slow]
        if all(index in quick or index in units for index in wanted):
            return [index for index in wanted if index not in units]
        quick.sort(key=lambda index: (index not in self._busy, index not in wanted))
        needed_count = self._layout.data_count - len(units)
        return quick[:needed_count] if len(quick) >= needed_count else left

    def _begin(self, index: int, start: int, stop: int, until: int, units: dict[int, Buffer]) -> None:
        self.read_bytes += stop - start
        unit = self._copies[index][0].try_read(start, stop)
        if unit is not None:
            units[index] = unit
        else:
            self._busy.add(index)
            self._cluster.start_soon(self._read_one, index, start, stop, until, units)

    async def _read_one(self, index: int, start: int, stop: int, until: int, units: dict[int, Buffer]) -> None:
        reader, unit = self._copies[index][0], None
        try:
            unit = await reader.read(start, stop, until)
        finally:
            if unit is None:
                self._copies[index].pop(0)
                self._misplaced |= reader.missing
            else:
                units[index] = unit
            self._busy.discard(index)
            self._changed.set()
            if unit is None or self._closed:
                await reader.aclose()

    async def _wait(self, chosen: Sequence[int]) -> bool:
        """Wait until a read ends, or those that are waited for count as slow. False: they all have stalled."""
        all_slow = self._slow.issuperset(chosen)
        self._changed = trio.Event()
        with trio.move_on_after(STALL_S if all_slow else SLOW_S):
            await self._changed.wait()
            return True
        self._slow.update(chosen)
        return not all_slow

    async def _search(self, short: bool) -> None:
        """Ask all devices what they hold. Slow ones are waited for only if the read depends on them."""
        self._misplaced = False
        found = await find_fragments(self._cluster, self._body.id, STALL_S if short else SLOW_S)
        if short:  # a fragment may have moved onto a device that lacked it a moment ago
            self._known -= {(f.number, f.replica) for f in found if not self._copies.get(f.number)}
        self._add((fragment.number, fragment.replica) for fragment in found)

    async def aclose(self) -> None:
        self._closed = True
        with trio.CancelScope(shield=True):
            for index, copies in self._copies.items():
                if copies and index not in self._busy:
                    await copies[0].aclose()
