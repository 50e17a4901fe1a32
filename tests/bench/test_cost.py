"""The meters count what a process is known to do, and the tables leave timers out."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.cost import meters, tables
from bench.cost.meters import C_CALLS, CPU, PYTHON_CALLS, SYNCS, SYSTEM_CALLS, Key, Operation, ProfiledRingstead
from bench.systems.base import SystemFailed
from tests.support.sizes import full_size_only

SERVICE = """
import os, select, signal, sys
from concurrent.futures import ThreadPoolExecutor

def commit():
    os.fsync(folder)

folder, pool = os.open(".", os.O_RDONLY), ThreadPoolExecutor(1)
signals, wake = os.pipe2(os.O_NONBLOCK)
signal.set_wakeup_fd(wake)
while True:
    if signals in select.select([0, signals], [], [])[0]:
        os.read(signals, 1)
    elif os.read(0, 1):
        commit()
        pool.submit(commit).result()
        os.write(1, b".")
    else:
        break
"""
Service = tuple[dict[int, str], Operation]


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    """A process with the hook. Its work is a sync in each of two threads, which both run already."""
    environment = {**os.environ, **ProfiledRingstead(tmp_path).environment}
    command, pipe = [sys.executable, "-c", SERVICE], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0, env=environment, cwd=tmp_path) as process:

        def work() -> None:
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(b".")
            assert process.stdout.read(1)

        work()
        yield {process.pid: "storage"}, work


def test_calls_of_all_threads_are_counted(service: Service, tmp_path: Path) -> None:
    """Each pass starts from zero."""
    for _ in range(2):
        counts = ProfiledRingstead(tmp_path).calls(*service)
        assert counts[Key(PYTHON_CALLS, "storage", "<string>:commit")] == 2
        assert counts[Key(C_CALLS, "storage", "<built-in method posix.fsync>")] == 2


def test_cpu_time_is_finer_than_a_tick(service: Service) -> None:
    """Even one request shows."""
    assert meters.scheduling(*service)[Key(CPU, "storage")] > 0


@full_size_only
def test_perf_sees_all_threads(service: Service) -> None:
    """A tracepoint stands in for the instruction counter, which virtual machines lack."""
    assert meters.system_calls(*service)[Key(SYNCS, "storage")] == 2
    assert meters.instructions(*service, event="syscalls:sys_enter_fsync").total() == 2


def test_a_trace_is_counted_by_name() -> None:
    """Other processes are left out, and a trace with gaps is refused."""
    numbers = {name: number for number, name in meters.system_call_names().items()}
    calls = ((7, "read"), (8, "read"), (8, "fdatasync"), (9, "fsync"))
    trace = "".join(f"  {pid} NR {numbers[name]} (3, 0)\n" for pid, name in calls)
    counts = meters.parse_trace(trace, {7: "storage", 8: "storage"})
    assert (counts[Key(SYSTEM_CALLS, "storage", "read")], counts[Key(SYNCS, "storage")]) == (2, 1)
    with pytest.raises(SystemFailed, match="lost"):
        meters.parse_trace(trace + "  7 PERF_RECORD_LOST lost 5\n", {})


def test_timers_do_not_hide_a_gain() -> None:
    """A different timer fires in each round, and the daemons are busy."""
    put, audit = Key(PYTHON_CALLS, "proxy", "put"), Key(PYTHON_CALLS, "daemons", "audit")
    ours = [{put: 95.0, audit: 70.0, Key(PYTHON_CALLS, "proxy", f"timer{n}"): 50.0} for n in range(3)]
    other = [{put: 100.0}] * 3
    assert "| proxy + storage | 100.0 -> 95.0 (-5.0%) |" in tables.summary("PUT", ours, other)
    assert "| 100.0 -> 95.0 (-5.0%) | put |" in tables.top(ours, other, 1)
