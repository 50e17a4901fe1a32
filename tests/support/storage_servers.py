"""Debian's tgt and Ceph for tests: on loopback, or in the switch of `TestHosts`, where the hosts reach them."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import pytest

from ringstead.one_machine.hosts.namespaces import child_of, kill_inside
from scheduler.drivers.storage import StorageKind, StorageSpec
from tests.support.cluster import free_port
from tests.support.hosts import SWITCH_ADDRESS, TestHosts
from tests.support.waiting import TIMEOUT_S, until

needs_tgt = pytest.mark.skipif(not shutil.which("tgtd") or os.geteuid() != 0, reason="needs tgt, and root")


class _Servers(ABC):
    """Processes and a folder, which end with the context."""

    def __init__(self, hosts: TestHosts | None = None) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="rs-", dir="/dev/shm"))  # syncing costs nothing there
        self._hosts = hosts
        self._processes: list[subprocess.Popen[bytes]] = []
        self._environment: dict[str, str] = {}
        self.address = f"{SWITCH_ADDRESS if hosts else '127.0.0.1'}:{free_port()}"

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.folder)

    @abstractmethod
    def start(self) -> None:
        """Returns once it serves."""

    def kill(self) -> None:
        """kill -9."""
        for process in self._processes:
            kill_inside(process) if self._hosts else process.kill()
            process.wait()
        self._processes = []

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Connections stay open and get no answer."""
        pids = [child_of(process.pid) if self._hosts else process.pid for process in self._processes]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    def _spawn(self, *arguments: str | Path) -> None:
        if self._hosts:
            self._processes.append(self._hosts.start_in_switch(*arguments, **self._environment))
            return
        with (self.folder / "log").open("ab") as log:
            self._processes.append(
                subprocess.Popen(arguments, stdout=log, stderr=log, env=os.environ | self._environment)
            )

    def run(self, *arguments: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
        """One of the server's tools."""
        done = subprocess.run(
            self._hosts.switch_command(*arguments) if self._hosts else arguments,
            capture_output=True,
            text=True,
            check=False,
            env=os.environ | self._environment,
            timeout=TIMEOUT_S,
        )
        assert not check or done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done


class Tgt(_Servers):
    """One target with CHAP."""

    TARGET = "iqn.2001-04.com.example:nas"
    USER, PASSWORD = "ringstead", "a password, 16+ long"

    def __init__(self, hosts: TestHosts | None = None) -> None:
        super().__init__(hosts)
        self._environment = {"TGT_IPC_SOCKET": str(self.folder / "ipc")}
        self._block_sizes: list[int] = []

    def start(self) -> None:
        """With the LUNs that it had."""
        self._spawn("tgtd", "--foreground", "--iscsi", f"portal={self.address}")
        until(lambda: self.run("tgtadm", "--mode=system", "--op=show", check=False).returncode == 0, "tgtd answers")
        self.admin("target", "new", f"--targetname={self.TARGET}")
        self.add_account(self.USER, self.PASSWORD)
        for number in range(1, len(self._block_sizes) + 1):
            self._offer(number)
        self.admin("target", "bind", "--initiator-address=ALL")

    def admin(self, mode: str, operation: str, *arguments: str) -> None:
        """Run tgtadm on the target."""
        self.run("tgtadm", "--lld=iscsi", f"--mode={mode}", f"--op={operation}", "--tid=1", *arguments)

    def add_account(self, user: str, password: str) -> None:
        """Let a CHAP user in."""
        self.run("tgtadm", "--lld=iscsi", "--mode=account", "--op=new", f"--user={user}", f"--password={password}")
        self.admin("account", "bind", f"--user={user}")

    def new_lun(self, size_bytes: int, name: str = "san", *, block_bytes: int = 512) -> StorageSpec:
        """An empty one."""
        self._block_sizes.append(block_bytes)
        number = len(self._block_sizes)
        with self.file(number).open("wb") as file:
            file.truncate(size_bytes)
        self._offer(number)
        login = {"user": self.USER, "secret": self.PASSWORD}
        return StorageSpec(name, StorageKind.ISCSI, addresses=(self.address,), target=self.TARGET, lun=number, **login)

    def file(self, lun: int) -> Path:
        """A LUN's bytes."""
        return self.folder / f"lun-{lun}"

    def _offer(self, lun: int) -> None:
        options = (f"--backing-store={self.file(lun)}", f"--blocksize={self._block_sizes[lun - 1]}")
        self.admin("logicalunit", "new", f"--lun={lun}", *options)


_CEPH_CONF = """
[global]
fsid = {fsid}
mon host = v2:{address}
public addr = {host}
ms bind msgr1 = false
keyring = {folder}/keyring
run dir = {folder}
crash dir = {folder}
admin socket =
log file = {folder}/$name.log
mon cluster log file = {folder}/cluster.log
mon data = {folder}/mon
mon data avail crit = 0
mon initial members = a
mgr data = {folder}/mgr
mgr initial modules =
mgr module path = {folder}/mgr
mgr tick period = 1
mgr stats period = 1
osd data = {folder}/osd
osd objectstore = memstore
memstore device bytes = 4294967296
osd pool default size = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
paxos propose interval = 0.05
"""


class Ceph(_Servers):
    """One monitor, one manager, and one OSD that keeps its objects in memory. cephx is on."""

    USER = "ringstead"

    def start(self) -> None:
        """A new cluster."""
        folder, keyring, host = self.folder, self.folder / "keyring", self.address.partition(":")[0]
        fsid, osd = uuid.uuid4(), uuid.uuid4()
        self._environment = {"CEPH_CONF": str(folder / "ceph.conf")}
        (folder / "ceph.conf").write_text(_CEPH_CONF.format(fsid=fsid, address=self.address, host=host, folder=folder))
        keyring.touch()
        for name in ("mon.", "client.admin", "mgr.a", "osd.0", f"client.{self.USER}"):
            rights = "profile rbd" if name.endswith(self.USER) else "allow *"
            caps = [word for service in ("mon", "osd", "mgr") for word in ("--cap", service, rights)]
            self.run("ceph-authtool", keyring, "--gen-key", "--name", name, *caps)
        for name in ("mon", "mgr", "osd"):
            (folder / name).mkdir()
        self.run("monmaptool", "--create", "--addv", "a", f"[v2:{self.address}]", "--fsid", str(fsid), folder / "map")
        self.run("ceph-mon", "--mkfs", "-i", "a", "--monmap", folder / "map", "--keyring", keyring)
        self._spawn("ceph-mon", "-f", "-i", "a")
        self.run("ceph", "osd", "create", str(osd))
        self.run("ceph-osd", "--mkfs", "-i", "0", "--osd-uuid", str(osd))
        self._spawn("ceph-osd", "-f", "-i", "0")
        self._spawn("ceph-mgr", "-f", "-i", "a")
        self.key = self.run("ceph-authtool", keyring, "--print-key", "--name", f"client.{self.USER}").stdout.strip()

    def new_pool(self, name: str = "ceph") -> StorageSpec:
        """An empty one, once the manager has counted its space."""
        pool = f"pool-{uuid.uuid4().hex[:8]}"
        self.run("ceph", "osd", "pool", "create", pool, "1")
        self.run("rbd", "pool", "init", pool)

        def has_space() -> bool:
            pools = json.loads(self.run("ceph", "df", "--format=json").stdout)["pools"]
            return any(each["name"] == pool and each["stats"]["max_avail"] for each in pools)

        until(has_space, "the manager has counted the pool", poll_s=1)
        login = {"user": self.USER, "secret": self.key}
        return StorageSpec(name, StorageKind.CEPH, addresses=(self.address,), ceph_pool=pool, **login)

    def contents(self, pool: str) -> list[str]:
        """Its images, and their snapshots as `IMAGE@NAME`."""
        found = json.loads(self.run("rbd", "ls", "--long", "--format=json", pool).stdout)
        return sorted(each["image"] + (f"@{each['snapshot']}" if "snapshot" in each else "") for each in found)
