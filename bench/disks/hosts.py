"""Three disk services as real processes, without agents or a controller. The tests use them too.

They run on loopback, as Ceph does beside them. Hosts that are `apart` have a network namespace each instead, so that the
kernel counts their bytes and their links can be cut. That needs root.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, aclosing, asynccontextmanager, closing, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import trio

from bench.systems.base import SystemFailed, free_port
from bench.systems.usage import tree_of
from ringstead.node.certificates import issue_all
from ringstead.one_machine.hosts.namespaces import Namespaces, last_words
from ringstead.processes.life import READY_LINE, READY_VARIABLE
from ringstead.settings.cluster_key import load_wire_key, make_cluster_key
from ringstead.settings.config import RING_DISKS, ComputeConfig
from ringstead.settings.config_file import render
from ringstead.settings.master_key_file import masters_by_id
from ringstead.settings.wire_tls import TlsFiles
from scheduler.drivers.nbd import ALLOCATION, NbdClient
from scheduler.drivers.replication import CopyState, Replication, RingSettings
from scheduler.libvirt.agent.files import write_record
from scheduler.libvirt.agent.storage.label import LABEL, Label
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.workers.calls import ListProcesses, ProcessWork
from scheduler.libvirt.wire import UNIX, Access, Agent

MIB: Final = 1 << 20
WAIT_S: Final = 120.0
SERVER: Final = "web"
"""The server that all disks are attached to."""
_CHECKOUT: Final = Path(__file__).parents[2]


def all_current(replication: Replication) -> bool:
    """Whether a disk has three current copies, and no other."""
    return [copy.state for copy in replication.copies] == [CopyState.CURRENT] * 3 and replication.incoming is None


class Host:
    """A host's store, and the calls that its agent would make. Its uuid is its name, and its store's is `sr-NAME`."""

    def __init__(self, name: str, folder: Path, access: Access) -> None:
        self.name, self.sr, self.folder = name, f"sr-{name}", folder
        self.directory = folder / "disks"
        self.directory.mkdir(parents=True, exist_ok=True)
        write_record(self.directory / LABEL, Label(self.sr))
        self.call = Agent(name, f"{UNIX}{folder / ring.FOLDER / ring.CONTROL_SOCKET}", access).call

    async def find(self, disk_id: str = "disk") -> Disk | None:
        """Its record, read now."""
        return await self.call(ring.FindRingDisk(disk_id))

    async def change(self, disk_id: str = "disk", **fields: Any) -> None:
        """Set fields of its record."""
        seen = await self.find(disk_id)
        await self.call(ring.ChangeRingDisk(seen, replace(seen, **fields)))

    async def create(
        self, disk_id: str = "disk", size_bytes: int = 256 * MIB, stores: tuple[str, ...] = ("sr-a", "sr-b", "sr-c")
    ) -> None:
        """A finished disk that this host holds for `SERVER`."""
        disk = Disk(disk_id, "owner", str(uuid.uuid4()), ring.RING_SR, disk_id, size_bytes, copies=stores)
        await self.call(ring.CreateRingDisk(disk))
        await self.change(disk_id, unfinished=False, holder=self.name, attached_to=SERVER)

    async def snapshot(self, snapshot_id: str, disk_id: str = "disk") -> None:
        """Take a snapshot with that id."""
        made = Disk(snapshot_id, "owner", str(uuid.uuid4()), ring.RING_SR, snapshot_id, 0, snapshot_of=disk_id)
        await self.call(ring.SnapshotRingDisk(await self.find(disk_id), made))

    @asynccontextmanager
    async def open(self, disk_id: str = "disk", server_id: str = SERVER) -> AsyncIterator[NbdClient]:
        """Connect as a guest's QEMU does, or without `server_id` as a tool."""
        export = await self.call(ring.ExportRingDisk(disk_id, server_id))
        async with aclosing(NbdClient(await trio.open_unix_socket(export.socket), disk_id)) as client:
            await client.handshake(export.name, None, (ALLOCATION,))
            yield client

    async def until(self, condition: Callable[[Replication], object], disk_id: str = "disk") -> None:
        """Wait for a condition on the disk's copies. Raises TooSlowError."""
        listed = await self.call(ring.ListRingDisks())
        with trio.fail_after(WAIT_S):
            while not any(each.disk_id == disk_id and condition(each.replication) for each in listed.disks):
                listed = await self.call(ring.ListRingDisks(listed.generation, WAIT_S))

    def files(self) -> list[Path]:
        """The layers' files of all its copies."""
        return sorted(path for path in self.directory.glob(f"{ring.FOLDER}/*/*") if path.suffix in (".data", ".map"))


