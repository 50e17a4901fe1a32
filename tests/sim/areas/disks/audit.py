"""Checks on what the copies store. They find a broken rule at once, where a lost write would need several faults to meet."""

from __future__ import annotations

from collections import defaultdict
from itertools import combinations

from scheduler.libvirt.ring_disks.checked_files import file_name
from scheduler.libvirt.ring_disks.copy import Copy
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.layout import data_file
from scheduler.libvirt.ring_disks.messages import region_key
from scheduler.libvirt.ring_disks.quorum import has_quorum, newest
from scheduler.libvirt.ring_disks.record import Record, Status
from tests.sim.areas.disks.damage import Damage
from tests.sim.areas.disks.model import is_plain
from tests.sim.areas.disks.storage import ZEROS, CopyFolder
from tests.sim.world import Violation


class Audit:
    """Methods raise Violation."""

    def __init__(self) -> None:
        self._last: dict[object, Status] = {}
        """By the `life` of a copy's folder."""
        self._joined: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
        """By replica set and epoch: the stores."""
        self._promised: defaultdict[tuple[str, int], dict[str, Status]] = defaultdict(dict)
        """The same, each with its status at the promise."""
        self.newest: dict[str, Status | None] = {}
        """By replica set, of all that any copy has ever shown."""
        self.recovering: set[str] = set()
        """The replica sets that an operator lets go on without a majority."""

    def see(self, life: object, status: Status) -> None:
        """A copy has answered requests."""
        if self._last.get(life) is status:
            return
        last = self._last.get(life, status)
        self._last[life] = status
        self.newest[status.group] = newest(filter(None, (self.newest.get(status.group), status)))
        joined = self._joined[status.group, status.joined]
        if status.record is not None and status.joined and not joined and status.group not in self.recovering:
            _check_votes(self._promised[status.group, status.joined], status.record)
        joined.add(status.store)
        self._promised[status.group, status.promised].setdefault(status.store, status)
        if status.promised < last.promised and not last.problem:
            raise Violation(f"{status.store} has forgotten that it promised epoch {last.promised}")
        if last.record is None or status.record is None or last.joined != status.joined:
            return
        old, new = set(last.record.members), set(status.record.members)
        is_next = status.record.version == last.record.version + 1
        are_enough = has_quorum(joined, last.record) and has_quorum(joined, status.record)
        if is_next and old != new and (len(old ^ new) > 1 or not are_enough):
            raise Violation(f"the members go from {sorted(old)} to {sorted(new)}, while {sorted(joined)} are current")


def _check_votes(promised: dict[str, Status], record: Record) -> None:
    filled = [store for store, each in promised.items() if each.record is not None]
    voters = [store for store in filled if not promised[store].is_restored]
    if record.layout.entries and not has_quorum(voters, record) and not set(record.members) <= set(filled):
        raise Violation(f"an epoch begins with the votes of {voters}, among the members {record.members}")


def check_stamps(copies: list[tuple[Copy, CopyFolder]], best: Status | None, damage: Damage) -> None:
    """Where two copies of a set have equal stamps, they have equal data, unless it was damaged. Raises Violation.

    Files that the `best` record has dropped do not count: a repair may have been in one when its source deleted it.
    A lazy disk that a failed creation has left fills itself, and nobody scrubs it. So its damage is never forgotten.
    """
    is_leftover = bool(best and best.record and all(entry.disk.unfinished for entry in best.record.layout.entries))
    needed = [best.record.layout.files] if best and best.record else []
    for (first, ours), (second, theirs) in combinations(copies, 2):
        records = [each.status.record for each in (first, second) if each.status.record is not None]
        for file in (
            sorted(frozenset.intersection(*needed, *(each.layout.files for each in records))) if records else ()
        ):
            name = file_name(file)
            one, other = (each.files[name].cached if name in each.files else {} for each in (ours, theirs))
            for sector in sorted({sector for sector, _ in one.items() ^ other.items()}):
                if is_leftover and sector in damage.harm_in(ours) | damage.harm_in(theirs):
                    continue
                key = region_key(file, sector * SECTOR_BYTES // first._geometry.region_bytes)
                values = {one.get(sector, ZEROS), other.get(sector, ZEROS)}
                has_equal_stamps = first._stamps.values.get(key, 0) == second._stamps.values.get(key, 0)
                if has_equal_stamps and len(values) > 1 and damage.touched.isdisjoint(damage.reach(name, [sector])):
                    stores = f"{first.status.store} and {second.status.store}"
                    raise Violation(f"{stores} differ in sector {sector} of {name}, unnoticed")


def check_encrypted(status: Status, folder: CopyFolder) -> None:
    """No layer with a key has plain text in that copy. Raises Violation."""
    if status.record is None:
        return
    layout = status.record.layout
    for layer, _ in layout.layers:
        name = file_name(data_file(layer))
        if layout.key_number(layer) and name in folder.files:
            for sector, stored in folder.files[name].cached.items():
                if is_plain(stored, sector):
                    raise Violation(f"{status.store} has plain text in sector {sector} of {name}")
