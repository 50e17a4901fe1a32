"""The in-memory driver under the contract."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from scheduler.drivers.hypervisor import AttachedDisk, DiskFacts, NetworkFacts, PowerState, VmFacts
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.testing.pool_memory import MemoryPool
from tests.scheduler.drivers.contract.rig import DISK_BYTES, MEMORY_BYTES, Rig, Stranger


class MemoryRig(Rig):
    """Changes the pool's dicts."""

    def __init__(self) -> None:
        self._state = state = MemoryPool("p")
        for host in ("h1", "h2"):
            state.add_host(host, 2 << 30, 4)
            state.add_sr(f"{host}-local", 10 << 30, frozenset({host}), shared=False)
        state.add_sr("shared", 10 << 30, frozenset(state.hosts), shared=True)
        state.networks["net"] = NetworkFacts("net", "net", "br0", frozenset(state.hosts))
        self.pool = MemoryHypervisor(state)

    async def write(self, disk_id: str, content: bytes, offset: int = 0) -> None:
        uuid = (await self.disks())[disk_id].uuid
        old = self._state.contents.get(uuid, b"").ljust(offset, b"\0")
        self._state.contents[uuid] = old[:offset] + content + old[offset + len(content) :]

    async def stranger(self, content: bytes) -> Stranger:
        state = self._state
        made = Stranger(state.new_uuid("vm"), await self.foreign_disk(content))
        disks = (AttachedDisk(made.disk, "xvda", False),)
        state.vms[made.vm] = VmFacts(made.vm, "theirs", PowerState.HALTED, "", MEMORY_BYTES, 1, disks=disks)
        return made

    async def foreign_disk(self, content: bytes) -> str:
        uuid = self._state.new_uuid("disk")
        self._state.disks[uuid] = DiskFacts(uuid, self.local[self.here], "theirs", DISK_BYTES)
        self._state.contents[uuid] = content
        return uuid

    async def leave_unfinished(self, server_id: str) -> None:
        vm = await self.vm(server_id)
        self._state.vms[vm.uuid] = replace(vm, unfinished=True)

    async def kill_there(self) -> None:
        self._state.kill_host(self.there)


@asynccontextmanager
async def memory_rig() -> AsyncIterator[Rig]:
    """A new pool."""
    yield MemoryRig()
