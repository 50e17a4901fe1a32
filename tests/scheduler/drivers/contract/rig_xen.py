"""The XenAPI driver under the contract, at the simulator."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from scheduler.drivers.hypervisor import Hypervisor
from scheduler.xensim.model import storage
from tests.scheduler.drivers.contract.rig import Rig, Stranger
from tests.scheduler.xen.simulated import Simulation, driving, simulation


class XenRig(Rig):
    """Changes the simulator's rows and files."""

    def __init__(self, sim: Simulation, pool: Hypervisor) -> None:
        self._sim = sim
        self.pool = pool

    async def write(self, disk_id: str, content: bytes, offset: int = 0) -> None:
        uuid = (await self.disks())[disk_id].uuid
        [vdi] = [row for row in self._sim.disks() if row.uuid == uuid]
        with self._sim.pool().disks.open(storage.key_of(vdi), write=True) as disk:
            disk.write(offset, content)

    async def stranger(self, content: bytes) -> Stranger:
        vm = await self.halted("theirs", name="theirs", root=self.disk_spec("theirs", content), nics=())
        self._untag()
        return Stranger(vm.uuid, vm.disks[0].disk)

    async def foreign_disk(self, content: bytes) -> str:
        disk = await self.volume("theirs", content)
        self._untag()
        return disk.uuid

    def _untag(self) -> None:
        for kind in ("VM", "VBD", "VDI"):
            for row in self._sim.rows(kind):
                if "theirs" in row["other_config"].values():
                    self._sim.pool().database.set(row, other_config={})
        self._sim.settle()

    async def leave_unfinished(self, server_id: str) -> None:
        uuid = (await self.vm(server_id)).uuid
        [vm] = [row for row in self._sim.servers() if row.uuid == uuid]
        self._sim.pool().database.set(vm, other_config={**vm["other_config"], "ringstead-unfinished": "true"})
        self._sim.settle()

    async def kill_there(self) -> None:
        self._sim.site.kill(self._sim.pool(), self._sim.host(1))
        self._sim.settle()


@asynccontextmanager
async def xen_rig(folder: Path) -> AsyncIterator[Rig]:
    """A new simulated pool, with a network for NBD."""
    async with simulation(folder, tls=False) as sim:
        sim.pool().database.set(sim.rows("network")[0], purpose=("insecure_nbd",))
        async with driving(sim.xen_pool()) as pool:
            yield XenRig(sim, pool)
