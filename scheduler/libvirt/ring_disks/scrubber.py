"""A writer's care for its current copies: it heals what reads have met, scrubs, adds checksums, and reports damage.

Invariants:
- A region gets its checksums only from a comparison of all members, or in an election or repair.
- The record lists a lost range until a comparison has found it whole.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

import structlog
import trio

from scheduler.libvirt.ring_disks.findings import LOSSES_MAX, Findings, coalesced, on_the_disk
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.layout import Layout, data_file, map_file
from scheduler.libvirt.ring_disks.link import Signal
from scheduler.libvirt.ring_disks.messages import PAIR, STAMPS, UNCHECKED, split_key
from scheduler.libvirt.ring_disks.record import Loss, Record
from scheduler.libvirt.ring_disks.repair import Outcome, Participants, Repair
from scheduler.libvirt.ring_disks.spans import Span, Spans, bit_runs
from scheduler.libvirt.ring_disks.stream import Lost, Stream

AGAIN_S: Final = 5.0
"""The least time between two looks at lost ranges that the guest may have written, and between two reports of counts."""
_REST_FACTOR: Final = 10.0
"""After such a look, or a listing, it rests this many times as long as it took."""
_RECHECK_PAGES_MAX: Final = 1024

log = structlog.get_logger("scheduler.disks")


class ScrubbedWriter(Protocol):
    """What a scrubber needs of its writer."""

    group: str
    record: Record
    stream: Stream
    changed: Signal

    async def change(self, change: Callable[[Record], Record]) -> Record:
        """See `Writer.change`."""


@dataclass
class _Scrub:
    """How far a scrub is: the regions that are done, and how many of their blocks stay in doubt."""

    done: set[int] = field(default_factory=set)
    doubtful_count: int = 0


class Scrubber:
    """Finds and heals damage in one writer's copies. It outlasts elections. Coroutines raise LinkFailed and Superseded."""

    def __init__(self, writer: ScrubbedWriter, geometry: Geometry, now_s: Callable[[], float]) -> None:
        self._writer = writer
        self._stream = writer.stream
        self._geometry = geometry
        self._now_s = now_s
        self.findings = Findings(geometry)
        self._scrub: _Scrub | None = None
        self._is_active = False
        self.is_all_checked = False
        """Whether the current copies of this epoch are known to have no unchecked region."""
        self._seen = 0, Layout()
        """The stream's position and the layout at the last look at the losses."""
        self._report: Callable[[Record], Record] | None = None
        """A change of the record that has not been stored yet."""
        self._reporting = trio.Lock()
        self._counted_s = -AGAIN_S
        self._list_s = 0.0
        """When it may list the losses again. That takes long if there are very many."""
        self._knows_all_losses = True
        """False if it has taken over a full list, which may have left some out."""
        self._has_read_losses = False

    @property
    def is_scrubbing(self) -> bool:
        """Whether a scrub has begun and not ended."""
        return self._scrub is not None

    @property
    def is_working(self) -> bool:
        """Whether it has work, so that its writer must stay."""
        has_news = self.findings.has_counts or self.findings.has_new_losses or bool(self._stream.damaged)
        return self._is_active or self.is_scrubbing or has_news or self._must_recheck

    @property
    def _must_recheck(self) -> bool:
        """Whether there are losses, and the data or the layout has changed since they were last compared."""
        return bool(self.findings.lost) and self._seen != (self._stream.position, self._writer.record.layout)

    @property
    def _must_list(self) -> bool:
        """Whether the record's list of losses is out of date, and may be made again by now."""
        return self.findings.has_new_losses and trio.current_time() >= self._list_s

    def scrub(self) -> None:
        """Begin a scrub, unless one runs."""
        self._scrub = self._scrub or _Scrub()
        self._writer.changed.notify()

    async def run(self, repair: Repair, party: Participants) -> None:
        """Add missing checksums, and then heal, scrub and recheck losses as needed. Runs for one epoch, until cancelled."""
        self._is_active = True
        try:
            await self._recheck_losses(repair, party)
            await self._add_checksums(repair, party)
            recheck_s = trio.current_time() + AGAIN_S
            while True:
                await self._heal(repair, party)
                if self._scrub is not None:
                    await self._finish_scrub(self._scrub, repair, party)
                began_s = trio.current_time()
                if self._must_recheck and began_s >= recheck_s:
                    await self._recheck_losses(repair, party)
                    took_s = trio.current_time() - began_s
                    recheck_s = trio.current_time() + max(AGAIN_S, _REST_FACTOR * took_s)
                await self._wait_for_work()
        finally:
            self._is_active = False
            self.is_all_checked = False

    async def _wait_for_work(self) -> None:
        """Wait for a scrub, damage or new findings. While there are losses or unreported findings, wait at most AGAIN_S."""
        self._is_active = False
        findings = self.findings
        had_counts = findings.has_counts

        def has_work() -> bool:
            has_new_counts = findings.has_counts and not had_counts
            return self.is_scrubbing or bool(self._stream.damaged) or self._must_list or has_new_counts

        with trio.CancelScope() as waiting:
            if findings.lost or findings.has_counts or findings.has_new_losses:
                waiting.relative_deadline = AGAIN_S
            await self._writer.changed.until(has_work)
        self._is_active = True

    async def _heal(self, repair: Repair, party: Participants) -> None:
        """Correct the pages in which requests have met damage, and report what was found."""
        size = self._geometry.page_bytes

        def with_damage(record: Record) -> Record:
            return replace(record, damage="a block cannot be read from any copy")

        while self._stream.damaged:
            damaged = self._stream.damaged
            self._stream.damaged = []
            pages: set[tuple[int, int]] = set()
            for file, start, length in damaged:
                pages.update((file, page) for page in range(start - start % size, start + length, size))
            for file, page in sorted(pages):
                if file not in self._writer.record.layout.files:
                    continue
                outcome = await repair.scrub_page(party, file, page)
                if outcome.doubtful_count and not repair.checksums:
                    await self._writer.change(with_damage)
            await self.report()
        await self.report()

    async def examine(self, repair: Repair, party: Participants, file: int, page: int) -> Outcome:
        """Correct one page now, for a caller that needs to know what it has lost."""
        outcome = await repair.scrub_page(party, file, page)
        self._writer.changed.notify()
        return outcome

    async def _finish_scrub(self, scrub: _Scrub, repair: Repair, party: Participants) -> None:
        """Scrub the regions that are not done yet. Then store the findings and the scrub's time in the record."""
        keys = await self._region_keys(party, STAMPS)
        for key in sorted(keys - scrub.done):
            scrub.doubtful_count += await self._scrub_region(repair, party, key)
            scrub.done.add(key)
        await self.report(at_once=True)
        count = scrub.doubtful_count
        damage = f"its copies differ in {count:,} blocks, and no two agree" if count else ""
        now_s = self._now_s()
        await self._writer.change(lambda record: replace(record, scrubbed_s=now_s, damage=damage))
        self._scrub = None

    async def _add_checksums(self, repair: Repair, party: Participants) -> None:
        """Compare the regions that any copy has not checked, if all members are current."""
        if not repair.checksums:
            return
        keys = await self._region_keys(party, UNCHECKED)
        current = {link.store for link in party.tiers().first}
        while keys and current.issuperset(party.members):
            for key in sorted(keys):
                await self._scrub_region(repair, party, key)
            keys = await self._region_keys(party, UNCHECKED)
            if keys:
                await trio.sleep(AGAIN_S)
        self.is_all_checked = not keys

    async def _region_keys(self, party: Participants, kind: int) -> set[int]:
        """Return the keys of the layout's regions that any current copy names in its reply to STAMPS or UNCHECKED."""
        answers = [link.ask(kind) for link in party.tiers().first]
        keys: set[int] = set()
        for answer in answers:
            keys.update([key for key, _ in PAIR.iter_unpack(await answer.get())])
        files = self._writer.record.layout.files
        return {key for key in keys if split_key(key)[0] in files}

    async def _scrub_region(self, repair: Repair, party: Participants, key: int) -> int:
        """Heal what requests have met, and then scrub one region if its file still exists. Return its blocks in doubt."""
        await self._heal(repair, party)
        if split_key(key)[0] not in self._writer.record.layout.files:
            return 0
        return await repair.scrub_region(party, key)

    # --------------------------------------------------------------------------------------------------------- losses

    def _read_losses(self) -> None:
        """Take over into `findings` the losses that earlier writers have listed in the record. Later calls do nothing."""
        if self._has_read_losses:
            return
        self._has_read_losses = True
        record = self._writer.record
        self._knows_all_losses = len(record.lost) < LOSSES_MAX
        for (file, page), spans in self.findings.by_page(record.lost).items():
            self.findings.lost.setdefault((file, page), spans)

    async def _recheck_losses(self, repair: Repair, party: Participants) -> None:
        """Compare the pages with losses again. The guest may have written them, or a copy may be back that has them."""
        self._read_losses()
        self._seen = self._stream.position, self._writer.record.layout
        files = self._writer.record.layout.files
        for file, page in sorted(self.findings.lost)[:_RECHECK_PAGES_MAX]:
            self.findings.has_new_losses = True  # another layer may hide it by now
            if file in files:
                async with repair.turn(self._geometry.page_bytes):
                    await repair.scrub_page(party, file, page)
        await self.report()

    async def report(self, *, at_once: bool = False) -> None:
        """Store the findings in the record. Counts wait for AGAIN_S unless `at_once`, since each change costs syncs."""
        findings = self.findings
        async with self._reporting:
            await self._store_report()
            may_count = at_once or trio.current_time() >= self._counted_s + AGAIN_S
            are_counts_due = findings.has_counts and may_count
            are_losses_due = self._must_list or (at_once and findings.has_new_losses)
            if are_counts_due or are_losses_due:
                self._report = await self._new_report(lists=at_once or self._must_list)
                await self._store_report()

    async def store_misread(self) -> None:
        """Change the record so that the next backup reads the pages in `findings.misread`, even after a crash."""
        misread = sorted(self.findings.misread)
        await self._writer.change(lambda record: record.with_misread(misread))

    async def _store_report(self) -> None:
        """Store the pending report in the record, if there is one. After a failure it stays pending."""
        if self._report is not None:
            await self._writer.change(self._report)
            self._report = None

    async def _new_report(self, *, lists: bool) -> Callable[[Record], Record]:
        """Take the counts out of `findings`, and return the change of the record that stores them.

        With `lists`, the change also has a new list of the losses.
        """
        findings = self.findings
        losses = await self._list_losses() if lists else self._writer.record.lost
        if findings.has_counts:
            self._counted_s = trio.current_time()
        if findings.bad.total() or findings.unverified_count:
            bad = dict(+findings.bad)
            log.warning(
                "a disk's copies differed", group=self._writer.group, bad=bad, unverified=findings.unverified_count
            )
        bad_blocks, unverified_count = findings.take_counts(self._writer.record, self._now_s())
        misread = sorted(findings.misread)

        def reported(record: Record) -> Record:
            """Return the record with the losses, the counts of blocks, and the pages that a backup must read again."""
            if misread:
                record = record.with_misread(misread)
            if not record.checksums or record.is_deleted:
                return record
            return replace(record, lost=losses, bad_blocks=bad_blocks, unverified_count=unverified_count)

        return reported

    async def _list_losses(self) -> tuple[Loss, ...]:
        """Return the list of losses for the record, and note when it may be made again.

        If the list that was taken over was full and has now changed, a scrub begins, to find what it has left out.
        """
        began_s = trio.current_time()
        self._read_losses()
        self.findings.has_new_losses = False
        try:
            losses = await self._losses()
        except BaseException:
            self.findings.has_new_losses = True
            raise
        took_s = trio.current_time() - began_s
        self._list_s = trio.current_time() + _REST_FACTOR * took_s
        if not self._knows_all_losses and losses != self._writer.record.lost:
            self._knows_all_losses = True
            self.scrub()
        return losses

    async def _losses(self) -> tuple[Loss, ...]:
        """Return the first lost ranges, each with the disk and the snapshots that read it.

        The disk's own come first, so that those of snapshots, which cannot be rewritten, never hide them.
        """
        layout = self._writer.record.layout
        lost = self.findings.lost
        files = layout.files
        chains = {entry.disk.uuid: layout.chain(entry.layer) for entry in layout.entries}
        for file, page in list(lost):
            if file not in files:
                del lost[file, page]
        live = {entry.disk.uuid for entry in layout.entries if not entry.disk.snapshot_of}
        own: list[Loss] = []
        others: list[Loss] = []
        for (file, page), spans in sorted(lost.items()):
            await trio.lowlevel.checkpoint()
            readers = await self._readers(chains, file, page, spans)
            found = [Loss(file, *span, tuple(disks)) for span, disks in readers.items()]
            of_disk = [loss for loss in found if live.intersection(loss.disks)]
            of_snapshots = [loss for loss in found if live.isdisjoint(loss.disks)]
            own = coalesced(own + of_disk)
            others = coalesced(others + of_snapshots)[:LOSSES_MAX]
            if len(own) > LOSSES_MAX:
                break
        return (*own, *others)[:LOSSES_MAX]

    async def _readers(
        self, chains: Mapping[str, tuple[int, ...]], file: int, page: int, spans: list[Span]
    ) -> dict[Span, list[str]]:
        """Return the parts of a page's lost ranges that something reads, each with the uuids of those disks."""
        layer = file // 2
        readers: dict[Span, list[str]] = {}
        maps: dict[int, int | None] = {}
        for uuid, chain in chains.items():
            if layer not in chain:
                continue
            if file == data_file(layer):
                hidden = await self._hidden(chain, layer, page, maps)
                read = hidden.gaps_in(spans)
            else:
                read = [on_the_disk(file, *span) for span in spans]
            for span in read:
                readers.setdefault(span, []).append(uuid)
        return readers

    async def _hidden(self, chain: tuple[int, ...], layer: int, page: int, maps: dict[int, int | None]) -> Spans:
        """Return the parts of a page that a chain reads from other layers than this one. `maps` caches the page's bits."""
        everything = (1 << self._geometry.page_bytes // SECTOR_BYTES) - 1
        hidden = 0
        for each in chain[: chain.index(layer) + 1]:
            if each == chain[-1]:  # a root has no map
                continue
            if each not in maps:
                maps[each] = await self._map_page(each, page)
            bits = maps[each]
            if bits is None:
                continue
            if each == layer:  # what it does not hold is read from below
                hidden |= everything ^ bits
            else:
                hidden |= bits
        found = Spans()
        for low, high in bit_runs(hidden):
            found.add(page + low * SECTOR_BYTES, page + high * SECTOR_BYTES)
        return found

    async def _map_page(self, layer: int, page: int) -> int | None:
        """Return a page of a layer's map, or None if that is lost too."""
        size = self._geometry.page_bytes // SECTOR_BYTES // 8
        offset = page // self._geometry.page_bytes * size
        lost = self.findings.lost.get((map_file(layer), offset - offset % self._geometry.page_bytes), [])
        if any(start < offset + size and offset < end for start, end in lost):
            return None  # reading it would only start another comparison
        try:
            return int.from_bytes(await self._stream.fetch(map_file(layer), offset, size), "little")
        except Lost:
            return None
