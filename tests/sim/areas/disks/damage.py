"""Damage to the files of copies, and what the disk service is forgiven for it.

Rot must never be read, and never be written to a file. There are two exceptions:
- Rot that struck before the disk had checksums.
- Rot in a region that was in use at a crash, if no second copy could tell. The disk must then report unverified blocks.

Both hold only for the sectors that the rot can affect. Those are kept by their numbers alone, because snapshots, merges and
replacements move them between files and disks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from scheduler.libvirt.ring_disks.checked_files import SUMS_SUFFIX, file_number
from scheduler.libvirt.ring_disks.checksums import SUM_BYTES
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry
from scheduler.libvirt.ring_disks.messages import region_key
from tests.sim.areas.disks.model import SECTORS_MAX
from tests.sim.areas.disks.storage import ROT, CopyFolder
from tests.sim.world import Violation, World

WAYS = ("rots", "vanishes", "is unreadable")
"""What can become of one sector."""
EVERY_SECTOR = range(SECTORS_MAX)


class Damage:
    """Does the damage of one run, and judges what comes of it."""

    def __init__(self, world: World, geometry: Geometry) -> None:
        self._world = world
        self._random = world.stream("damage")
        self._geometry = geometry
        self._block_sectors = geometry.grain_bytes // SECTOR_BYTES
        self.touched: set[int] = set()
        """The sectors of disks that any damage may affect."""
        self.unprotected: set[int] = set()
        """Those of them that had no checksum then."""
        self.has_hit_checksums = False
        self.deleted_unverified_count = 0
        """The unverified blocks of the disks that were deleted since the last `check`."""
        self._suspicions: list[str] = []

    def reach(self, name: str, sectors: Iterable[int]) -> set[int]:
        """Return the sectors of the disk that depend on these sectors of a copy's file."""
        size = self._block_sectors
        found = {sector - sector % size + index for sector in sectors for index in range(size)}
        return set(EVERY_SECTOR) if found and not name.endswith(".data") else found

    def harm_in(self, folder: CopyFolder) -> set[int]:
        """Return the sectors of the disk for which that copy is still damaged."""
        return {sector for name, file in folder.files.items() for sector in self.reach(name, file.damaged)}

    def strike(self, folder: CopyFolder, name: str, sector: int, way: str, *, is_protected: bool) -> None:
        """Damage one sector in one of the WAYS."""
        file = folder.files[name]
        self._world.note(f"     sector {sector} of {name} {way}")
        if way == "is unreadable":
            file.spoil(sector, file.cached.get(sector, bytes(SECTOR_BYTES)))
            file.bad.add(sector)
        else:
            file.spoil(sector, self._garbage() if way == "rots" else None)
        self._note(name, [sector], is_protected=is_protected or way == "is unreadable")

    def _garbage(self) -> bytes:
        """Return a rotten sector. No two are equal, so they never outvote a good one."""
        return self._random.randbytes(4) + ROT * (SECTOR_BYTES // len(ROT) - 1)

    def truncate(self, folder: CopyFolder, name: str, sector_count: int, *, is_protected: bool) -> None:
        """Cut a file down to so many sectors."""
        file = folder.files[name]
        self._world.note(f"     {name} is cut to {sector_count} sectors")
        gone = sorted(sector for sector in {*file.cached, *file.durable, *file.dirty} if sector >= sector_count)
        for sector in gone:
            file.spoil(sector, None)
        file.bad -= set(gone)
        file.size = file.durable_size = sector_count * SECTOR_BYTES
        self._note(name, gone, is_protected=is_protected)

    def _note(self, name: str, sectors: list[int], *, is_protected: bool) -> None:
        self._world.counts[f"damage: sectors of {name.lstrip('0123456789.').rstrip('.01')}"] += len(sectors)
        self.touched |= self.reach(name, sectors)
        self.has_hit_checksums |= name.endswith(SUMS_SUFFIX)
        if not is_protected:
            self.unprotected |= self.reach(name, sectors)

    def is_wrong(self, sector: int, problem: str) -> None:
        """Judge a wrong sector that was read or written. Raises Violation, unless an exception may hold."""
        if sector in self.unprotected:
            return
        if sector not in self.touched:
            raise Violation(problem)
        self._world.note(f"SUSPECT: {problem}")
        self._suspicions.append(f"at {self._world.now_s:.2f} s, {problem}")

    def check(self, unverified_count: int) -> None:
        """Judge the wrong sectors since the last call, by how many blocks have become unverified. Raises Violation."""
        unverified_count += self.deleted_unverified_count
        self.deleted_unverified_count = 0
        if self._suspicions and not unverified_count:
            raise Violation(self._suspicions[0])
        if self._suspicions:
            self._world.counts["damage: runs in which rot was read from unverified blocks"] += 1
        self._suspicions = []

    def remove_unscrubbed(self, folder: CopyFolder, stamped: Collection[int]) -> None:
        """Undo the damage in regions that were never written. Reads catch it, but a scrub skips such regions."""
        for name, file in folder.files.items():
            if (number := file_number(name)) is None:
                continue
            region_bytes = self._geometry.region_bytes
            if name.endswith(SUMS_SUFFIX):
                region_bytes = region_bytes // self._geometry.grain_bytes * SUM_BYTES
            for sector in sorted(file.damaged):
                starts = range(sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES, min(region_bytes, SECTOR_BYTES))
                unwritten = [start for start in starts if region_key(number, start // region_bytes) not in stamped]
                if len(unwritten) == len(starts):
                    file.spoil(sector, None)
                    file.bad.discard(sector)
                elif unwritten:
                    value = bytearray(file.cached.get(sector, bytes(SECTOR_BYTES)))
                    for start in unwritten:
                        value[start % SECTOR_BYTES : start % SECTOR_BYTES + region_bytes] = bytes(region_bytes)
                    file.spoil(sector, bytes(value))

    def forget(self) -> None:
        """Forgive nothing from now on. Call it once all damage has been overwritten."""
        self.touched = set()
        self.unprotected = set()
