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
from scheduler.libvirt.ring_disks.messages import FOR_AN_ELECTION, JOIN, KEEP_SUMS, PING, PROMISE, SET_WRITTEN, WRITTEN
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
    """Whether it goes on without a majority, because an operator has asked for a recovery."""


def choose_start(statuses: Collection[Status], founding: Record | None) -> Start | None:
    """Return the copy and the record that an epoch can start from, or None if these copies are too few. Pure.

    `founding` is the first record of a new set, or has the members that an operator has given a lost one.
    """
    source = choose_source(statuses)
    if source is not None and source.record is not None:
        return Start(source.store, source.record)
    stores = sorted(each.store for each in statuses)
    if founding is None or not has_quorum(stores, founding):
        return None
    survivor = newest(statuses)
    if survivor is not None and survivor.record is not None:
        record = survivor.record.with_stores(founding.members)
        # As a learner, the survivor may have got writes that its record does not show.
        record = replace(record, layout=record.layout.with_written(None), list_id=0)
        return Start(survivor.store, record, is_forced=True)
    is_new_set = founding.version == 0
    return Start(stores[0], founding) if is_new_set else None


def is_full(statuses: Collection[Status], record: Record) -> bool:
    """Tell whether some of these copies lack room, and those with room are no majority. Pure."""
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
    not_later = [each for each in statuses if each.votes and each.joined <= status.joined]
    best = choose_source(not_later)
    return best is not None and best.joined == status.joined


def rank(status: Status, source: Status, statuses: Collection[Status]) -> Rank:
    """Say how far a copy can stand in for an election's source. `statuses` are all that have promised. Pure."""
    if status.store == source.store:
        return Rank.BEST
    if status.joined < source.joined and _is_of_last_used_epoch(status, source, statuses):
        return Rank.FLUSHED
    if status.record is None or status.joined != source.joined:
        return Rank.OLDER
    if status.is_restored and not source.is_restored:
        return Rank.OLDER
    if source.votes:
        is_as_good = status.is_intact or not source.is_intact
    else:
        is_as_good = status.is_doubtful or not source.is_doubtful
    return Rank.BEST if is_as_good else Rank.FLUSHED


def source_when_full(statuses: Collection[Status], best: Status) -> Status:
    """Return the full copy that has applied the fewest writes, if it is as good as the best. Pure.

    It has every acknowledged write, and the others need no room to become like it.
    """
    full = [each for each in statuses if each.lacks_room and each.is_intact and each.record == best.record]
    equal = [each for each in full if rank(each, best, statuses) is Rank.BEST]
    return min(equal, key=lambda each: each.write_count, default=best)


async def _share_write_list(source: Link, current: list[Link], list_id: int) -> None:
    """Give the best list of writes to the copies that are about to join, which are equal to the source by now.

    Only a copy of the source's epoch has had every flushed request. The list of one that has lost power is coarser.
    """
    of_epoch = [link for link in (source, *current) if link.status.joined == source.status.joined]
    with_list = [link for link in of_epoch if link.status.list_id == list_id]
    best = [link for link in with_list if link.status.is_intact] or with_list
    lacking = [link for link in current if link not in best]
    if not lacking:
        return
    body = await best[0].ask(WRITTEN).readable() if best else None
    for link in lacking:
        link.ask(SET_WRITTEN, offset=list_id, body=body or b"")


