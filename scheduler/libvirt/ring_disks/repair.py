"""Comparing copies and correcting them, while a guest writes.

Requests travel in the stream of writes. So copies that are asked in one step answer for the same moment, and blocks that are
equal then stay equal.

Invariants:
- A block is copied only from a copy that `verdict` has found right, and that copy verifies it again when it reads it.
- What the guest has written since the copies were compared is not overwritten.
- The record stops trusting the copies' lists of writes before a block is corrected that a backup may have read wrong.
- Two stamps are made equal only after the whole region is.
- A current copy keeps the checksum of a lost block until all members have been asked, since it can identify the block.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from random import Random
from typing import Final, NamedTuple

import trio

from scheduler.libvirt.ring_disks import messages
from scheduler.libvirt.ring_disks.checksums import SUM, sectors_touched
from scheduler.libvirt.ring_disks.comparison import Plan, Purpose, plan_page, view_of_check, view_of_digests
from scheduler.libvirt.ring_disks.findings import Findings
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.link import Link, LinkFailed
from scheduler.libvirt.ring_disks.messages import EXTENTS, FLUSH, PAIR, READ, STAMPS, TAG_MASK, WRITE, ZERO, split_key
from scheduler.libvirt.ring_disks.pace import Turn
from scheduler.libvirt.ring_disks.spans import Span, Spans, bit_runs, data_runs
from scheduler.libvirt.ring_disks.stream import Stream
from scheduler.libvirt.ring_disks.verdict import Rank, View

_PAGES_PER_SYNC: Final = 8
_ATTEMPTS: Final = 3


class Unreadable(LinkFailed):
    """A block that a repair needs cannot be read from any copy that answers."""


async def differing_regions(source: Link, target: Link, files: Collection[int]) -> list[int]:
    """Return the keys of the regions of these files whose stamps differ between two copies, in order."""
    answers = source.ask(STAMPS), target.ask(STAMPS)
    ours, theirs = [dict(PAIR.iter_unpack(await answer.get())) for answer in answers]
    keys = [key for key in ours.keys() | theirs.keys() if ours.get(key, 0) != theirs.get(key, 0)]
    return sorted(key for key in keys if split_key(key)[0] in files)


class Tiers(NamedTuple):
    """Whom a comparison asks. It goes on to the next tier only if the answers leave a doubt."""

    first: list[Link]
    """The source and the target. Without a target, the same as `voters`."""
    voters: list[Link]
    """The copies that have every flushed write, and the target."""
    everybody: list[Link]


@dataclass(frozen=True)
class Participants:
    """The copies that take part in a comparison."""

    purpose: Purpose
    ranks: dict[Link, Rank]
    """All that may be asked. The first is the source."""
    members: Collection[str]
    target: Link | None = None

    @property
    def source(self) -> Link:
        """The copy that a target is made equal to."""
        return next(iter(self.ranks))

    def is_current(self, link: Link) -> bool:
        """Tell whether a copy is current in an established epoch. During an election none is."""
        return self.purpose is not Purpose.ELECTION and self.ranks[link] is Rank.BEST

    def is_corrected(self, link: Link) -> bool:
        """Tell whether the comparison corrects a copy. Otherwise that is only a witness."""
        return self.is_current(link) or link in (self.source, self.target)

    def tiers(self) -> Tiers:
        """Return whom to ask: a source and its target, then all of the source's epoch, then all."""
        everybody = [link for link in self.ranks if not link.failure or self.is_corrected(link)]
        voters = [link for link in everybody if self.ranks[link] is not Rank.OLDER or link is self.target]
        first = voters if self.target is None else [self.source, self.target]
        return Tiers(first, voters, everybody)


@dataclass
class Outcome:
    """What the comparison of a page has left."""

    lost: list[Span] = field(default_factory=list)
    is_final: bool = True
    """False if a member that was not asked may have what is lost or contested."""
    doubtful_count: int = 0
    """The blocks in which current copies still differ."""
    is_checked: bool = True
    """Whether every block of the corrected copies now has its checksum."""
    has_copied: bool = False


