"""Fills a lazy layer from its origin: a page at once when it is read, and the others in the background.

Problem: a guest must run on a disk whose content is still elsewhere, and may be out of reach for a while.

Idea: a lazy layer is a root that only ever gets its origin's bytes, so fetching a page again does no harm. Guests write
the layers above it. A read of a missing page is answered with the origin's bytes, and storing them is a separate step. So
such a read holds up no snapshot, merge or handover, and needs no room. The record lists the stored pages, from time to time.
See docs/decisions/lazy-disks-read-through.md.

Rejected: a map for the lazy layer. It would cost a sync for each page, and its damage would need rules of its own.

Invariants:
- A page is read from the layer only if this writer has sent it to the copies, or if the record lists it.
- The record lists a page only after it was flushed. It lists all pages before the layer stops being lazy.
- Nothing is written to a layer that is no longer lazy, and nothing is merged into one that is.
- A page is marked as lost only if the origin says that it is damaged. After any other failure, it is tried again.
- A page that has data in the origin becomes zeros only after the record says that the origin is given up.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Protocol, TypeVar

import structlog
import trio

from ringstead_common.waiting import Backoff
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.origins import Origin
from scheduler.libvirt.ring_disks.layout import LazyLayer, data_file
from scheduler.libvirt.ring_disks.pace import Turn
from scheduler.libvirt.ring_disks.record import FetchState, Record
from scheduler.libvirt.ring_disks.spans import Span, Spans, data_runs
from scheduler.libvirt.ring_disks.stream import Got, Superseded
from scheduler.libvirt.ring_disks.volume import TOOL_S_MAX, Volume
from scheduler.libvirt.wire import first_error

T = TypeVar("T")

RECORD_EVERY_S: Final = 2.0
"""Less than an unused writer lingers."""
STUCK_AFTER_S: Final = 3.0
"""After a guest's read has waited so long for the origin, that guest may be paused."""
_RANGES_MAX: Final = 64
"""How many ranges of stored pages a record lists. The next writer fetches the others again."""
_PAGES_AT_ONCE: Final = 4
"""In the background."""
_CALLS_MAX: Final = 16
"""To the origin at once, with those for reads."""
_LISTED_PAGES: Final = 512
"""In one call. One request can zero that many, too."""
_RETRY_S: Final = 0.1, 2.0
_PAUSED_POLL_S: Final = 1.0
_LATE_POLL_S: Final = 1.0
_RECORD_S_MAX: Final = 10.0
"""A change of the record holds up the next one, which may be the disk's deletion."""
_PROBLEM_CHARACTERS_MAX: Final = 300

log = structlog.get_logger("scheduler.disks")


class Origins(Protocol):
    """Reads origins, in pages. Methods raise HypervisorError while that is not possible."""

    async def pages(self, origin: Origin, first: int, end: int) -> list[int]:
        """Return the numbers in a range of the pages that may have data. All others are zeros."""
        ...

    async def page(self, origin: Origin, number: int) -> bytes | None:
        """Return a whole page, or no bytes for one of zeros. None means that the origin has lost it."""
        ...


@dataclass(frozen=True, slots=True)
class _Read:
    """A read that waits for its page. `start` is its offset in that."""

    start: int
    length: int
    got: Got
    is_guest: bool
    began_s: float


@dataclass
class _Load:
    """One page on its way from the origin."""

    reads: list[_Read] = field(default_factory=list)
    has_arrived: bool = False
    data: bytes | None = None
    """As `Origins.page` has returned it."""
    ended: trio.Event = field(default_factory=trio.Event)


