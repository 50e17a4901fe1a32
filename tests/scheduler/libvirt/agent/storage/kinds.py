"""Each kind of storage, opened in the test's own process as several hosts would open it."""

from __future__ import annotations

import tempfile
import uuid
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import trio

from scheduler.drivers.nbd import NbdClient
from scheduler.drivers.replication import RING, RING_SR
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.agent.disks.added_storage import KINDS
from scheduler.libvirt.agent.disks.volumes import open_local_storage
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.ring import _open, _tell
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import Storage, opened
from scheduler.libvirt.agent.storage.network import NetworkStorage
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.calls.ring import RingConfig, Store
from scheduler.libvirt.calls.storage import ProbeStorage
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.model import Disk, local_sr
from scheduler.libvirt.ring_disks.service import serve
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.wire import Access, first_error
from tests.support.cluster import free_port

MIB = 1 << 20


@dataclass
class Site:
    """One storage."""

    folder: Path
    definition: Definition
    storages: list[Any] = field(default_factory=list)

    def host(self, name: str) -> Host:
        """As after a start of its agent. Its libvirt is not connected."""
        (self.folder / name).mkdir(exist_ok=True)
        return Host(AgentSettings(name, self.folder / name, "unix:none"), Access(b"key"))

    async def probe(self, *, is_first: bool = False, repair: bool = False) -> str:
        """The SR's uuid."""
        call = ProbeStorage(self.definition, is_first, repair)
        return await KINDS[self.definition.spec.kind].probe(self.host("a"), call)

    def open(self, host: str = "a") -> Any:
        """The storage on that host."""
        (secret := self.folder / "the,secret").write_text(self.definition.spec.secret)
        self.storages.append(KINDS[self.definition.spec.kind].open(self.host(host), self.definition, secret))
        return self.storages[-1]

    def record(self, disk_id: str, mib: int, **more: Any) -> Disk:
        """Of a new disk."""
        return Disk(disk_id, "owner", str(uuid.uuid4()), self.definition.sr, disk_id, mib * MIB, **more)

    async def make(self, storage: Storage, disk_id: str, *values: int) -> Disk:
        """A finished disk with one MiB of each value."""
        await storage.create(self.record(disk_id, len(values)))
        await write(storage, disk_id, *values)
        return await storage.change(disk_id, lambda disk: replace(disk, unfinished=False))


@asynccontextmanager
async def added(folder: Path, spec: StorageSpec) -> AsyncIterator[Site]:
    """As `volume storage add` prepares it."""
    site = Site(folder, Definition(str(uuid.uuid4()), spec))
    site.definition = replace(site.definition, sr=await site.probe(is_first=True))
    try:
        yield site
    finally:
        for storage in site.storages:
            if isinstance(storage, NetworkStorage):
                await storage.close()


class RingSite(Site):
    """The ring, with the disk services of the hosts `a`, `b` and `c` in this process."""

    def open(self, host: str = "a") -> Any:
        """The storage on that host."""
        return _open(self.host(host), RingConfig())


@asynccontextmanager
async def ring(folder: Path) -> AsyncIterator[Site]:
    """Each host has one store."""
    site = RingSite(folder, Definition("", StorageSpec(RING, StorageKind.SHARED), sr=RING_SR))
    hosts = [site.host(name) for name in "abc"]
    stores = tuple(
        Store(local_sr(host.uuid), host.uuid, host.name, (1, zone), f"127.0.0.1:{free_port()}")
        for zone, host in enumerate(hosts, 1)
    )
    with tempfile.TemporaryDirectory(dir="/tmp") as sockets, first_error():  # a socket's path must be short
        async with trio.open_nursery() as nursery:
            for host, store in zip(hosts, stores, strict=True):
                await open_local_storage(host)
                settings = DiskServiceSettings(host.name, host.settings.folder, store.address, Path(sockets, host.name))
                await nursery.start(serve, settings, host.access)
                await _tell(host, _open(host, RingConfig(stores)))
            yield site
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def connected(storage: Storage, disk_id: str, *, writable: bool = False) -> AsyncIterator[NbdClient]:
    """QEMU has the disk open."""
    async with (
        opened(storage, await storage.find(disk_id)) as image,
        qemu.served(image, writable=writable) as stream,
        aclosing(NbdClient(stream, disk_id)) as client,
    ):
        await client.handshake("", None)
        yield client


async def write(storage: Storage, disk_id: str, *values: int) -> None:
    """One MiB of each value, from the start. Zeros are left out."""
    if isinstance(storage, RingStorage) and not (await storage.find(disk_id)).unfinished:  # only a guest may write
        await storage.change(disk_id, lambda disk: replace(disk, unfinished=True))
        await write(storage, disk_id, *values)
        await storage.change(disk_id, lambda disk: replace(disk, unfinished=False))
    elif any(values):
        async with connected(storage, disk_id, writable=True) as client:
            for index, value in enumerate(values):
                if value:
                    await client.write(index * MIB, bytes([value]) * MIB)
            await client.flush()


async def content(storage: Storage, disk_id: str) -> list[int] | None:
    """The value in each MiB of the recorded size; None if there is no such disk."""
    if (disk := await storage.find(disk_id)) is None:
        return None
    async with connected(storage, disk_id) as client:
        pieces = [await client.read(offset, MIB) for offset in range(0, disk.size_bytes, MIB)]
    assert all(piece.count(piece[0]) == MIB for piece in pieces)
    return [piece[0] for piece in pieces]
