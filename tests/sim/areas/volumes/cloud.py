"""Two pools in memory, with the optional verbs that moves and resizes need."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import DiskSpec, Progress
from scheduler.testing.hypervisor_memory import MemoryHypervisor, Step
from scheduler.testing.pool_memory import MemoryPool
from tests.sim.areas.stacks.cloud import Cloud


class Driver(MemoryHypervisor):
    """It is its own `BackupVerbs` and `ChangeVerbs`. Each of these verbs is atomic; the drivers' tests interrupt them."""

    backups = changes = property(lambda self: self)
    discard = MemoryHypervisor.delete_disk

    async def replace_disk(self, disk_id: str, scratch_id: str) -> None:
        await self._begin("replace_disk", disk_id)
        disks = self._pool.disks
        if scratch := self._pool.disk_of(scratch_id):
            if old := self._pool.disk_of(disk_id):
                del disks[old.uuid]
            disks[scratch.uuid] = replace(scratch, disk_id=disk_id)
            disks |= {
                key: replace(it, snapshot_of=disk_id) for key, it in disks.items() if it.snapshot_of == scratch_id
            }
        await self._answer("replace_disk", disk_id, self._need_disk(disk_id))

    async def resize(self, server_id: str, memory_bytes: int, vcpu_count: int) -> None:
        await self._begin("resize", server_id)
        vm = self._need(server_id)
        self._pool.vms[vm.uuid] = replace(vm, memory_bytes=memory_bytes, vcpu_count=vcpu_count)

    async def make_disk(self, server_id: str, spec: DiskSpec, progress: Progress) -> None:
        await self._begin("make_disk", spec.disk_id)
        if self._pool.disk_of(spec.disk_id) is None:
            disk = await self._make_disk(spec, server_id, "", [])
            self._pool.disks[disk.uuid] = replace(disk, unfinished=False)
        await self._answer("make_disk", spec.disk_id, None)

    async def remove_disk(self, server_id: str, disk_id: str) -> None:
        await self.detach_disk(server_id, disk_id)
        await self.delete_disk(disk_id)


class TwoPools(Cloud):
    pool_count = 2

    def connect(self, pool: MemoryPool, step: Step) -> Driver:
        return Driver(pool, step=step, peers=self.database.pools)
