"""What clients can do with the devices that answer, partition by partition. Pure.

Problem: "four of six devices are up" says nothing about requests. Whether a write or a read succeeds depends on which
devices hold the partition, in each ring in force, and on how proxies count answers.

Idea: apply the proxies' own rules (quorum.py, majority.py, locking.py) to whole ring tables at once:

- A plain write needs as many devices as a majority of the partition's own. Any device of the newest ring may stand in for
  one that takes no writes. It also needs its container's and its account's settings, which a majority of their own devices
  must confirm. They may lie in any partition.
- A conditional write needs a majority of the partition's own devices, and so does the answer "there is no such object". A
  full device can still be locked and asked, a fenced one only asked.
- A read of what exists needs one device that surely has it: one of the oldest ring in force that is not being filled. Data
  that moves is copied from there, and leaves it when the move is over.
- A lost partition (ring/lost.py) takes no writes, and none of its answers is certain.

While data moves every majority is one in each ring. A handoff then replaces one failed device in each.

Invariant: with all devices up, filled and taking writes nothing is counted as failing.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from ring.lost import lost_partitions
from ring.ring import NO_DEVICE, Ring

Flags = NDArray[np.bool_]
Counts = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class DeviceState:
    """What is known of one device: mostly what it says itself (GetStatistics)."""

    up: bool = True
    """It answers."""
    readable: bool = False
    """It does not answer, but every proxy reads its files directly: its process is dead in a cluster of one machine."""
    fenced: str = ""
    """Why it takes no writes until an operator releases it."""
    full: str = ""
    """Why it takes no data for want of room."""
    filling: bool = False
    """It may lack what it once acknowledged."""
    total_bytes: int = 0
    free_bytes: int = 0
    """The free space of its file system."""
    disk: str = ""
    """An id common to devices that share a file system; empty if that is not known."""
    replacement: bool = False
    """It is being filled in the place of a device that held data."""
    first_filling: bool = False
    """It is new, and has lost nothing since it was made."""

    @property
    def takes_data(self) -> bool:
        """Whether it takes writes."""
        return self.up and not self.fenced and not self.full


DOWN = DeviceState(up=False)


@dataclass(frozen=True, slots=True)
class Service:
    """Counts of partitions by what their clients experience, and the copies of each."""

    copies: Counts
    """By partition: copies on devices that answer and surely have the data."""
    wanted: Counts
    """By partition: how many there should be."""
    silent: int
    """No device answers that should have the data: it can't be read."""
    unsure: int
    """Only devices that are being filled answer: part of the data may be missing."""
    unwritable: int
    """Too few devices take a write, or confirm the settings of the containers and accounts that lie there."""
    undecided: int
    """Too few of its own devices answer for conditional writes, or to say for certain that something is not there."""
    unproven: int
    """All its devices answer, and all are being filled: a new cluster's, which have not been compared yet."""
    fewest_taken: int
    """Copies that a new object gets where it gets fewest."""
    lost: int = 0
    """A majority of its devices are replacements. These partitions are `unwritable` and `undecided` too."""

    @property
    def failing(self) -> tuple[int, int, int, int]:
        """What fails, the worst first."""
        return self.silent, self.unsure, self.unwritable, self.undecided

    def worse_than(self, other: Service) -> bool:
        """Whether anything fails in more partitions."""
        return any(here > there for here, there in zip(self.failing, other.failing, strict=True))