class Fetcher:
    """The lazy layer of one volume. It is that volume's `Unfetched`. `run` it once."""

    def __init__(
        self, volume: Volume, lazy: LazyLayer, origins: Origins, turn: Turn, is_paused: Callable[[], bool]
    ) -> None:
        self.layer = lazy.layer
        self._volume = volume
        self._stream = volume.stream
        self._origin = lazy.origin
        self._origins = origins
        self._turn = turn
        self._are_fetches_paused = is_paused
        self._page_bytes = volume.geometry.page_bytes
        self._page_count = -(-lazy.origin.size_bytes // self._page_bytes)
        state = volume.writer.record.fetch or FetchState()
        self._stored = Spans()
        """The numbers of the pages that the layer has."""
        for span in state.stored:
            self._stored.add(*span)
        self._fetched_bytes = state.fetched_bytes
        self._left_bytes = state.left_bytes
        self._problem = ""
        self._holes = Spans()
        """The numbers of the pages that are known to be zeros in the origin."""
        self._is_listed = False
        self._loads: dict[int, _Load] = {}
        self._unstarted: list[int] = []
        self._calls = trio.CapacityLimiter(_CALLS_MAX)
        self._waits: list[trio.CancelScope] = []
        """One for each task that waits for the origin."""
        self._is_given_up = False
        if lazy.is_given_up:
            self.give_up()

    def give_up(self) -> None:
        """Take all pages that the layer lacks for zeros, and answer the reads that wait. The record says so already."""
        self._is_given_up = True
        self._problem = ""
        arriving = Spans()  # these may still get their data, which no run of holes may overwrite
        for page in self._loads:
            arriving.add(page, page + 1)
        for span in arriving.gaps_in(self._stored.gaps(0, self._page_count)):
            self._holes.add(*span)
        for wait in self._waits:
            wait.cancel()

    def _is_paused(self) -> bool:
        """Tell whether only the pages that are read may be fetched. Zeros cost the store nothing."""
        return self._are_fetches_paused() and not self._is_given_up

    @property
    def _is_over(self) -> bool:
        """Whether the layer may not be written any more."""
        return self._volume.is_over or self._volume.layout.lazy is None

    @property
    def is_stuck(self) -> bool:
        """Whether a guest's read has waited long for the origin."""
        before_s = trio.current_time() - STUCK_AFTER_S
        reads = (read for load in self._loads.values() for read in load.reads)
        return any(read.is_guest and read.began_s < before_s for read in reads)

    def lacks(self, offset: int) -> bool:
        """Tell whether the page at an offset must be read through `read`."""
        page = offset // self._page_bytes
        return page < self._page_count and bool(self._stored.gaps(page, page + 1))

    def read(self, offset: int, length: int, got: Got, is_guest: bool) -> None:
        """Read a part of one page that the layer lacks.

        `got` gets None if that is lost, if the writer has ended, or if a tool has waited for TOOL_S_MAX.
        """
        page, start = divmod(offset, self._page_bytes)
        load = self._load(page)
        if load.has_arrived:
            got(_part(load.data, start, length))
            return
        load.reads.append(_Read(start, length, got, is_guest, trio.current_time()))

    def next_data(self, start: int, end: int) -> Span | None:
        """Return the first part of a range that the layer lacks, and that may have data."""
        size = self._page_bytes
        missing = self._missing(start // size, -(-end // size))
        if not missing:
            return None
        first, last = missing[0]
        return max(start, first * size), min(end, last * size)

    def _missing(self, first: int, end: int) -> list[Span]:
        """Return the ranges of pages that the layer lacks, without the known holes."""
        return self._holes.gaps_in(self._stored.gaps(first, min(end, self._page_count)))

    async def run(self) -> None:
        """Serve reads and fetch, until the layer is complete or the volume is over, and no read waits."""

        def has_ended() -> bool:
            has_reads = any(load.reads for load in self._loads.values())
            return self._stream.is_ended or (self._is_over and not has_reads)

        try:
            with first_error():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._fetch_all)
                    nursery.start_soon(self._keep_recorded)
                    nursery.start_soon(self._fail_late_tools)
                    while not has_ended():
                        while self._unstarted:
                            nursery.start_soon(self._bring, self._unstarted.pop(0))
                        await self._stream.changed.until(lambda: self._unstarted or has_ended())
                    nursery.cancel_scope.cancel()
        finally:
            for load in self._loads.values():
                self._answer(load)

    # ------------------------------------------------------------------------------------------------------- one page

    def _load(self, page: int) -> _Load:
        """Return a page's load, which begins unless it is under way."""
        if page not in self._loads:
            self._loads[page] = _Load()
            self._unstarted.append(page)
            self._stream.changed.notify()
        return self._loads[page]

    async def _bring(self, page: int) -> None:
        """Get a page from the origin, answer its reads, and store it if the ring has room."""
        load = self._loads[page]
        is_hole = not self._holes.gaps(page, page + 1)
        load.data = b"" if is_hole else await self._ask_origin(partial(self._origins.page, self._origin, page), b"")
        load.has_arrived = True
        self._fetched_bytes += len(load.data or b"")
        self._answer(load)
        await self._stream.changed.until(lambda: self._volume.is_ready or self._is_over)
        if not self._is_over and not self._stream.is_full:
            self._store(page, load.data)
        del self._loads[page]
        load.ended.set()

    def _answer(self, load: _Load) -> None:
        """Pass what a load has to the reads that wait for it."""
        reads = load.reads
        load.reads = []
        for read in reads:
            read.got(_part(load.data, read.start, read.length))
        self._stream.changed.notify()

    async def _fail_late_tools(self) -> None:
        """Fail each read of a tool that has waited for TOOL_S_MAX. Runs until cancelled."""
        while True:
            await trio.sleep(_LATE_POLL_S)
            before_s = trio.current_time() - TOOL_S_MAX
            for load in list(self._loads.values()):
                late = [read for read in load.reads if not read.is_guest and read.began_s < before_s]
                for read in late:
                    load.reads.remove(read)
                    read.got(None)
                    self._stream.changed.notify()

    async def _ask_origin(self, ask: Callable[[], Awaitable[T]], if_given_up: T) -> T:
        """Return the origin's answer, or `if_given_up` as soon as the origin is given up."""
        if not self._is_given_up:
            with trio.CancelScope() as wait:
                self._waits.append(wait)
                try:
                    return await self._insist(ask)
                finally:
                    self._waits.remove(wait)
        return if_given_up

    async def _insist(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Ask the origin until it answers."""
        backoff = Backoff(*_RETRY_S)
        while True:
            try:
                async with self._calls:
                    answer = await ask()
            except HypervisorError as error:
                if not self._problem:
                    log.warning("a disk's origin cannot be read", group=self._volume.writer.group, reason=str(error))
                self._problem = str(error)[:_PROBLEM_CHARACTERS_MAX]
                await trio.sleep(backoff.next_s())
            else:
                self._problem = ""
                return answer

    def _store(self, page: int, data: bytes | None) -> None:
        """Send a page to the copies. It replaces all that an earlier writer may have left there."""
        file = data_file(self.layer)
        start = page * self._page_bytes
        length = min(self._page_bytes, self._origin.size_bytes - start)
        if data is None:
            log.warning("a disk's origin has lost a block", group=self._volume.writer.group, offset=start)
            self._stream.lose(file, start, length)
            self._volume.writer.scrubber.findings.set_lost(file, start, [(start, start + length)])
            self._volume.writer.changed.notify()
        elif not data:
            self._stream.write(file, start, length, None)
        else:
            cipher = self._volume.ciphers.get(self.layer)
            for low, high, has_data in data_runs(data, 0, length, self._volume.geometry.grain_bytes):
                run = data[low:high] if has_data else None
                if run is not None and cipher is not None:
                    run = cipher.encrypt(start + low, run)
                self._stream.write(file, start + low, high - low, run)
        self._stored.add(page, page + 1)

    # ------------------------------------------------------------------------------------------------- in the background

    async def _fetch_all(self) -> None:
        """Fetch what the layer lacks, and then make it an ordinary root."""
        with suppress(Superseded):
            await self._list_holes()
            while self._stored.gaps(0, self._page_count):
                pages = self._unfetched_pages()
                async with trio.open_nursery() as nursery:
                    for _ in range(_PAGES_AT_ONCE):
                        nursery.start_soon(self._fetch_pages, pages)
            await self._record()
            await self._volume.change(lambda layout: replace(layout, lazy=None))
            log.info("a disk has fetched all of its origin", group=self._volume.writer.group)

    async def _list_holes(self) -> None:
        """Learn which of the missing pages are zeros in the origin."""
        for first in range(0, self._page_count, _LISTED_PAGES):
            end = min(first + _LISTED_PAGES, self._page_count)
            if self._is_given_up or not self._stored.gaps(first, end):
                continue
            with_data = Spans()
            ask = partial(self._origins.pages, self._origin, first, end)
            for page in await self._ask_origin(ask, list(range(first, end))):
                with_data.add(page, page + 1)
            for span in with_data.gaps(first, end):
                self._holes.add(*span)
        self._is_listed = True

    def _unfetched_pages(self) -> Iterator[int]:
        """Yield each page that the layer still lacks when its turn comes."""
        page = 0
        while gaps := self._stored.gaps(page, self._page_count):
            page = gaps[0][0]
            yield page
            page += 1

    async def _fetch_pages(self, pages: Iterator[int]) -> None:
        """Fetch and store pages one after the other. Several tasks share the iterator."""
        for page in pages:
            await self._wait_until_writable()
            if self._store_holes(page):
                continue
            async with self._turn(self._page_bytes):
                if self._stored.gaps(page, page + 1) and not self._is_paused():
                    await self._load(page).ended.wait()

    async def _wait_until_writable(self) -> None:
        """Wait until the fetch is not paused, and the volume takes writes. `run` cancels this once it never will."""

        def is_writable() -> bool:
            return self._volume.is_ready and not (self._is_paused() or self._is_over or self._stream.is_full)

        await trio.lowlevel.checkpoint()
        while not is_writable():
            with trio.move_on_after(_PAUSED_POLL_S):
                await self._stream.changed.until(is_writable)

    def _store_holes(self, page: int) -> bool:
        """Store the run of holes that begins at a page, with one request. False if that page may have data."""
        end = min(page + _LISTED_PAGES, self._page_count)
        with_data = self._holes.gaps(page, end)
        end = with_data[0][0] if with_data else end
        if end == page:
            return False
        self._stream.write(data_file(self.layer), page * self._page_bytes, (end - page) * self._page_bytes, None)
        self._stored.add(page, end)
        return True

    # ----------------------------------------------------------------------------------------------------- the record

    async def _keep_recorded(self) -> None:
        """Store the progress in the record from time to time. Runs until cancelled."""
        with suppress(Superseded):
            while True:
                await trio.sleep(RECORD_EVERY_S)
                if self._volume.writer.is_serving:
                    with trio.move_on_after(_RECORD_S_MAX):
                        await self._record()

    async def _record(self) -> None:
        """Flush the pages that were stored so far, and list them in the record. Raises Superseded."""
        writer = self._volume.writer
        if self._is_listed:
            missing = self._missing(0, self._page_count)
            self._left_bytes = sum(end - first for first, end in missing) * self._page_bytes
        stored = recorded_ranges(self._stored)
        state = FetchState(stored, self._fetched_bytes, self._left_bytes, self._is_paused(), self._problem)
        if state == writer.record.fetch:
            return

        def with_state(record: Record) -> Record:
            """Return the record with this progress, unless it says by now that all pages are stored."""
            if record.write_lock != writer.write_lock or record.layout.lazy is None:
                raise Superseded("the disk has another writer")
            is_complete = record.fetch is not None and record.fetch.stored == ((0, self._page_count),)
            return record if is_complete else replace(record, fetch=state)

        await self._volume.flush()
        if writer.scrubber.findings.has_new_losses:  # after a crash, nothing else would find them soon
            await writer.scrubber.report(at_once=True)
        await writer.change(with_state)


def recorded_ranges(stored: Spans) -> tuple[Span, ...]:
    """Choose the ranges for the record: the one that the background fetch extends, and the longest others. Pure."""
    by_worth = sorted(stored, key=lambda span: (span[0] > 0, span[0] - span[1]))
    return tuple(sorted(by_worth[:_RANGES_MAX]))


def _part(page: bytes | None, start: int, length: int) -> bytes | None:
    """Return a part of what `Origins.page` has returned."""
    if page is None:
        return None
    return page[start : start + length] if page else bytes(length)