class ProcessHost(Host):
    """It runs `ringstead serve ring-disks`, from the source in `checkout`."""

    def __init__(self, name: str, key_file: Path, address: str, namespaces: Namespaces | None) -> None:
        super().__init__(name, key_file.parent / name, Access(load_wire_key(key_file)))
        self.address, self.namespaces = address, namespaces
        self.key_file = key_file
        self.checkout = _CHECKOUT
        self.log = self.folder / "service.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._settings = self.folder / "compute.toml"
        self.set()

    def set(self, **settings: Any) -> None:
        """Write its settings for the next start: these fields of `ComputeConfig`, and the defaults."""
        places = {"cluster_key_file": self.key_file, "socket_dir": self.folder / "run", "data_dir": self.folder}
        config = ComputeConfig(host_name=self.name, ring_listen=self.address, **places, **settings)
        self._settings.write_text(render(config, defaults=False))

    async def workers(self) -> list[ProcessWork]:
        """Return the workers that have a disk now."""
        _, *workers = await self.call(ListProcesses())
        return workers

    @property
    def pid(self) -> int:
        """The pid of the running service."""
        assert self._process is not None
        return self._process.pid

    async def start(self) -> None:
        """Returns once it listens. Raises SystemFailed."""
        ready_read, ready_write = os.pipe()
        async with trio.lowlevel.FdStream(ready_read) as pipe:
            with os.fdopen(ready_write, "wb"):
                self._process = self._spawn(ready_write)
            if await pipe.receive_some() != READY_LINE:
                raise SystemFailed(f"the disk service of host {self.name} did not start: {last_words(self.log)}")

    def _spawn(self, ready: int) -> subprocess.Popen[bytes]:
        inside = ["nsenter", f"--target={self.namespaces.pid}", "--net"] if self.namespaces else []
        python = ["setpriv", "--pdeathsig=KILL", sys.executable]  # so that it ends with a run that is killed
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*inside, *python, "-m", "ringstead", "serve", RING_DISKS, "--config", self._settings],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.checkout,
                env={**os.environ, READY_VARIABLE: str(ready)},
                pass_fds=(ready,),
            )

    def kill(self) -> None:
        """kill -9, if it runs."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def freeze(self, *, is_frozen: bool = True) -> None:
        """Stop the process and its workers, or let them continue."""
        number = signal.SIGSTOP if is_frozen else signal.SIGCONT
        os.kill(self.pid, number)  # first, so that it starts no further worker
        for pid in tree_of([self.pid]):
            with suppress(ProcessLookupError):
                os.kill(pid, number)


class Hosts:
    """The hosts `a`, `b` and `c`, each in its own zone."""

    def __init__(self, hosts: list[ProcessHost], switch: Namespaces | None) -> None:
        self.all, self._switch = hosts, switch

    async def start(self, *, checksums: bool = True, encrypts: bool = False) -> None:
        """Start them, and configure the ring with its default settings. With `encrypts`, every disk gets a key."""
        async with trio.open_nursery() as nursery:
            for host in self.all:
                nursery.start_soon(host.start)
        stores = (ring.Store(h.sr, h.name, h.name, (1, zone), h.address) for zone, h in enumerate(self.all))
        config = ring.RingConfig(tuple(stores), RingSettings().repair_bytes_per_s, checksums=checksums)
        if encrypts:
            (master_id,) = masters_by_id(self.all[0].key_file)
            config = replace(config, master_id=master_id, encrypts=True)
        for host in self.all:
            await host.call(ring.Configure(host.name, config, ((host.sr, str(host.directory)),)))
        await trio.sleep(1.5)  # a host asks again after a second if another was not configured yet

    def cut(self, host: Host, *, is_cut: bool = True) -> None:
        """Drop all packets from and to a host, or stop that. Neither end is told."""
        assert self._switch is not None
        self._switch.ip(f"link set to-{host.name} {'nomaster' if is_cut else 'master switch'}")

    def sent_bytes(self) -> int:
        """What all hosts have sent so far, with the packets' headers."""
        assert self._switch is not None
        lines = Path(f"/proc/{self._switch.pid}/net/dev").read_text().splitlines()
        return sum(int(line.partition(":")[2].split()[0]) for line in lines if line.lstrip().startswith("to-"))


@contextmanager
def three_hosts(folder: Path, *, tls: bool, apart: bool = False) -> Iterator[Hosts]:
    """They are not started yet. `folder` needs a short path, for sockets. Raises ServiceFailed."""
    folder.mkdir(exist_ok=True)
    make_cluster_key(key_file := folder / "cluster.key")
    addresses = {name: f"192.0.2.{number}" if apart else "127.0.0.1" for number, name in enumerate("abc", 1)}
    if tls:
        issue_all(TlsFiles(key_file), addresses["a"], (), datetime.now(UTC), addresses.values())
    with ExitStack() as stack:

        def new_namespaces() -> Namespaces | None:
            return stack.enter_context(closing(Namespaces(folder / "namespaces.log"))) if apart else None

        if (switch := new_namespaces()) is not None:
            switch.ip("link add switch up type bridge")
        hosts = []
        for name, address in addresses.items():
            if (own := new_namespaces()) is not None and switch is not None:
                switch.ip(f"link add to-{name} master switch up type veth peer name eth0 netns {own.pid}")
                own.ip(f"addr add {address}/24 dev eth0", "link set eth0 up")
            hosts.append(ProcessHost(name, key_file, f"{address}:{free_port()}", own))
            stack.callback(hosts[-1].kill)
        yield Hosts(hosts, switch)
