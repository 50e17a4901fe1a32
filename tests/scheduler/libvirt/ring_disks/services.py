"""Disk services in the test's own process, on real sockets and files."""

from __future__ import annotations

import socket
import tempfile
import uuid
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import trio

from scheduler.drivers.nbd import ALLOCATION, NbdClient
from scheduler.drivers.replication import CopyState
from scheduler.libvirt.agent.files import write_record
from scheduler.libvirt.agent.storage.label import LABEL, Label
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.service import serve
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.wire import Access, Agent

MIB = 1 << 20
WAIT_S = 60


class Host:
    """Its uuid is its name, and its store's is `sr-NAME`."""

    def __init__(self, name, folder, sockets, access, nursery):
        self.name, self.sr, self.folder = name, f"sr-{name}", folder
        self.directory = folder / "disks"
        self.directory.mkdir(parents=True)
        write_record(self.directory / LABEL, Label(self.sr))
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.address = f"127.0.0.1:{probe.getsockname()[1]}"
        self._settings = DiskServiceSettings(name, folder, self.address, sockets / name)
        self._access, self._nursery = access, nursery
        self.call = Agent(name, f"unix:{folder / ring.FOLDER / ring.CONTROL_SOCKET}", access).call

    async def start(self):
        async def run(task_status):
            with self._scope:
                await serve(self._settings, self._access, task_status=task_status)
            self._ended.set()

        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.service = await self._nursery.start(run)

    async def stop(self):
        self._scope.cancel()
        await self._ended.wait()

    async def find(self, disk_id="disk"):
        return await self.call(ring.FindRingDisk(disk_id))

    async def change(self, disk_id="disk", **fields):
        seen = await self.find(disk_id)
        await self.call(ring.ChangeRingDisk(seen, replace(seen, **fields)))

    async def create(self, disk_id="disk", size_bytes=256 * MIB, stores=("sr-a", "sr-b", "sr-c")):
        """A finished disk that this host holds for the server `web`."""
        disk = Disk(disk_id, "owner", str(uuid.uuid4()), ring.RING_SR, disk_id, size_bytes, copies=stores)
        await self.call(ring.CreateRingDisk(disk))
        await self.change(disk_id, unfinished=False, holder=self.name, attached_to="web")

    async def snapshot(self, snapshot_id, disk_id="disk"):
        made = Disk(snapshot_id, "owner", str(uuid.uuid4()), ring.RING_SR, snapshot_id, 0, snapshot_of=disk_id)
        await self.call(ring.SnapshotRingDisk(await self.find(disk_id), made))

    @asynccontextmanager
    async def open(self, disk_id="disk", server_id="web"):
        export = await self.call(ring.ExportRingDisk(disk_id, server_id))
        async with aclosing(NbdClient(await trio.open_unix_socket(export.socket), disk_id)) as client:
            await client.handshake(export.name, None, (ALLOCATION,))
            yield client

    async def until(self, condition, disk_id="disk"):
        """Wait for a condition on the disk's `Replication`."""
        listed = await self.call(ring.ListRingDisks())
        with trio.fail_after(WAIT_S):
            while not any(each.disk_id == disk_id and condition(each.replication) for each in listed.disks):
                listed = await self.call(ring.ListRingDisks(listed.generation, WAIT_S))

    async def until_node(self, condition):
        node = self.service.node
        with trio.fail_after(WAIT_S):
            await node.changed.until(lambda: condition(node))

    def files(self):
        """The layers' files of all its copies."""
        return sorted(path for path in self.directory.glob(f"{ring.FOLDER}/*/*") if path.suffix in (".data", ".map"))


def all_current(replication):
    return [copy.state for copy in replication.copies] == [CopyState.CURRENT] * 3 and replication.incoming is None


@asynccontextmanager
async def services(folder: Path, names="abc", access=Access(b"key")):  # noqa: B008
    """One host in each zone; a fourth shares the third's."""
    with tempfile.TemporaryDirectory(dir="/tmp") as sockets:
        async with trio.open_nursery() as nursery:
            hosts = [Host(name, folder / name, Path(sockets), access, nursery) for name in names]
            stores = (ring.Store(h.sr, h.name, h.name, (1, min(at, 2)), h.address) for at, h in enumerate(hosts))
            config = ring.RingConfig(tuple(stores))
            for host in hosts:
                await host.start()
            for host in hosts:
                await host.call(ring.Configure(host.name, config, ((host.sr, str(host.directory)),)))
            for host in hosts:
                await host.service.node.refresh(silent_too=True)
            yield hosts
            for node in (host.service.node for host in hosts):  # with all hosts stopping, none could end in order
                for opened in list(node.opened.values()):
                    node.close(opened)
            nursery.cancel_scope.cancel()
