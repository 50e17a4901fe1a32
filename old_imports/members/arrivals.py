"""Members of 0.1.0's Arrivals, which called a VM's migration state its passport."""

from __future__ import annotations

from old_imports.members import extension
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.facts import text, vbds_of
from scheduler.xen.pool.tags import DISK, Record
from scheduler.xen.verbs.arrivals import Arrivals, DiskTags


@extension
class _Arrivals(Arrivals):
    async def give_passport(self, picture: PoolCache, ref: str, vm: Record) -> None:
        """Before a VM leaves this pool."""
        await self.write_migration_state(picture, ref, vm)

    async def take_passport(self, ref: str) -> None:
        """Once the move is complete, or has failed."""
        await self.remove_migration_state(ref)

    async def welcome(self, picture: PoolCache) -> bool:
        """Take over the VMs that have arrived; whether there were any."""
        return await self.complete(picture)

    async def put_back(self, picture: PoolCache, vm: str, written: DiskTags) -> None:
        """Write the tags on the disks of the VM with this reference."""
        record = picture.record("VM", vm)
        if record is None:
            return
        await self._put_back(picture, record, written)
        for _, vbd in list(vbds_of(picture, record)):  # that leaves out tags that name no disk of ours
            wanted = written.get(text(vbd, "userdevice"), {})
            if wanted and DISK not in wanted:
                await self._context.put_tags("VDI", text(vbd, "VDI"), wanted)
