"""The systems that are compared. Each offers its disks on an NBD socket."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import trio

from bench.disks.hosts import SERVER, Hosts, three_hosts
from bench.systems.base import POLL_S, SystemFailed, program, wait_s
from bench.systems.ceph import Rados
from bench.systems.usage import exact_cpu_of
from scheduler.libvirt.calls import ring

_SECURE: Final = "".join(f"ms {kind} mode = secure\n" for kind in ("cluster", "service", "client"))


class DiskStore(Protocol):
    """Methods block."""

    def create(self, name: str, size_bytes: int) -> None:
        """A thin disk."""

    def uri(self, name: str) -> str:
        """Where fio finds it."""

    def snapshot(self, name: str) -> None:
        """Take one more snapshot of it."""

    def delete(self, name: str) -> None:
        """Remove a disk that has no snapshots."""

    def drop_caches(self) -> None:
        """After this, reads come from the device."""

    def cpu_s(self) -> list[float]:
        """Return each host's CPU time so far, the writer's first. Empty for a system that is not the ring."""

    def lacks_workers(self) -> bool:
        """Tell whether a disk's load would start further processes."""


class Ring:
    """Host `a` holds the disks."""

    def __init__(self, hosts: Hosts, *, is_this_version: bool = True) -> None:
        self.hosts, self._holder = hosts, hosts.all[0]
        self._is_this_version = is_this_version

    def create(self, name: str, size_bytes: int) -> None:
        """See `DiskStore`."""
        trio.run(self._holder.create, name, size_bytes)

    def uri(self, name: str) -> str:
        """See `DiskStore`."""
        export = trio.run(self._holder.call, ring.ExportRingDisk(name, SERVER))
        return f"nbd+unix:///{export.name}?socket={export.socket}"

    def snapshot(self, name: str) -> None:
        """See `DiskStore`."""
        trio.run(self._holder.snapshot, os.urandom(8).hex(), name)

    def delete(self, name: str) -> None:
        """Also wait for the hosts to free the space, which would slow the next run."""
        group = next(each for each in trio.run(self._holder.call, ring.ListRingDisks()).disks if each.disk_id == name)
        trio.run(self._holder.call, ring.DeleteRingDisk(name))
        while any(group.replication.group in str(path) for host in self.hosts.all for path in host.files()):
            wait_s(POLL_S)

    def drop_caches(self) -> None:
        """See `DiskStore`."""
        for path in (path for host in self.hosts.all for path in host.files()):
            with path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def cpu_s(self) -> list[float]:
        """See `DiskStore`. A service's worker processes count too."""
        return [exact_cpu_of(host.pid) for host in self.hosts.all]

    def lacks_workers(self) -> bool:
        """See `DiskStore`. Another version is not asked, because it may have none."""
        return self._is_this_version and not all(trio.run(host.workers) for host in self.hosts.all)


class _ThroughQemu:
    """Each disk has a qemu-storage-daemon, which runs the block driver that a guest's QEMU would."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}

    def uri(self, name: str) -> str:
        return f"nbd+unix:///disk?socket={self._folder / name}.nbd"

    def cpu_s(self) -> list[float]:
        return []

    def lacks_workers(self) -> bool:
        return False

    def close(self) -> None:
        for name in list(self._daemons):
            self._stop(name)

    def _export(self, name: str, node: dict[str, object]) -> None:
        ready = self._folder / f"{name}.pid"
        command = [program("qemu-storage-daemon"), f"--blockdev={json.dumps({'node-name': 'top', **node})}"]
        command += [f"--nbd-server=addr.type=unix,addr.path={self._folder / name}.nbd", f"--pidfile={ready}"]
        command += ["--export=nbd,id=export,node-name=top,name=disk,writable=on"]
        ready.unlink(missing_ok=True)
        daemon = self._daemons[name] = subprocess.Popen(command)
        while not ready.exists():
            if daemon.poll() is not None:
                raise SystemFailed(f"qemu-storage-daemon cannot open {node}")
            wait_s(POLL_S)

    def _stop(self, name: str) -> None:
        with self._daemons.pop(name) as daemon:
            daemon.terminate()


class Local(_ThroughQemu):
    """One qcow2 file with direct I/O."""

    def create(self, name: str, size_bytes: int) -> None:
        """See `DiskStore`."""
        self._add_layer(name, str(size_bytes))

    def snapshot(self, name: str) -> None:
        """See `DiskStore`."""
        self._stop(name)
        frozen = (self._folder / name).rename(self._folder / os.urandom(8).hex())
        self._add_layer(name, "-F", "qcow2", "-b", str(frozen))

    def delete(self, name: str) -> None:
        """See `DiskStore`."""
        self._stop(name)
        (self._folder / name).unlink()

    def drop_caches(self) -> None:
        """It has none."""

    def _add_layer(self, name: str, *arguments: str) -> None:
        path = str(self._folder / name)
        subprocess.run([program("qemu-img"), "create", "-q", "-f", "qcow2", path, *arguments], check=True)
        file = {"driver": "file", "filename": path, "aio": "native", "cache": {"direct": True}}
        self._export(name, {"driver": "qcow2", "file": file})


class Rbd(_ThroughQemu):
    """Images with Ceph's default features, and no cache in the client."""

    def __init__(self, cluster: Rados) -> None:
        super().__init__(cluster.folder)
        self._cluster = cluster
        cluster.run("ceph", "osd", "pool", "create", "rbd", "32")
        cluster.run("rbd", "pool", "init", "rbd")

    def create(self, name: str, size_bytes: int) -> None:
        """See `DiskStore`."""
        self._cluster.run("rbd", "create", name, f"--size={size_bytes}B")
        image = {"pool": "rbd", "image": name, "conf": str(self._cluster.conf)}
        self._export(name, {"driver": "rbd", "cache": {"direct": True}, **image})

    def snapshot(self, name: str) -> None:
        """See `DiskStore`."""
        self._cluster.run("rbd", "snap", "create", f"{name}@{os.urandom(8).hex()}")

    def delete(self, name: str) -> None:
        """See `DiskStore`."""
        self._stop(name)
        self._cluster.run("rbd", "rm", name)

    def drop_caches(self) -> None:
        """BlueStore has its own."""
        self._cluster.run("ceph", "tell", "osd.*", "cache", "drop")


@contextmanager
def ring_store(
    folder: Path, *, tls: bool, encrypts: bool = False, apart: bool = False, checkout: Path | None = None
) -> Iterator[Ring]:
    """Run three disk services, of this version or of the one in `checkout`."""
    with three_hosts(folder, tls=tls, apart=apart) as hosts:
        for host in hosts.all:
            host.checkout = checkout or host.checkout
        trio.run(partial(hosts.start, encrypts=encrypts))
        yield Ring(hosts, is_this_version=checkout is None)


@contextmanager
def _ceph_store(folder: Path, settings: str = "") -> Iterator[Rbd]:
    folder.mkdir()
    with ExitStack() as stack:
        store = Rbd(stack.enter_context(Rados(folder, settings)))
        stack.callback(store.close)
        yield store


@contextmanager
def _local_store(folder: Path) -> Iterator[Local]:
    folder.mkdir()
    store = Local(folder)
    try:
        yield store
    finally:
        store.close()


STORES: Final = {
    "ring": partial(ring_store, tls=False),
    "ceph": _ceph_store,
    "ring-tls": partial(ring_store, tls=True, encrypts=True),
    "ceph-secure": partial(_ceph_store, settings=_SECURE),
    "local": _local_store,
}
"""Each starts a system in a new folder, and stops it afterwards."""
