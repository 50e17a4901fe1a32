"""How a writer wins an epoch: it greets the copies, gets their promises, makes a majority equal, and has it join.

Invariants:
- Nothing is promised before a majority has answered, so a writer that is cut off disturbs nobody.
- Each copy whose promise counts has confirmed it after all promises were given. A copy that was emptied meanwhile, and has
  promised again, therefore cannot help two writers.
- Every copy that is asked to join must do so. Otherwise the epoch is never used.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import trio

from scheduler.libvirt.ring_disks.comparison import Purpose
from scheduler.libvirt.ring_disks.link import Link, LinkFailed, Signal
from scheduler.libvirt.ring_disks.links import CONNECT_S_MAX, Links
from scheduler.libvirt.ring_disks.messages import FOR_AN_ELECTION, JOIN, KEEP_SUMS, PING, PROMISE
from scheduler.libvirt.ring_disks.quorum import choose_source, has_quorum, newest
from scheduler.libvirt.ring_disks.record import FULL, Record, Status
from scheduler.libvirt.ring_disks.repair import Participants, Repair, differing_regions
from scheduler.libvirt.ring_disks.verdict import Rank
from scheduler.libvirt.wire import pack, unpack

GRACE_S: Final = 0.5
"""How long a majority waits for the other copies."""
_AGAIN_S: Final = 0.5
_RETURN_S: Final = 1.0
"""How often a long election looks for the copies that it has missed."""
_RECOVERY_EPOCHS: Final = 1 << 32
"""A recovery skips so many, so that it outranks the copies that were given up."""


class NoQuorum(LinkFailed):
    """Too few copies answer."""


@dataclass(frozen=True)
class Start:
    """The copy that an epoch starts from, and its record."""

    store: str
    record: Record
    is_forced: bool = False


def choose_start(statuses: Collection[Status], founding: Record | None) -> Start | None:
    """`founding` is the first record of a new set, or has the members that an operator has given a lost one. Pure."""
    if (source := choose_source(statuses)) is not None and source.record is not None:
        return Start(source.store, source.record)
    stores = sorted(each.store for each in statuses)
    if founding is None or not has_quorum(stores, founding):
        return None
    if (source := newest(statuses)) is not None and source.record is not None:
        return Start(source.store, source.record.with_stores(founding.members), is_forced=True)
    return None if founding.version else Start(stores[0], founding)


def is_full(statuses: Collection[Status], record: Record) -> bool:
    """Tell whether it is for lack of room that these copies cannot take writes. Pure."""
    with_room = [each.store for each in statuses if not each.lacks_room]
    return len(with_room) < len(statuses) and not has_quorum(with_room, record)


def _is_of_last_used_epoch(status: Status, source: Status, statuses: Collection[Status]) -> bool:
    """Tell whether a copy of an earlier epoch than the source's still has every flushed write. Pure.

    It does if a majority has joined no later epoch, because no later one was ever used then.
    """
    if not status.votes or status.record is None or source.record is None:
        return False
    is_recovered = source.joined // _RECOVERY_EPOCHS > status.joined // _RECOVERY_EPOCHS
    may_lack_layers = status.record.version > source.record.version
    if is_recovered or may_lack_layers:
        return False
    best = choose_source([each for each in statuses if each.votes and each.joined <= status.joined])
    return best is not None and best.joined == status.joined


def rank(status: Status, source: Status, statuses: Collection[Status]) -> Rank:
    """Say how far a copy can stand in for an election's source. `statuses` are all that have promised. Pure."""
    if status.store == source.store:
        return Rank.BEST
    if status.joined < source.joined and _is_of_last_used_epoch(status, source, statuses):
        return Rank.FLUSHED
    if status.record is None or status.joined != source.joined or status.is_restored > source.is_restored:
        return Rank.OLDER
    is_as_good = status.is_intact >= source.is_intact if source.votes else status.is_doubtful >= source.is_doubtful
    return Rank.BEST if is_as_good else Rank.FLUSHED


def source_when_full(statuses: Collection[Status], best: Status) -> Status:
    """Return the full copy that has applied the fewest writes, if it is as good as the best. Pure.

    It has every acknowledged write, and the others need no room to become like it.
    """
    full = [each for each in statuses if each.lacks_room and each.is_intact and each.record == best.record]
    equal = [each for each in full if rank(each, best, statuses) is Rank.BEST]
    return min(equal, key=lambda each: each.write_count, default=best)


