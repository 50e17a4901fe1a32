"""Disk services in the test's own process, on real sockets and files."""

from __future__ import annotations

import socket
import tempfile
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import trio

from bench.disks.hosts import WAIT_S, Host
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.service import serve
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings
from scheduler.libvirt.wire import Access

MASTER_ID = "first"


class LocalHost(Host):
    """Its service is a task."""

    def __init__(self, name, folder, sockets, access, nursery):
        super().__init__(name, folder, access)
        self.reservation = socket.socket()  # bound but not listening, so that nobody else is given the port
        self.reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.reservation.bind(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.reservation.getsockname()[1]}"
        (boot_file := folder / "boot").write_text("first")
        self.master_keys = {MASTER_ID: bytes(range(32))}
        self.settings = DiskServiceSettings(
            name, folder, self.address, sockets / name, boot_file, folder / "nodes.json", self.master_keys.copy
        )
        self._access, self._nursery = access, nursery

    async def start(self):
        async def run(task_status):
            with self._scope:
                await serve(self.settings, self._access, task_status=task_status)
            self._ended.set()

        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.service = await self._nursery.start(run)

    async def configure(self, **changes):
        self.config = replace(self.config, **changes)
        await self.call(ring.Configure(self.name, self.config, ((self.sr, str(self.directory)),)))

    async def stop(self):
        self._scope.cancel()
        await self._ended.wait()

    async def until_node(self, condition):
        node = self.service.node
        with trio.fail_after(WAIT_S):
            await node.changed.until(lambda: condition(node))


@asynccontextmanager
async def services(folder: Path, names="abc", access=Access(b"key"), checksums=True, encrypts=False):  # noqa: B008
    """One host in each zone; a fourth shares the third's."""
    with tempfile.TemporaryDirectory(dir="/tmp") as sockets, ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            hosts = [LocalHost(name, folder / name, Path(sockets), access, nursery) for name in names]
            for host in hosts:
                stack.enter_context(host.reservation)
            stores = (ring.Store(h.sr, h.name, h.name, (1, min(at, 2)), h.address) for at, h in enumerate(hosts))
            master_id = MASTER_ID if checksums else ""
            config = ring.RingConfig(tuple(stores), checksums=checksums, master_id=master_id, encrypts=encrypts)
            for host in hosts:
                await host.start()
            for host in hosts:
                host.config = config
                await host.configure()
            for host in hosts:
                await host.service.node.refresh(silent_too=True)
            yield hosts
            for node in (host.service.node for host in hosts):  # with all hosts stopping, none could end in order
                for opened in list(node.opened.values()):
                    node.close(opened)
            nursery.cancel_scope.cancel()