class Tables:
    """The rings in force, newest first, as tables over the same partitions."""

    def __init__(self, rings: Sequence[Ring]) -> None:
        finest = max(ring.part_power for ring in rings)
        self._rings = rings
        self._id_count = max(len(ring.devices) for ring in rings)
        self._tables = [_table(ring, finest, self._id_count) for ring in rings]
        self._newest = {device.id for device in rings[0].devices if device is not None and device.kind == "disk"}
        self._first_seen = _first_seen(self._tables)
        self._moved_in = [_first_seen((self._tables[-1], table))[1] for table in self._tables]

    def service(self, devices: Mapping[int, DeviceState], without: Collection[int] = ()) -> Service:
        """What clients experience with devices in these states; one that is not named, or is in `without`, is down."""
        up, read, sure, new, locks, takes = (np.zeros(self._id_count + 1, dtype=np.bool_) for _ in range(6))
        for number, device in devices.items():
            if number < self._id_count and number not in without:
                up[number], read[number] = device.up, device.up or device.readable
                sure[number] = read[number] and not device.filling
                new[number] = device.up and device.first_filling
                locks[number], takes[number] = device.up and not device.fenced, device.takes_data
        present = np.ones_like(up)
        present[-1] = False
        in_newest = np.zeros_like(up)
        in_newest[list(self._newest)] = True
        # Handoffs that take writes: devices of the newest ring that are primaries in no ring.
        spare = int((takes & in_newest).sum()) - self._count_once(takes & in_newest)
        lost = lost_partitions(self._rings, [number for number, device in devices.items() if device.replacement])
        unwritable = undecided = lost = np.repeat(lost, self._tables[0].shape[1] // len(lost))
        fewest = len(self._tables[0])
        for table, moved_in in zip(self._tables, self._moved_in, strict=True):
            counting = sure[table] | (new[table] & moved_in)
            members, answering, taking = (_count(flags, table) for flags in (present, read, takes))
            need = members // 2 + 1
            stand_ins = np.minimum(spare, members - taking)
            fewest = min(fewest, int((taking + stand_ins).min()))
            certain = _informed(members, answering, counting.sum(axis=0))
            unwritable = unwritable | (taking + stand_ins < need) | ~certain
            held = _informed(members, _count(locks, table), (locks[table] & counting).sum(axis=0))
            undecided = undecided | ~certain | ~held | (taking < need)
        oldest = self._tables[-1]
        wanted, answering, known = (_count(flags, oldest) for flags in (present, read, sure))
        silent, unsure = answering == 0, (known == 0) & (answering > 0)
        # Where all are being filled and all answer (a new cluster) nobody is left who could know more.
        unproven = unsure & (answering == wanted) & ~lost
        copies = np.where(unproven, wanted, _count(up & sure, oldest))
        return Service(
            copies,
            wanted,
            int(silent.sum()),
            int((unsure & ~unproven).sum()),
            int(unwritable.sum()),
            int(undecided.sum()),
            int(unproven.sum()),
            fewest,
            int(lost.sum()),
        )

    def _count_once(self, flags: Flags) -> Counts:
        """Count, by partition, the devices under any ring that have the flag."""
        total = np.zeros(self._tables[0].shape[1], dtype=np.int64)
        for table, first_seen in zip(self._tables, self._first_seen, strict=True):
            total += (flags[table] & first_seen).sum(axis=0)
        return total


def _table(ring: Ring, part_power: int, id_count: int) -> NDArray[np.intp]:
    """The ring's table with partitions of that power; `id_count` stands for no device."""
    table = np.where(ring.table == NO_DEVICE, id_count, ring.table).astype(np.intp)
    return np.repeat(table, 1 << (part_power - ring.part_power), axis=1)


def _first_seen(tables: Sequence[NDArray[np.intp]]) -> list[Flags]:
    """Whether no newer table has the same device in that partition, for each entry."""
    found = [np.ones(tables[0].shape, dtype=np.bool_)]
    for index, table in enumerate(tables[1:], 1):
        new = np.ones(table.shape, dtype=np.bool_)
        for newer in tables[:index]:
            for row in newer:
                new &= table != row
        found.append(new)
    return found


def _count(flags: Flags, table: NDArray[np.intp]) -> Counts:
    """Count, by partition, the devices that have the flag."""
    count: Counts = flags[table].sum(axis=0, dtype=np.int64)
    return count


def _informed(members: Counts, answered: Counts, filled: Counts) -> Flags:
    """`proxy.store.replicas.majority.informed`, of all partitions at once."""
    need = members // 2 + 1
    enough: Flags = (answered >= need) & ((filled > members - need) | (answered == members))
    return enough
