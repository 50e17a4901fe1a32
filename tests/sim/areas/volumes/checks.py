"""What users have written, compared with the pools, the image library and the records."""

from __future__ import annotations

import itertools

from scheduler.drivers.hypervisor import DiskFacts
from scheduler.records.types import ImageRecord, ImageState, SnapshotRecord
from scheduler.testing.pool_memory import MemoryPool
from tests.scheduler.lifecycle.world import World as Database
from tests.sim.world import Violation

_MARK_BYTES = 8


class Checks:
    """`written` has the first bytes of each disk that must be kept, by its id."""

    def __init__(self, database: Database) -> None:
        self._database, self._numbers = database, itertools.count()
        self.written: dict[str, bytes] = {}
        self.removed_objects: set[str] = set()

    def _disks(self, disk_id: str) -> list[tuple[MemoryPool, DiskFacts]]:
        return [(pool, disk) for pool in self._database.pools.values() if (disk := pool.disk_of(disk_id))]

    def write(self, disk_id: str) -> None:
        ((pool, disk),) = self._disks(disk_id)
        pool.contents[disk.uuid] = self.written[disk_id] = b"%*d" % (_MARK_BYTES, next(self._numbers))

    def always(self) -> None:
        """Each kept disk exists under its id, and no disk of that id has other data."""
        for disk_id, mark in self.written.items():
            found = {pool.contents.get(disk.uuid, b"")[:_MARK_BYTES] for pool, disk in self._disks(disk_id)}
            if found != {mark}:
                raise Violation(f"disk {disk_id} holds {sorted(found)}, not {mark}")

    def at_rest(self) -> None:
        """Disks are where their records say. Ready images have their objects, and deleted ones have none."""
        self.always()
        volume, server, objects = (
            self._database.volume("data"),
            self._database.server("web"),
            self._database.shelf.objects,
        )
        for record in (volume, *self._database.records(SnapshotRecord)):
            places = [(pool.uuid, disk.sr) for pool, disk in self._disks(record.id)]
            if record.id in self.written and places != [(record.pool_id, volume.sr_id)]:
                raise Violation(f"{record.name} is on {places}, and recorded in {record.pool_id} on {volume.sr_id}")
        (claim,) = self._database.claims.of(server.id)
        if {each.disk_id for each in claim.disks} != {
            server.disk_id,
            *(k.of(server.disk_id) for k in server.flavor_disks),
        }:
            raise Violation(f"the server has {server.flavor_disks}, and claims {claim.disks}")
        for image in self._database.records(ImageRecord):
            if image.state is ImageState.READY and image.object_name not in objects:
                raise Violation(f"image {image.name} has lost its object")
        if left := self.removed_objects & objects.keys():
            raise Violation(f"deleted images have left {sorted(left)}")

    def leftovers(self) -> list[str]:
        """The ids of disks that no record names."""
        (claim,) = self._database.claims.of(self._database.server("web").id)
        known = {*self.written, *(each.id for each in self._database.records(SnapshotRecord))}
        known |= {each.disk_id for each in claim.disks}
        return sorted({disk.disk_id for pool in self._database.pools.values() for disk in pool.disks.values()} - known)
