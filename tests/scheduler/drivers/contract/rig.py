"""What the contract's tests need of a pool, and the steps that many of them take."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import trio

from scheduler.drivers.hypervisor import (
    DiskFacts,
    DiskSpec,
    HostFacts,
    Hypervisor,
    ImageFormat,
    NicSpec,
    PowerAction,
    ServerSpec,
    VmFacts,
)
from scheduler.drivers.replication import RING_SR
from tests.scheduler.xen.simulated import Image
from tests.support.exports import exported
from tests.support.waiting import TIMEOUT_S

MIB = 1 << 20
DISK_BYTES = 4 * MIB
MEMORY_BYTES = 128 * MIB
MAC = "02:00:00:00:00:01"


def padded(content: bytes, size_bytes: int = DISK_BYTES) -> bytes:
    """All bytes of a disk that begins with `content`."""
    return content.ljust(size_bytes, b"\0")


@dataclass(frozen=True)
class Stranger:
    """A halted VM that somebody else made on the first host, and its disk: their uuids."""

    vm: str
    disk: str


class Rig(ABC):
    """A driver at an empty pool. The hosts `here` and `there` each have an SR of their own, and share a third."""

    pool: Hypervisor

    async def survey(self) -> None:
        """Learn the uuids of hosts, SRs and the network."""
        inventory = await self.pool.inventory(fresh=True)
        self.here, self.there, *_ = (host.uuid for host in inventory.hosts)
        self.local = {host: sr.uuid for sr in inventory.srs if not sr.shared for host in sr.hosts}
        self.shared = next(sr.uuid for sr in inventory.srs if sr.shared)
        self.default = self.shared if self.shared == RING_SR else self.local[self.here]
        self.network = inventory.networks[0].uuid
        self.traits = inventory.traits

    @abstractmethod
    async def write(self, disk_id: str, content: bytes, offset: int = 0) -> None:
        """Write to a disk as its guest would."""

    @abstractmethod
    async def stranger(self, content: bytes) -> Stranger:
        """Make a VM behind the driver's back, with a disk of DISK_BYTES that begins with `content`."""

    @abstractmethod
    async def foreign_disk(self, content: bytes) -> str:
        """Make such a disk that is in no VM. Returns its uuid."""

    @abstractmethod
    async def leave_unfinished(self, server_id: str) -> None:
        """Make a halted server look as if its builder had died before the last step."""

    @abstractmethod
    async def kill_there(self) -> None:
        """Cut the power of the second host."""

    async def until(self, good: Callable[[], object]) -> None:
        """Wait for what the driver learns from events."""
        with trio.fail_after(TIMEOUT_S):
            while not good():
                await trio.sleep(0.02)

    def disk_spec(self, disk_id: str, content: bytes = b"", sr: str = "") -> DiskSpec:
        """A disk that begins with `content`, by default on the first host's own SR, or on the ring if there is one."""
        image = Image(padded(content, MIB)) if content else None
        return DiskSpec(disk_id, f"disk {disk_id}", DISK_BYTES, sr or self.default, image)

    def spec(self, server_id: str = "s1", *, sr: str = "", **changes: Any) -> ServerSpec:
        """A small server whose root disk, `ID-root`, begins with `root`."""
        given: dict[str, Any] = {
            "name": f"server {server_id}",
            "build": 1,
            "memory_bytes": MEMORY_BYTES,
            "vcpu_count": 1,
            "root": self.disk_spec(f"{server_id}-root", b"root", sr),
            "nics": (NicSpec(self.network, MAC),),
        }
        return ServerSpec(server_id, **(given | changes))

    async def halted(self, server_id: str = "s1", *, host: str = "", **changes: Any) -> VmFacts:
        """Build a server."""
        return await self.pool.create_server(self.spec(server_id, **changes), host or self.here)

    async def running(self, server_id: str = "s1", *, host: str = "", **changes: Any) -> VmFacts:
        """Build a server and start it."""
        await self.halted(server_id, host=host, **changes)
        return await self.pool.power(server_id, PowerAction.START, host or self.here)

    async def volume(self, disk_id: str = "v1", content: bytes = b"", sr: str = "") -> DiskFacts:
        """Make a volume."""
        return await self.pool.create_disk(self.disk_spec(disk_id, content, sr))

    async def vm(self, server_id: str = "s1") -> VmFacts:
        """The VM of a server that must exist."""
        found = await self.pool.find_server(server_id)
        assert found is not None, server_id
        return found

    async def attached(self, server_id: str = "s1") -> list[str]:
        """The ids of a server's disks, in its order."""
        return [disk.disk_id for disk in (await self.vm(server_id)).disks]

    async def host(self, uuid: str) -> HostFacts:
        """A host as it is now."""
        return next(host for host in (await self.pool.inventory(fresh=True)).hosts if host.uuid == uuid)

    async def vms(self) -> list[VmFacts]:
        """All VMs and their snapshots."""
        return list((await self.pool.inventory(fresh=True)).vms)

    async def all_disks(self) -> list[DiskFacts]:
        """All disks but the pool's own."""
        return [disk for disk in (await self.pool.inventory(fresh=True)).disks if not disk.internal]

    async def disks(self) -> dict[str, DiskFacts]:
        """The disks that have an id, by it. No id occurs twice."""
        named = [disk for disk in await self.all_disks() if disk.disk_id]
        assert len({disk.disk_id for disk in named}) == len(named), named
        return {disk.disk_id: disk for disk in named}

    async def is_empty(self) -> bool:
        """Whether the pool has no VM and no disk."""
        return (await self.vms(), await self.all_disks()) == ([], [])

    async def read(self, disk_id: str, image_format: ImageFormat = "raw") -> bytes:
        """A disk's export."""
        return await exported(self.pool, disk_id, image_format)

    async def holds(self, disk_id: str) -> bytes:
        """A disk's content without the zeros at its end."""
        return (await self.read(disk_id)).rstrip(b"\0")