@dataclass(frozen=True)
class _Page:
    """One comparison in progress."""

    party: Participants
    file: int
    offset: int
    block_bytes: int
    links: list[Link]
    views: list[View]
    written: Spans
    """What the guest has written since it began."""
    outcome: Outcome = field(default_factory=Outcome)

    def span(self, index: int) -> Span:
        """Return the range in the file of the page's block with that index."""
        start = self.offset + index * self.block_bytes
        return start, start + self.block_bytes

    def runs(self, indexes: Collection[int]) -> Iterator[Span]:
        """Return the ranges in the file of these blocks, with neighbours as one."""
        found = Spans()
        for index in indexes:
            found.add(*self.span(index))
        return iter(found)

    def is_touched(self, start: int, end: int) -> bool:
        """Tell whether the guest has written any part of a range since the comparison began."""
        return self.written.gaps(start, end) != [(start, end)]


class _ReadFailed(Exception):
    """A copy could not read what it had just compared."""


@dataclass
class Repair:
    """Compares and corrects the copies of one election or epoch, page by page. The methods raise LinkFailed."""

    stream: Stream
    geometry: Geometry
    random: Random
    turn: Turn
    findings: Findings
    checksums: bool
    store_misread: Callable[[], Awaitable[None]]
    """See `Scrubber.store_misread`."""
    accepts_loss: bool = False
    """Whether an election gives up a block that only a member that is away may still have."""
    has_spare: bool = False
    """Whether an election has left out a current copy that answers."""
    copied_bytes: int = 0
    _unsynced_pages: int = 0
    _is_source_checked: bool = True
    """As at the last page. If not, the first tier would be asked in vain."""
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def repair_region(self, party: Participants, key: int) -> None:
        """Make one region of the target right, and its stamp equal to the source's."""
        source = party.source
        target = party.target
        assert target is not None
        file, region = split_key(key)
        start = region * self.geometry.region_bytes
        is_checked = self.checksums
        has_equal_sums = await self._has_equal_sums(source, target, file, start)
        pages = [] if has_equal_sums else await self.pages_with_data(party, key)
        for page in pages:
            async with self.turn(self.geometry.page_bytes):
                outcome = await self.repair_page(party, file, page)
                is_checked &= outcome.is_checked
                if outcome.has_copied:
                    self._unsynced_pages += 1
                if self._unsynced_pages >= _PAGES_PER_SYNC:
                    self._unsynced_pages = 0
                    await target.ask(FLUSH).get()
        if is_checked:
            if party.purpose is Purpose.ELECTION:
                source.ask(messages.CHECKED, file, start)
            target.ask(messages.CHECKED, file, start)
        # An empty write adds only its tag, which is the difference of the stamps.
        answers = source.ask(STAMPS, file, start, 1), target.ask(STAMPS, file, start, 1)
        (_, wanted), (_, found) = [PAIR.unpack(await answer.get()) for answer in answers]
        await target.ask(WRITE, file, start, 0, (wanted - found) & TAG_MASK).get()

    async def free_dead_files(self, learner: Link, files: Collection[int]) -> None:
        """Empty a learner's files that the established layout lacks. It deletes them only when it joins."""
        size = self.geometry.region_bytes
        for key, stamp in PAIR.iter_unpack(await learner.ask(STAMPS).get()):
            file, region = split_key(key)
            if stamp and file not in files:
                learner.ask(ZERO, file, region * size, size, self.random.getrandbits(64))

    async def _has_equal_sums(self, source: Link, target: Link, file: int, start: int) -> bool:
        """Tell whether a doubtful copy has the source's checksums for a region. Reads would notice other data."""
        if not (self.checksums and target.status.is_doubtful):
            return False
        answers = source.ask(messages.SUMS, file, start), target.ask(messages.SUMS, file, start)
        ours, theirs = [await answer.get() for answer in answers]
        return bool(ours) and ours == theirs

    async def scrub_region(self, party: Participants, key: int) -> int:
        """Correct one region of the current copies, and give it its checksums. Return how many blocks stay in doubt."""
        file, region = split_key(key)
        doubtful_count = 0
        is_checked = self.checksums
        for page in await self.pages_with_data(party, key):
            async with self.turn(self.geometry.page_bytes):
                outcome = await self.scrub_page(party, file, page)
            doubtful_count += outcome.doubtful_count
            is_checked &= outcome.is_checked
        if is_checked:
            start = region * self.geometry.region_bytes
            answers = [link.ask(messages.CHECKED, file, start) for link in party.tiers().first]
            for answer in answers:
                await answer.get()
        return doubtful_count

    async def scrub_page(self, party: Participants, file: int, page: int) -> Outcome:
        """Correct one page of the current copies. If the guest's writes get in the way, they wait for a second attempt."""
        outcome = await self.repair_page(party, file, page)
        if not outcome.is_checked and outcome.is_final:
            outcome = await self.repair_page(party, file, page, holds=True)
        return outcome

    async def pages_with_data(self, party: Participants, key: int) -> list[int]:
        """Return the offsets of a region's pages in which the target or a copy of the source's epoch has data."""
        file, region = split_key(key)
        size = self.geometry.region_bytes
        page_bytes = self.geometry.page_bytes
        pages: set[int] = set()
        answers = [link.ask(EXTENTS, file, region * size, size, size) for link in party.tiers().voters]
        for answer in answers:
            for start, end in PAIR.iter_unpack(await answer.get()):
                pages.update(range(start - start % page_bytes, end, page_bytes))
        return sorted(pages)

    async def repair_page(self, party: Participants, file: int, offset: int, *, holds: bool = False) -> Outcome:
        """Compare the copies of the page at an offset, correct them, and return what is left. Raises Unreadable.

        With `holds`, guests' requests wait meanwhile.
        """
        async with self._lock:
            for _ in range(_ATTEMPTS):
                holding = self.stream.holding() if holds else nullcontext()
                with holding, self.stream.watching(file) as written:
                    page, plan = await self._compare(party, file, offset, written)
                    if plan.misread:  # after the correction, no later writer could find it out
                        self.findings.note_misread(file, offset)
                        await self.store_misread()
                    try:
                        await self._correct(page, plan)
                    except _ReadFailed:
                        continue
                self._note_findings(page, plan)
                return page.outcome
        raise Unreadable(f"byte {offset:,} of layer {file // 2} cannot be read reliably")

    # ------------------------------------------------------------------------------------------------------ comparing

    async def _compare(self, party: Participants, file: int, offset: int, written: Spans) -> tuple[_Page, Plan]:
        """Compare the copies of a page, and plan the corrections. It asks no more copies than it takes to be sure."""
        first, voters, everybody = party.tiers()
        links = first if self.checksums and self._is_source_checked else voters
        views = await self._views(party, links, file, offset)
        source = views[0]
        self._is_source_checked = source.is_checked
        is_source_verified = source.is_checked and source.actual == source.stored
        if len(links) < len(voters) and not is_source_verified:
            links = voters
            views = await self._views(party, links, file, offset)
        plan = self._plan(party, links, views)
        if len(links) < len(everybody) and (plan.lost or plan.contested):
            links = everybody
            views = await self._views(party, links, file, offset)
            plan = self._plan(party, links, views)
        block_bytes = self.geometry.grain_bytes if self.checksums else self.geometry.block_bytes
        return _Page(party, file, offset, block_bytes, links, views, written), plan

    def _plan(self, party: Participants, links: list[Link], views: list[View]) -> Plan:
        """Plan the corrections of a page from these copies' views. Witnesses are not corrected."""
        changing = [at for at, link in enumerate(links) if party.is_corrected(link)]
        return plan_page(views, changing, party.purpose, checksums=self.checksums)

    async def _views(self, party: Participants, links: Sequence[Link], file: int, offset: int) -> list[View]:
        """Ask these copies, all in one step, for the checksums or digests of a page's blocks. Return their answers."""
        kind = messages.CHECK if self.checksums else messages.DIGESTS
        answers = [link.ask(kind, file, offset, self.geometry.page_bytes) for link in links]
        views = []
        for link, answer in zip(links, answers, strict=True):
            body = await answer.get()
            rank = party.ranks[link]
            if self.checksums:
                is_intact = party.purpose is not Purpose.ELECTION or link.status.is_intact
                views.append(view_of_check(body, rank, is_intact=is_intact))
            else:
                views.append(view_of_digests(body, rank, self.geometry.block_bytes))
        return views

    # ----------------------------------------------------------------------------------------------------- correcting

    async def _correct(self, page: _Page, plan: Plan) -> None:
        """Carry out a plan: store checksums, copy blocks, salvage lost ones, and sync the corrected current copies."""
        outcome = page.outcome
        purpose = page.party.purpose
        if plan.lost or plan.contested:
            asked = {link.store for link in page.links}
            outcome.is_final = asked.issuperset(page.party.members)
        may_be_elsewhere = bool(plan.lost) and not outcome.is_final
        if may_be_elsewhere and purpose is Purpose.ELECTION and not self.accepts_loss:
            self._require_checksums_of_lost(page, plan)
        for at, indexes in plan.sums.items():
            self._set_sums(page, plan, at, indexes)
        for (holder, at), indexes in plan.copies.items():
            for start, end in page.runs(indexes):
                await self._copy(page, page.links[holder], page.links[at], start, end)
        for index in plan.lost:
            if self.checksums:
                await self._salvage(page, index)
            else:
                await self._salvage_without_sums(page, index)
        if purpose is Purpose.SCRUB:
            self._settle_contested(page, plan.contested)
        for at in sorted({at for _, at in plan.copies}):
            if page.party.is_current(page.links[at]):
                await page.links[at].ask(FLUSH).get()

    def _require_checksums_of_lost(self, page: _Page, plan: Plan) -> None:
        """Raise Unreadable if an election must wait for a missing member that may have a lost block.

        It need not wait if that member is really away, and the source's checksum could recognize the block when it is back.
        """
        source = page.views[0]
        if not self.checksums:
            return
        for index in plan.lost:
            can_go_on = source.can_recognize(index) and not self.has_spare
            if can_go_on or source.lost_sectors(index):
                continue
            start = page.span(index)[0]
            raise Unreadable(f"only a copy that is away may have byte {start:,} of layer {page.file // 2}")

    def _tag(self, page: _Page, link: Link) -> int:
        """Return the tag for a correcting write: a random one, or 0 for a current copy.

        Current copies keep their stamps, since they only get back what they should have had.
        """
        return 0 if page.party.is_current(link) else self.random.getrandbits(64)

    def _set_sums(self, page: _Page, plan: Plan, at: int, indexes: list[int]) -> None:
        """Send the right checksums of these blocks to the copy at place `at`.

        A block that the guest has changed meanwhile is copied instead, or left for the next attempt.
        """
        link = page.links[at]
        touched: set[int] = set()
        if page.is_touched(page.offset, page.offset + self.geometry.page_bytes):
            touched = {index for index in indexes if page.is_touched(*page.span(index))}
        untouched = [index for index in indexes if index not in touched]
        for start, end in page.runs(untouched):
            first = (start - page.offset) // page.block_bytes
            last = (end - page.offset) // page.block_bytes
            sums = b"".join([SUM.pack(plan.right[index]) for index in range(first, last)])
            link.ask(messages.SET_SUMS, page.file, start, body=sums)
        if touched:
            page.outcome.is_checked = False
        for index in sorted(touched):
            is_source_right = page.views[0].actual[index] == plan.right[index]
            if link is page.party.target and is_source_right:
                plan.copies[0, at].append(index)

    async def _copy(self, page: _Page, source: Link, target: Link, start: int, end: int) -> None:
        """Copy a range from one copy to another, except what the guest has written meanwhile. Raises _ReadFailed."""
        data = await source.ask(READ, page.file, start, end - start).readable()
        if data is None:
            raise _ReadFailed
        self._put(target, page.file, start, data, page.written, self._tag(page, target))
        self.copied_bytes += end - start
        page.outcome.has_copied = True
        if page.is_touched(start, end):  # parts of a block may have left it without a checksum
            page.outcome.is_checked = False

    def _put(self, target: Link, file: int, start: int, data: bytes, written: Spans, tag: int) -> None:
        """Send data to a copy without waiting, except the ranges in `written`. Runs of zeros become holes."""
        for gap_start, gap_end in written.gaps(start, start + len(data)):
            for low, high, has_data in data_runs(data, gap_start - start, gap_end - start, self.geometry.grain_bytes):
                if has_data:
                    target.ask(WRITE, file, start + low, high - low, tag, memoryview(data)[low:high])
                else:
                    target.ask(ZERO, file, start + low, high - low, tag)

    async def _salvage(self, page: _Page, index: int) -> None:
        """Spread the sectors of a block that some copy still has, and mark the others as lost."""
        start, end = page.span(index)
        all_sectors = sectors_touched(0, page.block_bytes)
        missing = all_sectors
        copies = list(zip(page.links, page.views, strict=True))
        corrected = [(link, view) for link, view in copies if page.party.is_corrected(link)]
        for holder, held in copies:
            if held.rank is not Rank.BEST or not held.lost_sectors(index):
                continue
            sectors = missing & ~held.lost_sectors(index)
            missing ^= sectors
            for link, view in corrected:
                if (view.actual[index], view.stored[index]) != (held.actual[index], held.stored[index]):
                    for span in _sector_spans(start, sectors):
                        await self._copy(page, holder, link, *span)

        for link, view in corrected:
            if view.lost_sectors(index) == missing:
                continue
            keeps_its_sum = view.rank is Rank.BEST and missing == all_sectors and not page.outcome.is_final
            has_exact_sum = view.is_checked or page.party.purpose is not Purpose.ELECTION
            if keeps_its_sum and has_exact_sum:
                page.outcome.is_checked &= view.is_checked
            else:
                self._mark_lost(page, link, start, missing)
                self.findings.bad[link.store] += int(view.is_damaged(index))
        page.outcome.lost += page.written.gaps_in(_sector_spans(start, missing))
        if page.is_touched(start, end):
            page.outcome.is_checked = False

    def _mark_lost(self, page: _Page, link: Link, block: int, sectors: int) -> None:
        """Have a copy mark a mask of sectors in the block at an offset as lost, except those written meanwhile."""
        for start, end in page.written.gaps_in(_sector_spans(block, sectors)):
            link.ask(messages.LOSE, page.file, start, end - start, self._tag(page, link))

    def _settle_contested(self, page: _Page, indexes: list[int]) -> None:
        """Mark the blocks as lost in which no two copies agree. Without checksums or without a member, only count them."""
        if not (self.checksums and page.outcome.is_final):
            page.outcome.doubtful_count += len(indexes)
            if indexes:
                page.outcome.is_checked = False
            return
        for index in indexes:
            start, end = page.span(index)
            for link in filter(page.party.is_corrected, page.links):
                self._mark_lost(page, link, start, sectors_touched(0, page.block_bytes))
            page.outcome.lost += page.written.gaps(start, end)

    async def _salvage_without_sums(self, page: _Page, index: int) -> None:
        """Rebuild a block that no copy can read whole, taking each grain from the first copy that can read it.

        A grain that none can read raises Unreadable, or becomes zeros with `accepts_loss`. A scrub only counts the block.
        """
        if page.party.purpose is Purpose.SCRUB:
            page.outcome.doubtful_count += 1
            return
        size = self.geometry.grain_bytes
        voters = [link for link in page.links if page.party.ranks[link] is not Rank.OLDER]
        changing = [link for link in page.links if page.party.is_corrected(link)]
        for start in range(*page.span(index), size):
            bodies = [await link.ask(READ, page.file, start, size).readable() for link in voters]
            data = next((body for body in bodies if body is not None), None)
            if data is None and not self.accepts_loss:
                raise Unreadable(f"no current copy can read byte {start:,} of layer {page.file // 2}")
            for link in changing:
                self._put(link, page.file, start, data or bytes(size), page.written, self._tag(page, link))

    def _note_findings(self, page: _Page, plan: Plan) -> None:
        """Add what a page's comparison has shown to `findings`: bad, unverified, misread and lost blocks."""
        findings = self.findings
        for at, count in plan.bad.items():
            findings.bad[page.links[at].store] += count
        findings.unverified_count += plan.unverified_count
        if plan.misread:  # again, as a backup may have begun since
            findings.note_misread(page.file, page.offset)
        findings.set_lost(page.file, page.offset, page.outcome.lost)


def _sector_spans(block: int, sectors: int) -> list[Span]:
    """Return the byte ranges that a mask of sectors stands for, in the block at an offset."""
    return [(block + low * SECTOR_BYTES, block + high * SECTOR_BYTES) for low, high in bit_runs(sectors)]