class Election:
    """One attempt. Methods raise LinkFailed."""

    def __init__(self, links: Links, known: Record, founding: Record | None) -> None:
        self._links, self._known, self._founding = links, known, founding
        self._greeted: dict[str, Link] = {}
        self.statuses: dict[str, Status] = {}
        self.epoch = 0
        self._missed: list[str] = []
        """The members that did not answer in time. Empty once the epoch is established."""
        self._joined = 0
        """The highest epoch among those that did."""

    async def gather(self) -> Start:
        """Greet the members, and those that their records name."""
        tried: set[str] = set()
        asked: set[str] = set()
        changed = Signal()

        async def greet(store: str) -> None:
            while (found := await self._links.greet(store)) is None:
                tried.add(store)
                changed.notify()
                await trio.sleep(_AGAIN_S)
            self._greeted[store], self.statuses[store] = found
            tried.add(store)
            if (best := newest(self.statuses.values())) is not None and best.record is not None:
                ask(best.record.stores)
            changed.notify()

        def ask(stores: Collection[str]) -> None:
            for store in sorted({*stores} - asked):
                asked.add(store)
                nursery.start_soon(greet, store)

        def is_complete() -> bool:
            preferred = [each for each in self.statuses.values() if not self._links.failures.is_backing_off(each.store)]
            has_all = all(store in tried or self._links.failures.is_backing_off(store) for store in asked)
            return has_all and (choose_start(preferred, self._founding) is not None or tried == asked)

        async with trio.open_nursery() as nursery:
            ask(self._known.stores)
            with trio.move_on_after(CONNECT_S_MAX):
                await changed.until(lambda: choose_start(self.statuses.values(), self._founding))
                with trio.move_on_after(GRACE_S):
                    await changed.until(is_complete)
            nursery.cancel_scope.cancel()
        found = self._require_start()
        self._missed = sorted({*found.record.members} - self._greeted.keys())
        self._joined = self.statuses[found.store].joined
        return found

    async def end_if_outdated(self) -> None:
        """End this attempt if a current copy returns. It may be waiting for a slow copy, or repairing an old one."""
        while self._missed:
            await trio.sleep(_RETURN_S)
            returned = [store for store in self._missed if await self._has_returned(store)]
            if returned and self._missed:
                self._links.close()
                return

    async def _has_returned(self, store: str) -> bool:
        """Tell whether a copy is current, and would take part in the next attempt."""
        if self._links.failures.is_backing_off(store):
            return False
        with trio.move_on_after(GRACE_S):
            if (found := await self._links.greet(store)) is not None:
                link, status = found
                link.fail("it has answered")
                return status.votes and status.joined >= self._joined and not status.problem
        return False

    def _require_start(self) -> Start:
        if (found := choose_start(self.statuses.values(), self._founding)) is None:
            raise NoQuorum("too few of its copies answer")
        return found

    async def promise(self, *, is_repairing: bool) -> Start:
        """Get promises for an epoch above all that were seen."""
        links, first = self._links, self._require_start()
        self.epoch = max(each.promised for each in self.statuses.values()) + (
            _RECOVERY_EPOCHS if first.is_forced else 1
        )
        wanted = [each for each in self.statuses.values() if each.store in (*first.record.stores, first.store)]
        preferred = [each for each in wanted if not links.failures.is_backing_off(each.store)]
        if (found := choose_start(preferred, self._founding)) is not None and found.is_forced == first.is_forced:
            joined = self.statuses[first.store].joined
            links.spare = [
                each.store for each in wanted if each not in preferred and each.votes and each.joined == joined
            ]
            wanted = preferred
        links.all = links.voting = [self._greeted[store] for store in sorted(each.store for each in wanted)]
        links.record, links.needed = first.record, {each.store for each in wanted if each not in preferred}
        for link in self._greeted.values():
            if link not in links.all:
                link.fail("it is not needed")
        self.statuses = {}

        async def ask(link: Link) -> None:
            try:
                self.statuses[link.store] = link.status = unpack(
                    await link.ask(PROMISE, offset=self.epoch, tag=is_repairing).get(), Status
                )
            except LinkFailed:
                return
            if nursery.cancel_scope.deadline == math.inf and choose_start(self.statuses.values(), self._founding):
                nursery.cancel_scope.relative_deadline = GRACE_S

        async with trio.open_nursery() as nursery:
            for link in links.all:
                nursery.start_soon(ask, link)
        for link in links.alive:
            links.failures.note_promise(link.store, is_late=link.store not in self.statuses)
        for link in [each for each in links.all if each.store not in self.statuses]:
            link.fail("it has not promised in time")
            links.drop(link)
        if (found := self._require_start()).is_forced and not first.is_forced:
            raise NoQuorum("too few of its copies have promised")
        return found

    async def join(self, start: Start, record: Record, repair: Repair) -> list[Link]:
        """Establish the epoch with that record, and return the current copies."""
        links, source = self._links, self.statuses[start.store]
        if is_full(self.statuses.values(), record):
            source = source_when_full(self.statuses.values(), source)
        by_rank = sorted(links.all, key=lambda link: link.store != source.store)
        ranks = {link: rank(link.status, source, self.statuses.values()) for link in by_rank}
        if record.checksums:
            for link in links.all:
                link.ask(KEEP_SUMS)
        current = await self._equalize(Participants(Purpose.ELECTION, ranks, record.members), record, repair)
        for answer in [link.ask(JOIN, body=pack(record)) for link in current]:
            await answer.get()
        links.voting, links.record = current, record
        links.spare, links.needed = [], set()
        self._missed = []
        for link in links.alive:
            if link not in current and (link.status.lacks_room or link.status.problem == FULL):
                with suppress(LinkFailed):
                    await repair.free_dead_files(link, record.layout.files)
        return current

    async def _equalize(self, party: Participants, record: Record, repair: Repair) -> list[Link]:
        """Repair copies until a majority is equal to the source, and return those. A repair may correct the source too."""
        wanted = [link for link in self._links.all if link.store in record.stores]
        slow = self._links.failures.slow
        for _ in range(2 * len(wanted)):
            work = {link: await differing_regions(party.source, link, record.layout.files) for link in wanted}
            equal = [link for link in wanted if not work[link]]
            for current in ([link for link in equal if link.store not in slow], equal):
                if has_quorum([link.store for link in current], record):
                    return current
            if len(equal) == len(wanted):
                break

            def cost(link: Link) -> tuple[bool, bool, bool, int]:
                is_older = party.ranks[link] is Rank.OLDER
                return link.store not in record.members, is_older, link.status.lacks_room, len(work[link])  # noqa: B023

            target = min((link for link in wanted if work[link]), key=cost)
            for link in (party.source, target):
                link.ask(PING, tag=FOR_AN_ELECTION)
            for key in work[target]:
                await repair.repair_region(replace(party, target=target), key)
        raise NoQuorum("too few of its copies have promised")
