"""One round of replication: compare everything, narrow down what differs, settle it.

Problem: know in milliseconds that a million objects agree; find one that does not with a few kilobytes; and when a device
comes back empty, fill it without keeping a list of what it lacks in memory.

Idea: the digests of all cells (partitions, mostly) of all devices are kept current (cell_digests.py). Each cell that differs
is a walk of its own: ask the devices concerned for the digests of the cell's parts, go on with those that differ, until a
part holds a few dozen entries; then list and settle it. A few cells are worked on at a time, in an order drawn anew each
round, so that one that cannot be settled holds up no other, and two nodes seldom work on the same.

What stays open (a device is away, a copy failed) is remembered by cell, with the time since when: that is the backlog.

A device that answered when the round began and does not any more leaves something open in each cell in which it was to be
asked: what the others agree about without it says nothing.

In a cell with a lost partition (ring/lost.py) the primaries get each other's data, but handoffs keep theirs: it would vanish
from the replacements when the former disks are mounted again.

Invariants: memory is bounded by cells, not by objects; a round ends; a device that stops answering ends its part of the
round and nothing else.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

import numpy as np
import trio
from numpy.typing import NDArray

from replicator.comparing.cell_digests import CellDigests
from replicator.comparing.differences import (
    CELL_BITS_MAX,
    NOTHING,
    Concerned,
    Difference,
    Digests,
    HashRange,
    Membership,
    differing_parts,
)
from replicator.comparing.listing import gather, list_entries
from replicator.copying.catalogs import CatalogSettler
from replicator.copying.objects import Manner, ObjectSettler, Outcome
from replicator.peers import Peers
from ring.lost import lost_partitions
from storage_node.wire.operations import (
    Catalog,
    FoundDigests,
    FoundStatistics,
    GetDigests,
    GetStatistics,
    ListedEntry,
    Space,
    Statistics,
)

LEAF_ENTRIES: Final = 64
"""A range that holds about so many entries is listed instead of narrowed further."""
FAN_OUT_BITS: Final = 8
RANGE_BITS_MAX: Final = 48
CELLS_AT_ONCE: Final = 12
"""Their copies share frames and syncs. Each may have GROUP_BYTES under way, up to IN_FLIGHT_BYTES_MAX for one device."""
SPACES: Final = (Space.OBJECT, Space.CONTAINER, Space.ACCOUNT)


class Cell(NamedTuple):
    """A cell of a space: what is compared first, and what the backlog counts."""

    space: int
    number: int


class Compared(NamedTuple):
    """What a round found in one cell."""

    cell: Cell
    outcome: Outcome
    complete: bool
    """Every primary of it has answered."""
    held: bool = False
    """It was left as it is, since what moves to another ring is held."""
    alike: bool = False
    """Looked at more closely the devices agreed in all of it, except for rows in flight: nothing was settled."""


class Round(NamedTuple):
    cells: int
    """Compared, over all spaces."""
    differing: int
    devices: int
    """That answered."""
    silent: tuple[int, ...]
    """That did not."""
    results: tuple[Compared, ...]
    """The results of the cells that differed."""
    elsewhere: frozenset[Cell] = frozenset()
    """Cells that differ and concern no device of this machine: other nodes settle them."""
    lost: frozenset[int] = frozenset()
    """Numbers of the cells, of any space, that have a lost partition: agreement proves nothing there."""


class Rounds:
    """Compares and settles. `shuffle` puts the cells of a round in the order in which they are worked on."""

    def __init__(
        self,
        peers: Peers,
        objects: ObjectSettler,
        catalogs: CatalogSettler,
        shuffle: Callable[[list[tuple[int, Difference]]], None],
    ) -> None:
        self._peers = peers
        self._objects = objects
        self._catalogs = catalogs
        self._shuffle = shuffle
        self._cells = CellDigests(peers)
        self._membership: Membership | None = None
        self._epochs: list[int] = []
        self.pending = 0
        """Cells of the round under way that differ and were not worked off yet."""
        self._results: list[Compared] = []
        self.open: set[Cell] | None = None
        """Cells known to differ, as the last round that began has found them; None before the first."""
        self.silent: frozenset[int] = frozenset()
        """Devices that did not answer when those were found: what differs about them is not known."""
        self._answering: frozenset[int] = frozenset()
        """Devices that did."""
        self._broken_off: set[Cell] = set()
        """Cells in which one of those was asked again and did not answer."""
        self._alike: set[Cell] = set()
        self.filled: frozenset[Cell] = frozenset()
        """Cells about which the rings in force disagree and in which a device held something when that round began."""
        self.full: frozenset[int] = frozenset()
        """Full devices, while a move lasts. Their moving cells may keep differing, so every node looks into those itself."""

    @property
    def done(self) -> int:
        """Cells that the latest round has worked off."""
        return len(self._results)

    @property
    def membership(self) -> Membership:
        """The membership of the rings in force."""
        epochs = [ring.epoch for ring in self._peers.rings]
        if self._membership is None or epochs != self._epochs:
            self._membership = Membership(self._peers.rings)
            self._epochs = epochs
        return self._membership

    async def run(
        self,
        manner_of: Callable[[Cell], Manner],
        hold: Callable[[], Awaitable[object]],
        is_held: Callable[[Cell], bool] = lambda _: False,
        compared: Callable[[], None] = lambda: None,
    ) -> Round:
        """One round. `manner_of` says how to go about a cell; `hold()` is awaited before each (a pause).

        Cells that are held when their turn comes are left as they are. `compared()` is called once differences are known.
        """
        membership = self.membership
        digests = await self._refresh(membership.bits)
        answering = set.intersection(*(set(found) for found in digests.values()))
        lost = self._lost_cells(membership.bits, answering)
        self.filled = frozenset(
            Cell(space, number)
            for space, found in digests.items()
            for number in np.flatnonzero(occupied(found.values(), membership.moves)).tolist()
        )
        differing: list[tuple[int, Difference]] = [
            (space, difference) for space, found in digests.items() for difference in membership.differences(found)
        ]
        work = [(space, difference) for space, difference in differing if self._is_ours(difference, membership)]
        elsewhere = frozenset(
            Cell(space, difference.range.prefix)
            for space, difference in differing
            if not self._is_ours(difference, membership)
        )
        self._shuffle(work)
        leaf_bits = await self._leaf_bits(membership.bits) if work else {}
        results = self._results = []
        queue = iter(work)
        self.pending = len(work)
        self.open = {Cell(space, difference.range.prefix) for space, difference in differing}
        self.silent = frozenset(set(self._peers.by_id) - answering)
        self._answering = frozenset(answering)
        self._broken_off.clear()
        self._alike.clear()

        compared()

        async def work_off() -> None:
            for space, difference in queue:
                await hold()
                cell = Cell(space, difference.range.prefix)
                if is_held(cell):
                    results.append(Compared(cell, Outcome(left=1), complete=False, held=True))
                    self.pending -= 1
                    continue
                concerned = difference.concerned._replace(others=()) if cell.number in lost else difference.concerned
                todo = Difference(difference.range, concerned)
                outcome = await self._settle_cell(space, todo, leaf_bits[space], manner_of(cell))
                complete = answering.issuperset(difference.concerned.primaries)
                results.append(Compared(cell, outcome, complete, alike=cell in self._alike))
                self.pending -= 1
                if outcome.left == outcome.excused and self.open is not None:
                    self.open.discard(cell)

        try:
            async with trio.open_nursery() as nursery:
                for _ in range(CELLS_AT_ONCE):
                    nursery.start_soon(work_off)
        finally:
            self.pending = 0
        silent = tuple(sorted(self.silent))
        return Round(len(SPACES) << membership.bits, len(work), len(answering), silent, tuple(results), elsewhere, lost)

    def _lost_cells(self, bits: int, answering: Collection[int]) -> frozenset[int]:
        """Return the cells of lost partitions. Call it right after the digests.

        A device that has gone since it gave them may have been a replacement.
        """
        replacements = [
            number
            for number, peer in self._peers.by_id.items()
            if peer.client.replacement or (number in answering and not peer.client.connected and not peer.client.filled)
        ]
        lost = lost_partitions(self._peers.rings, replacements)
        return frozenset((np.flatnonzero(lost) >> (self._peers.rings[-1].part_power - bits)).tolist())

    async def _refresh(self, bits: int) -> dict[Space, dict[int, Digests]]:
        """The digests of all spaces, asked for at once, so that a device wakes once."""
        digests: dict[Space, dict[int, Digests]] = {space: {} for space in SPACES}

        async def refresh(space: Space) -> None:
            digests[space] = await self._cells.refresh(space, bits)

        async with trio.open_nursery() as nursery:
            for space in SPACES:
                nursery.start_soon(refresh, space)
        return digests

    def _is_ours(self, difference: Difference, membership: Membership) -> bool:
        """Whether a device of this machine is concerned, or a full one in a cell that moves."""
        if self.full.intersection(difference.concerned.primaries) and membership.moves[difference.range.prefix]:
            return True
        by_id = self._peers.by_id
        return any(
            peer.reader is not None
            for device in difference.concerned.everyone
            if (peer := by_id.get(device)) is not None
        )

    async def _leaf_bits(self, cell_bits: int) -> dict[int, int]:
        """The length of prefixes at which a range is small enough to be listed, for each space."""
        answers = await gather(self._peers, tuple(self._peers.by_id), GetStatistics())
        statistics = [
            answer.statistics
            for answer in answers.values()
            if isinstance(answer, FoundStatistics) and answer.statistics is not None
        ]
        return leaf_bits(statistics, cell_bits)

    # ---------------------------------------------------------------------------------------------------------- one cell

    async def _settle_cell(self, space: int, difference: Difference, leaf_bits: int, manner: Manner) -> Outcome:
        outcome = Outcome()
        cell = Cell(space, difference.range.prefix)
        self._alike.add(cell)
        async for within, found in self._narrow(space, difference.range, difference.concerned, leaf_bits):
            self._alike.discard(cell)
            concerned = self._without_given_up(found)
            if space == Space.OBJECT:
                expected = self._answering.intersection(concerned.everyone)
                outcome += await self._objects.settle(within, concerned, manner, expected)
            else:
                outcome += await self._settle_catalogs(space, within, concerned, manner)
        if cell in self._broken_off:
            self._alike.discard(cell)
            return outcome + Outcome(left=1)
        if space != Space.OBJECT and outcome == Outcome():  # its catalogs differed only by writes in flight
            self._alike.add(cell)
        return outcome

    def _without_given_up(self, concerned: Concerned) -> Concerned:
        """Leave out the primaries that are silent and no longer in the newest ring.

        Such a device will never confirm anything. Waiting for it would keep the copies on its handoffs, and these would keep
        the old ring in force for ever.
        """
        if not self.silent:
            return concerned
        given_up = self.silent.difference(device.id for device in self._peers.ring.disks)
        return concerned._replace(primaries=tuple(device for device in concerned.primaries if device not in given_up))

    async def _narrow(
        self, space: int, within: HashRange, concerned: Concerned, leaf_bits: int
    ) -> AsyncIterator[tuple[HashRange, Concerned]]:
        """The small ranges in which the devices differ."""
        part_bits = max(ring.part_power for ring in self._peers.rings)
        cell = Cell(space, within.prefix)
        pending = [(within, concerned)]
        while pending:
            within, concerned = pending.pop()
            if within.bits >= max(leaf_bits, part_bits if self.membership.mixed else 0):
                yield within, concerned
                continue
            fan_out_bits = fan_out(within.bits, leaf_bits, part_bits)
            question = GetDigests(space, within.bits, within.prefix, fan_out_bits)
            answers = await gather(self._peers, concerned.everyone, question)
            digests = {
                device: answer.digests
                for device, answer in answers.items()
                if isinstance(answer, FoundDigests) and len(answer.digests) == 1 << fan_out_bits
            }
            if not self._answering.intersection(concerned.everyone) <= digests.keys():
                self._broken_off.add(cell)
            pending += self._parts(within, concerned, digests, fan_out_bits, part_bits)

    def _parts(
        self,
        within: HashRange,
        concerned: Concerned,
        digests: dict[int, tuple[bytes, ...]],
        fan_out_bits: int,
        part_bits: int,
    ) -> list[tuple[HashRange, Concerned]]:
        """The parts of a range that differ, each with the devices that it concerns."""
        reached_bits = within.bits + fan_out_bits
        if not self.membership.mixed or reached_bits > part_bits:
            parts = differing_parts(digests, concerned.primaries, fan_out_bits)
            return [(within.part(part, fan_out_bits), concerned) for part in parts]
        if reached_bits < part_bits:
            # Still parts of several partitions: whatever is not empty has to be looked at.
            return [
                (within.part(part, fan_out_bits), concerned)
                for part in range(1 << fan_out_bits)
                if any(parts[part] != NOTHING for parts in digests.values())
            ]
        found = []
        for number in range(1 << fan_out_bits):
            part = within.part(number, fan_out_bits)
            primaries = self._peers.members(part.start)
            here = {device: (parts[number],) for device, parts in digests.items()}
            if differing_parts(here, primaries, 0):
                others = tuple(device for device in concerned.everyone if device not in primaries)
                found.append((part, Concerned(primaries, others)))
        return found

    async def _settle_catalogs(self, space: int, within: HashRange, concerned: Concerned, manner: Manner) -> Outcome:
        outcome = Outcome()
        expected = self._answering.intersection(concerned.everyone)
        async for beside, answered in list_entries(self._peers, space, within, concerned.everyone):
            if not expected.issubset(answered):
                outcome += Outcome(left=1)
            for hash_, listed in beside.items():
                if catalogs_differ(listed, answered, concerned.primaries):
                    # A device whose record of it rotted has rows, and has lost the name that they belong to.
                    key = next((entry.key for entry in listed.values() if entry.key), b"")
                    nameless = {device for device, entry in listed.items() if not entry.key}
                    outcome += await self._catalogs.settle(space, hash_, key, concerned, manner, nameless, expected)
        return outcome


def occupied(digests: Iterable[Digests], among: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Whether a device holds something in each of those cells."""
    found = np.zeros_like(among)
    if among.any():
        for device in digests:
            found |= (device != 0).any(axis=1)
    return found & among


