"""Backups and restores on a whole cluster, through real workers that are killed and stalled."""

from __future__ import annotations

import os
import random
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import trio

from bench.systems.usage import tree_of
from ringstead.services.controller.service import cluster_mark
from ringstead.settings.cluster_key import cluster_keys, load_wire_key
from ringstead.settings.hosts_file import read_hosts
from scheduler.backups.stored_disks import DiskOrigin
from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.notes import MemoryNotes
from scheduler.libvirt.calls.backup_data import FindDamage
from scheduler.libvirt.controller.driver import LibvirtPool
from scheduler.libvirt.controller.hosts import Member
from scheduler.libvirt.wire import Access, Agent
from tests.support.cluster import GuestCluster
from tests.support.exports import exported
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_hosts]

MIB = 1 << 20
SIZE = 81 * MIB
"""The last block is short."""
CONTENT = random.Random(0).randbytes(70 * MIB) + bytes(10 * MIB + 4096) + b"end".ljust(MIB - 4096, b"!")


@pytest.fixture(scope="module")
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    """A cluster with the volumes `local` and `ring`, on that storage, and their backups of the same names."""
    folder = tmp_path_factory.mktemp("workers")
    (folder / "disk.raw").write_bytes(CONTENT)
    with GuestCluster(folder / "data") as cluster:
        operator = Operator(cluster)
        operator(f"image create disk {folder / 'disk.raw'} --format raw")
        until(lambda: "ring" in operator("volume storage list"), "the ring is set up")
        for storage in ("local", "ring"):
            operator.do(f"volume create {storage} --size {SIZE} --image disk --storage {storage}")
            operator.do(f"backup create --volume {storage} --name {storage}")
        yield operator


def content_of(operator: Operator, volume: str) -> bytes:
    """Read a volume from its host, by another path than backups take."""
    cluster = operator.cluster
    key_file = cluster.data / "cluster.key"
    members = [Member(name, address) for name, address in read_hosts(cluster.folder.list_file).items()]
    access = Access(load_wire_key(key_file))
    pool = LibvirtPool("hosts", cluster_mark(cluster_keys(key_file)), access, lambda: members, MemoryNotes())
    return trio.run(exported, pool, operator.json(f"volume show {volume}")["id"])


def workers(operator: Operator) -> list[int]:
    found = []
    for pid in tree_of(each.pid for each in operator.cluster.processes("compute")):
        with suppress(OSError):
            if b"services.backup_worker" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(pid)
    return found


def interrupt(operator: Operator, line: str, number: signal.Signals) -> int:
    """Run a command, signal the worker in the middle of its transfer, and wait for the task. Return the worker's pid."""

    def cpu_ticks(pid: int) -> int:
        return sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]))

    def busy() -> list[int]:
        return [pid for pid, ticks in before.items() if cpu_ticks(pid) > ticks + 8]

    def reason() -> str:
        return next(each["error"] for each in operator.json("task list") if each["id"] == task)

    before = {pid: cpu_ticks(pid) for pid in workers(operator)}
    task = operator.json(line)["task"]
    until(busy, "a worker is at work", poll_s=0.005)
    os.kill(pid := busy()[0], number)
    until(lambda: "backup worker of host" in reason(), "the task says why it is repeated")
    operator(f"task wait {task}")
    return pid


@contextmanager
def controller_bytes(operator: Operator, trace: Path) -> Iterator[list[int]]:
    """Give a list that afterwards has the size of each read and write of the controller, in files and sockets."""
    (controller,) = operator.cluster.processes("controller")
    calls = "trace=%network,read,write,readv,writev,pread64,pwrite64,preadv,preadv2,splice"
    sizes: list[int] = []
    command = ["strace", "-f", "-s0", "-e", calls, "-o", trace, "-p", str(controller.pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as tracer:
        try:
            assert b"attached" in tracer.stderr.readline()
            yield sizes
        finally:
            tracer.terminate()
    sizes += map(int, re.findall(r"(?m)= (\d+)$", trace.read_text()))


@pytest.mark.parametrize("storage", ["local", "ring"])
def test_the_data_does_not_pass_the_controller(operator: Operator, storage: str, tmp_path: Path) -> None:
    with controller_bytes(operator, tmp_path / "trace") as sizes:
        operator.do(
            f"backup create --volume {storage} --name {storage}-full --full",
            f"backup verify {storage}-full --restore",
            f"backup restore {storage}-full --new-volume {storage}-new",
            f"backup restore {storage}-full --into-volume {storage}-new",
        )
    assert 0 < sum(sizes) < SIZE // 4
    assert content_of(operator, f"{storage}-new") == CONTENT


@pytest.mark.parametrize("storage", ["local", "ring"])
def test_a_killed_worker_costs_one_more_attempt(operator: Operator, storage: str) -> None:
    operator.do(f"volume create {storage}-2 --size {SIZE} --image disk --storage {storage}")
    start_workers(operator)
    interrupt(operator, f"backup create --volume {storage}-2 --name {storage}-2", signal.SIGKILL)
    start_workers(operator)
    interrupt(operator, f"backup restore {storage}-2 --new-volume {storage}-3", signal.SIGKILL)
    assert content_of(operator, f"{storage}-3") == CONTENT


@full_size_only
@pytest.mark.parametrize("storage", ["local", "ring"])
def test_a_stalled_worker_is_ended_before_the_next_attempt(operator: Operator, storage: str) -> None:
    start_workers(operator)
    stalled = interrupt(operator, f"backup restore {storage} --new-volume {storage}-4", signal.SIGSTOP)
    assert stalled not in workers(operator)
    assert content_of(operator, f"{storage}-4") == CONTENT


def test_workers_end_with_their_agents(operator: Operator) -> None:
    start_workers(operator)
    before = workers(operator)
    for index in range(3):
        operator.cluster.kill("compute", index)
    until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in before), "the workers end")
    operator.cluster.wait_ready()
    operator.do("backup verify ring")


def start_workers(operator: Operator) -> None:
    """Ask each host about a backup that does not exist, which only its worker can tell."""
    access = Access(load_wire_key(operator.cluster.data / "cluster.key"))
    for name, address in read_hosts(operator.cluster.folder.list_file).items():
        with pytest.raises(Refused, match="is missing"):
            trio.run(Agent(name, address, access).call, FindDamage(DiskOrigin("none", "none", 0)))
    assert len(workers(operator)) == 3