class Election:
    """One attempt to establish an epoch. Call `gather`, `promise` and `join` in turn. They raise LinkFailed."""

    def __init__(self, links: Links, known: Record, founding: Record | None) -> None:
        self._links = links
        self._known = known
        self._founding = founding
        self._greeted: dict[str, Link] = {}
        self.statuses: dict[str, Status] = {}
        self.epoch = 0
        self._missed: list[str] = []
        """The members that did not answer in time. Empty once the epoch is established."""
        self._joined = 0
        """The highest epoch among those that did."""

    async def gather(self) -> Start:
        """Greet the members, and those that their records name. Return where the epoch would start.

        Once a majority has answered, the others get GRACE_S. Nothing is promised yet. Raises NoQuorum.
        """
        failures = self._links.failures
        tried: set[str] = set()
        asked: set[str] = set()
        changed = Signal()

        async def greet(store: str) -> None:
            """Keep greeting a store until it answers. Then greet the stores that the newest record names."""
            while (found := await self._links.greet(store)) is None:
                tried.add(store)
                changed.notify()
                await trio.sleep(_AGAIN_S)
            link, status = found
            self._greeted[store] = link
            self.statuses[store] = status
            tried.add(store)
            best = newest(self.statuses.values())
            if best is not None and best.record is not None:
                greet_new(best.record.stores)
            changed.notify()

        def greet_new(stores: Collection[str]) -> None:
            """Begin to greet those of these stores that have not been asked yet."""
            for store in sorted(set(stores) - asked):
                asked.add(store)
                nursery.start_soon(greet, store)

        def is_complete() -> bool:
            """Tell whether no store is worth waiting for. One that has failed of late counts only if it is needed."""
            preferred = [each for each in self.statuses.values() if not failures.is_backing_off(each.store)]
            has_tried_preferred = all(store in tried or failures.is_backing_off(store) for store in asked)
            if not has_tried_preferred:
                return False
            return choose_start(preferred, self._founding) is not None or tried == asked

        async with trio.open_nursery() as nursery:
            greet_new(self._known.stores)
            with trio.move_on_after(CONNECT_S_MAX):
                await changed.until(lambda: choose_start(self.statuses.values(), self._founding))
                with trio.move_on_after(GRACE_S):
                    await changed.until(is_complete)
            nursery.cancel_scope.cancel()
        start = self._require_start()
        self._missed = sorted(set(start.record.members) - self._greeted.keys())
        self._joined = self.statuses[start.store].joined
        return start

    async def end_if_outdated(self) -> None:
        """Close this election's links if a current copy returns that it has missed, so that the next attempt can use it.

        This one may be waiting for a slow copy, or repairing an old one.
        """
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
            found = await self._links.greet(store)
            if found is not None:
                link, status = found
                link.fail("it has answered")
                return status.votes and status.joined >= self._joined and not status.problem
        return False

    def _require_start(self) -> Start:
        """Return where the epoch starts, by the copies that have answered. Raises NoQuorum."""
        start = choose_start(self.statuses.values(), self._founding)
        if start is None:
            raise NoQuorum("too few of its copies answer")
        return start

    async def promise(self, *, is_repairing: bool) -> Start:
        """Get a majority's promises for an epoch above all that were seen, and return where it starts.

        Copies that are more than GRACE_S later than the majority are dropped. Raises NoQuorum.
        """
        links = self._links
        expected = self._require_start()
        highest = max(each.promised for each in self.statuses.values())
        step = _RECOVERY_EPOCHS if expected.is_forced else 1
        self.epoch = highest + step
        self._choose_links(expected)
        self.statuses = {}

        async def ask(link: Link) -> None:
            """Ask one copy for its promise. Once a majority has promised, the others get GRACE_S."""
            try:
                body = await link.ask(PROMISE, offset=self.epoch, tag=is_repairing).get()
            except LinkFailed:
                return
            link.status = unpack(body, Status)
            self.statuses[link.store] = link.status
            has_deadline = nursery.cancel_scope.deadline != math.inf
            if not has_deadline and choose_start(self.statuses.values(), self._founding):
                nursery.cancel_scope.relative_deadline = GRACE_S

        async with trio.open_nursery() as nursery:
            for link in links.all:
                nursery.start_soon(ask, link)
        for link in links.alive:
            links.failures.note_promise(link.store, is_late=link.store not in self.statuses)
        late = [link for link in links.all if link.store not in self.statuses]
        for link in late:
            link.fail("it has not promised in time")
            links.drop(link)
        start = self._require_start()
        if start.is_forced and not expected.is_forced:
            raise NoQuorum("too few of its copies have promised")
        return start

    def _choose_links(self, start: Start) -> None:
        """Decide which of the greeted copies are asked for a promise, and close the links to the others.

        Copies that have failed of late are left out if the rest is enough.
        """
        links = self._links
        stores = (*start.record.stores, start.store)
        wanted = [each for each in self.statuses.values() if each.store in stores]
        preferred = [each for each in wanted if not links.failures.is_backing_off(each.store)]
        preferred_start = choose_start(preferred, self._founding)
        if preferred_start is not None and preferred_start.is_forced == start.is_forced:
            joined = self.statuses[start.store].joined
            left_out = [each for each in wanted if each not in preferred]
            links.spare = [each.store for each in left_out if each.votes and each.joined == joined]
            wanted = preferred
        wanted_stores = sorted(each.store for each in wanted)
        links.all = [self._greeted[store] for store in wanted_stores]
        links.voting = links.all
        links.record = start.record
        links.needed = {each.store for each in wanted if each not in preferred}
        for link in self._greeted.values():
            if link not in links.all:
                link.fail("it is not needed")

    async def join(self, start: Start, record: Record, repair: Repair) -> list[Link]:
        """Make a majority equal to the source, and have it join the epoch with that record. Return those copies."""
        links = self._links
        statuses = self.statuses.values()
        source = self.statuses[start.store]
        if is_full(statuses, record):
            source = source_when_full(statuses, source)
        source_first = sorted(links.all, key=lambda link: link.store != source.store)
        ranks = {link: rank(link.status, source, statuses) for link in source_first}
        if record.checksums:
            for link in links.all:
                link.ask(KEEP_SUMS)
        current = await self._equalize(Participants(Purpose.ELECTION, ranks, record.members), record, repair)
        if record.list_id:
            await _share_write_list(source_first[0], current, record.list_id)

        answers = [link.ask(JOIN, body=pack(record)) for link in current]
        for answer in answers:
            await answer.get()
        links.voting = current
        links.record = record
        links.spare = []
        links.needed = set()
        self._missed = []

        for link in links.alive:
            lacks_room = link.status.lacks_room or link.status.problem == FULL
            if link not in current and lacks_room:
                with suppress(LinkFailed):
                    await repair.free_dead_files(link, record.layout.files)
        return current

    async def _equalize(self, party: Participants, record: Record, repair: Repair) -> list[Link]:
        """Repair copies until a majority is equal to the source, and return those. Raises NoQuorum.

        The cheapest repair comes first. It may correct the source too, so all are compared again after each.
        """
        wanted = [link for link in self._links.all if link.store in record.stores]
        slow = self._links.failures.slow
        regions: dict[Link, list[int]] = {}

        def cost(link: Link) -> tuple[bool, bool, bool, int]:
            """Return the sort key of a copy's repair. The cheapest repair of a member has the lowest."""
            is_older = party.ranks[link] is Rank.OLDER
            return link.store not in record.members, is_older, link.status.lacks_room, len(regions[link])

        for _ in range(2 * len(wanted)):
            for link in wanted:
                regions[link] = await differing_regions(party.source, link, record.layout.files)
            equal = [link for link in wanted if not regions[link]]
            equal_and_fast = [link for link in equal if link.store not in slow]
            for current in (equal_and_fast, equal):
                if has_quorum([link.store for link in current], record):
                    return current
            different = [link for link in wanted if regions[link]]
            if not different:
                break
            target = min(different, key=cost)
            for link in (party.source, target):
                link.ask(PING, tag=FOR_AN_ELECTION)
            for key in regions[target]:
                await repair.repair_region(replace(party, target=target), key)
        raise NoQuorum("too few of its copies have promised")