def catalogs_differ(listed: dict[int, ListedEntry], answered: Sequence[int], primaries: Sequence[int]) -> bool:
    """Whether devices that answered do not hold a catalog alike, or one holds it that should not."""
    states = {
        (entry.created_timestamp, entry.deleted_timestamp, entry.digest, tuple(sorted(entry.meta.items())))
        for item in listed.values()
        if isinstance(entry := item.entry, Catalog)
    }
    if len(states) > 1 or any(device not in primaries for device in listed):
        return True
    return any(device in answered and device not in listed for device in primaries)


def leaf_bits(statistics: Sequence[Statistics], cell_bits: int) -> dict[int, int]:
    """How long a prefix must be for its range to hold about LEAF_ENTRIES, on the fullest device, for each space."""
    counts = {
        Space.OBJECT: max((s.object_count + s.tombstone_count for s in statistics), default=0),
        Space.CONTAINER: max((s.container_count for s in statistics), default=0),
        Space.ACCOUNT: max((s.account_count for s in statistics), default=0),
    }
    return {
        space: min(RANGE_BITS_MAX, max(cell_bits, (max(0, count) // LEAF_ENTRIES).bit_length()))
        for space, count in counts.items()
    }


def fan_out(bits: int, leaf_bits: int, part_bits: int) -> int:
    """Return the number of parts, as a power of two, into which to divide a range.

    As far as devices keep digests at once, since those cost them nothing; beyond that a few bits at a time. Partitions are a
    stop on the way.
    """
    goal = part_bits if bits < part_bits else leaf_bits
    if bits < CELL_BITS_MAX:
        goal = min(goal, CELL_BITS_MAX)
    return max(1, min(FAN_OUT_BITS, goal - bits))
