"""When a backup worker starts and ends, and what its callers hear when it fails."""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import trio
import trio.testing

from ringstead.one_machine.layout import DataDirectory, common_settings, open_directory
from ringstead.services.backup_worker.store import writer_number
from ringstead.services.compute import agent_settings
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.config import COMMAND_WRITER_FIRST, ComputeConfig
from ringstead.settings.config_file import load, load_any
from scheduler.backups.manifest import Damaged
from scheduler.drivers.hypervisor import Refused, TryAgain
from scheduler.libvirt import wire
from scheduler.libvirt.agent import backup_worker
from scheduler.libvirt.agent.backup_worker import BackupWorker
from scheduler.libvirt.agent.settings import WorkerCommand
from scheduler.libvirt.backup_worker.worker import Worker
from scheduler.libvirt.calls.backup_worker import NO_WORKER
from scheduler.libvirt.wire import Access, Agent, Call, first_error
from tests.support.backup_worker import running_worker
from tests.support.cluster import TestCluster
from tests.support.waiting import until


@dataclass(frozen=True)
class Probe(Call[None]):
    """No real worker knows it, and says so."""


def host_config(data: Path, folder: Path) -> ComputeConfig:
    directory = DataDirectory(data)
    common = common_settings(directory)("compute-1")
    return ComputeConfig(**common, host_name="h", data_dir=folder, proxy_file=directory.config_file("proxy-1"))


@asynccontextmanager
async def launcher(config: ComputeConfig) -> AsyncIterator[tuple[BackupWorker, Agent]]:
    """The agent's part, and a caller that goes to the socket as the disk service does."""
    access = Access(load_wire_key(config.cluster_key_file))
    worker = BackupWorker("h", config.data_dir, access, agent_settings(config).backup_worker)
    with first_error():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(worker.run)
            await trio.testing.wait_all_tasks_blocked()
            yield worker, Agent("h", worker.address, access)
            nursery.cancel_scope.cancel()


def worker_pids() -> list[int]:
    children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    return [int(pid) for pid in children if b"backup_worker" in Path(f"/proc/{pid}/cmdline").read_bytes()]


@pytest.mark.cluster
async def test_a_worker_starts_on_demand_and_again_after_a_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answered = trio.Event()
    answers_ping = backup_worker._answers_ping

    async def note_answer(control: socket.socket) -> bool:
        is_answered = await answers_ping(control)
        assert is_answered
        answered.set()
        return is_answered

    monkeypatch.setattr(backup_worker, "_answers_ping", note_answer)
    # On a busy machine a start takes longer than a caller waits. The disk service then calls again.
    monkeypatch.setattr(wire, "CONNECT_S", backup_worker.START_S_MAX)
    cluster = TestCluster(tmp_path / "data", "--zones", "1", "--workers", "1").start()
    try:
        async with launcher(host_config(cluster.data, tmp_path)) as (worker, caller):
            assert not worker_pids()
            await worker.require_running()
            await answered.wait()
            (first,) = worker_pids()
            assert os.getpriority(os.PRIO_PROCESS, first) > os.getpriority(os.PRIO_PROCESS, 0)
            os.kill(first, signal.SIGKILL)
            await trio.to_thread.run_sync(wait_for_end, first)
            with pytest.raises(Refused, match="lacks Probe"):
                await caller.call(Probe())
            assert worker_pids() not in ([], [first])
    finally:
        cluster.stop()


def wait_for_end(pid: int) -> None:
    until(lambda: not Path(f"/proc/{pid}").exists(), "the agent collects its worker")


@pytest.mark.slow
async def test_a_worker_that_cannot_start_says_why(tmp_path: Path) -> None:
    """To the agent, and to a process that waits at its socket."""
    open_directory(directory := DataDirectory(tmp_path / "data"), {})
    async with launcher(host_config(directory.path, tmp_path)) as (worker, caller):
        directory.config_file("proxy-1").write_text("port = 'none'")
        for call in (worker.call, caller.call):
            with pytest.raises(TryAgain, match=r"worker of host h does not start: .*proxy-1.toml.*port"):
                await call(Probe())


SILENT_WORKER = """
import os, signal, sys
agent = int(sys.argv[2])
os.write(agent, b"ready")
os.write(agent, os.read(agent, 1))
signal.pause()
"""
"""It answers one ping."""


@pytest.mark.medium
async def test_a_worker_that_hangs_is_replaced_although_the_agent_has_no_call(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk service calls the socket itself, and cannot end it."""
    monkeypatch.setattr(backup_worker, "PING_EVERY_S", 0.01)
    monkeypatch.setattr(backup_worker, "SILENCE_S", 0.2)
    command = WorkerCommand((sys.executable, "-Sc", SILENT_WORKER), {})
    worker = BackupWorker("h", tmp_path, Access(b"key"), command)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        await worker.require_running()
        first = worker._process
        with trio.fail_after(5):
            assert await trio.to_thread.run_sync(first.wait, abandon_on_cancel=True) == -signal.SIGKILL
        await worker.require_running()
        assert worker._process is not first
        nursery.cancel_scope.cancel()


async def test_a_host_without_a_proxy_has_no_worker(tmp_path: Path) -> None:
    config = ComputeConfig(proxy_file=tmp_path / "none.toml")
    worker = BackupWorker("h", tmp_path, Access(b"key"), agent_settings(config).backup_worker)
    with pytest.raises(Refused) as raised:
        await worker.call(Probe())
    assert raised.value.code == NO_WORKER


async def test_a_worker_is_idle_only_while_nothing_uses_it(autojump_clock: trio.abc.Clock) -> None:
    async def use() -> None:
        with worker.busy():
            await trio.sleep(250)

    async with trio.open_nursery() as nursery:
        worker = Worker("h", Access(b"key"), None)
        nursery.start_soon(use)
        await worker.until_idle(100)
        assert trio.current_time() == 350


async def test_damage_reaches_the_caller_by_name(tmp_path: Path) -> None:
    async def fail(*_: object) -> None:
        raise Damaged("data/s/b/1 is damaged")

    async with running_worker(tmp_path, Access(b"key"), None, handlers={Probe: fail}) as caller:
        with pytest.raises(Refused, match=r"^data/s/b/1 is damaged$") as raised:
            await caller.call(Probe())
    assert raised.value.code == "Damaged"


def test_the_hosts_of_one_machine_have_writer_numbers_of_their_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    open_directory(directory := DataDirectory(tmp_path / "data"), {"hypervisor": "libvirt"})
    hosts = [load(ComputeConfig, path) for path in directory.config_dir.glob("compute-*")]
    others = {getattr(load_any(path), "writer", 0) for path in directory.config_dir.glob("*.toml")}
    numbers = {writer_number(host) for host in hosts}
    assert len(numbers - others) == 3
    assert max(numbers) < COMMAND_WRITER_FIRST <= writer_number(replace(hosts[0], host_name="by-hand"))
