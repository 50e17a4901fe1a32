"""A one-machine cluster with three hosts, as the cases use and measure it."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from bench.backups.raw_disk import MIB, run
from bench.systems.base import READY_TIMEOUT_S, SystemFailed, await_lines, program, wait_s
from bench.systems.ringstead import Ringstead
from bench.systems.usage import exact_cpu_of
from ringstead.commands.access import Target, open_store
from ringstead.one_machine.hosts.folder import HostsFolder
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import ask, control_path
from ringstead.services.controller.backup_store import StoreBackups
from ringstead.settings.cluster_key import load_wire_key
from scheduler.drivers.nbd import NbdClient
from scheduler.libvirt.calls import ring
from scheduler.libvirt.wire import UNIX, Access, Agent
from storage_node.wire.sockets import unix_name

HALT: Final = b"\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa"
"""A boot sector that halts, so that its guest takes no processor time."""
THIN_RATIO: Final = 100.0
"""The disks are large and nearly empty."""
_TRACED_CALLS: Final = "%network,read,write,readv,writev,pread64,pwrite64,preadv,preadv2,splice"


@dataclass(frozen=True)
class Cost:
    """What some work took. `cpu_s` is of all the cluster's processes, and of the commands that ran meanwhile."""

    wall_s: float
    cpu_s: float


class Cloud:
    """Methods raise SystemFailed."""

    def __init__(self, system: Ringstead) -> None:
        self.system = system
        self.folder = system.folder
        self._hosts = HostsFolder(system.data)

    def __call__(self, line: str) -> str:
        """Run `ringstead LINE`, and return what it prints."""
        return run(sys.executable, "-m", "ringstead", *line.split(), "--data", self.system.data, RINGSTEAD_ISOLATED="1")

    def json(self, line: str) -> Any:
        return json.loads(self(f"{line} --json"))

    def prepare(self) -> None:
        """Allow thin disks, add the image and the flavor of servers that halt, and wait for the ring."""
        with DataDirectory(self.system.data).config_file("controller").open("a") as settings:
            settings.write(f"thin_ratio = {THIN_RATIO}\n")
        self._restart("controller", "SIGTERM")
        (self.folder / "halt.raw").write_bytes(HALT.ljust(MIB, b"\0"))
        self(f"image create halt {self.folder / 'halt.raw'} --format raw")
        self("flavor create bench --memory 256M --vcpus 1 --disk 16M")
        for _ in range(int(READY_TIMEOUT_S)):
            if "ring" in self("volume storage list"):
                return
            wait_s(1.0)
        raise SystemFailed("the cluster has no storage `ring`")

    def add_server(self, name: str, size_bytes: int) -> None:
        """Start a server that halts, with a root disk on the ring."""
        self(f"server create {name} --flavor bench --image halt --storage ring --disk {size_bytes} --wait")

    def _host_number(self, server: str) -> int:
        return int(self.json(f"server show {server}")["host"].removeprefix("host-"))

    @asynccontextmanager
    async def open_disk(self, server: str) -> AsyncIterator[NbdClient]:
        """Connect to a server's root disk as its QEMU does."""
        folder = self._hosts.host(self._host_number(server)) / "compute"
        server_id = self.json(f"server show {server}")["id"]
        access = Access(load_wire_key(DataDirectory(self.system.data).key_file))
        service = Agent(server, f"{UNIX}{folder / ring.FOLDER / ring.CONTROL_SOCKET}", access)
        disks = (await service.call(ring.ListRingDisks())).disks
        root = max((each for each in disks if each.attached_to == server_id), key=lambda each: each.size_bytes)
        export = await service.call(ring.ExportRingDisk(root.disk_id, server_id))
        with unix_name(str(folder / Path(export.socket).name)) as path:
            stream = await trio.open_unix_socket(path)
        async with aclosing(NbdClient(stream, f"the disk of {server}")) as client:
            await client.handshake(export.name, None)
            yield client

    def write(self, server: str, writes: Iterable[tuple[int, bytes]]) -> None:
        """Write data at offsets of a server's root disk, durably."""

        async def write_all() -> None:
            async with self.open_disk(server) as disk:
                for offset, data in writes:
                    await disk.write(offset, data)
                await disk.flush()

        trio.run(write_all)

    def kill_disk_service(self, server: str) -> None:
        """Send SIGKILL to the disk service of a server's host, and return once its successor is ready."""
        self._restart(f"ring-disks-{self._host_number(server)}", "SIGKILL")

    def _restart(self, service: str, signal: str) -> None:
        self._supervisor("hold", name=service, signal=signal)
        self._supervisor("release", name=service)

    def _supervisor(self, operation: str, **arguments: object) -> dict[str, Any]:
        return ask(control_path(self.system.data / "run", "supervisor"), operation, timeout_s=60.0, **arguments)

    def stored_bytes(self) -> int:
        """Return the size of all objects of backups, by the store's listing."""

        async def total() -> int:
            async with open_store(Target(self.system.data).settings()) as store:
                return sum((await StoreBackups(store).sizes("")).values())

        return trio.run(total)

    def cpu_s(self) -> dict[str, float]:
        """Return the processor time so far of each kind of service with its children, and of the rest of the cluster."""
        found: dict[str, float] = defaultdict(float)
        for service in self._supervisor("status")["services"]:
            found[service["kind"]] += exact_cpu_of(service["pid"]) if service["pid"] else 0.0
        found["supervisor"] = exact_cpu_of(self.system.pid) - sum(found.values())
        return found

    def timed(self, *command: str | Path, **environment: str) -> Cost:
        """Run a program, and then sync all file systems. Both count, and it begins with nothing left to sync."""
        os.sync()
        began_s, cpu_s = time.monotonic(), exact_cpu_of(os.getpid())
        run(*command, **environment)
        os.sync()
        return Cost(time.monotonic() - began_s, exact_cpu_of(os.getpid()) - cpu_s)

    def timed_task(self, line: str) -> Cost:
        """Time `ringstead LINE --wait`, like `timed`."""
        return self.timed(sys.executable, "-m", "ringstead", *line.split(), "--wait", "--data", self.system.data)

    @contextmanager
    def controller_traffic(self) -> Iterator[list[int]]:
        """Give a list that afterwards has the bytes of each read and write of the controller, in files and sockets."""
        pid = next(each["pid"] for each in self._supervisor("status")["services"] if each["kind"] == "controller")
        trace, sizes = self.folder / "controller.trace", list[int]()
        command = [program("strace"), "-f", "-s0", "-e", f"trace={_TRACED_CALLS}", "-o", str(trace), "-p", str(pid)]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
            try:
                assert tracer.stderr is not None
                if "attached" not in (line := tracer.stderr.readline()):
                    raise SystemFailed(line.strip())
                yield sizes
            finally:
                tracer.terminate()
        sizes += map(int, re.findall(r"(?m)= (\d+)$", trace.read_text()))


@contextmanager
def running_cloud(folder: Path) -> Iterator[Cloud]:
    """Start a new cluster in the folder, and stop it afterwards."""
    system = Ringstead(folder, "--hypervisor", "libvirt", "--xen", "--devices-per-zone", "1", "--workers", "2")
    with system:
        try:
            await_lines(system.folder / "up.log", "Ringstead is up", 1)
            cloud = Cloud(system)
            cloud.prepare()
            yield cloud
        finally:
            system.kill_all()  # its guests ignore the power button
