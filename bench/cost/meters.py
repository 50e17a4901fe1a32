"""Meters: each runs some work and returns what the given processes did meanwhile, with all their threads.

Only one meter runs at a time, so none counts another's overhead. System calls come from a kernel tracepoint. strace was
rejected: it stops the process at every call, which changes how requests are batched.
"""

from __future__ import annotations

import marshal
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from bench.systems.base import READY_TIMEOUT_S, SystemFailed, wait_s
from bench.systems.ringstead import Ringstead
from bench.systems.usage import activity_of

PYTHON_CALLS: Final = "Python calls"
C_CALLS: Final = "C calls"
INSTRUCTIONS: Final = "instructions"
SYSTEM_CALLS: Final = "system calls"
SYNCS: Final = "syncs"
WAKE_UPS: Final = "wake-ups"
CPU: Final = "CPU us"
FIGURES: Final = (PYTHON_CALLS, C_CALLS, INSTRUCTIONS, SYSTEM_CALLS, SYNCS, WAKE_UPS, CPU)

SYSTEM_CALL_EVENT: Final = "raw_syscalls:sys_enter"
_SYNC_CALLS: Final = ("fsync", "fdatasync", "msync", "syncfs", "sync")


class Key(NamedTuple):
    """What a count is of."""

    figure: str
    process: str
    detail: str = ""
    """The function, system call or thread."""


Processes = Mapping[int, str]
Operation = Callable[[], None]
Meter = Callable[[Processes, Operation], Counter[Key]]


class ProfiledRingstead(Ringstead):
    """A cluster that counts its function calls. That slows it down, so nothing else is measured on it."""

    @property
    def environment(self) -> dict[str, str]:
        """Adds the hook."""
        path = f"{Path(__file__).resolve().with_name('hook')}{os.pathsep}{self.checkout}"
        return {**super().environment, "PYTHONPATH": path, "BENCH_CALLS": str(self.folder)}

    def calls(self, processes: Processes, work: Operation) -> Counter[Key]:
        """Calls of Python functions, and calls of C functions from Python. Resuming a coroutine is a call."""
        self._signal(processes, signal.SIGUSR1)
        work()
        return self._signal(processes, signal.SIGUSR2)

    def _signal(self, processes: Processes, number: int) -> Counter[Key]:
        for pid in processes:
            os.kill(pid, number)
        totals: Counter[Key] = Counter()
        deadline_s = time.monotonic() + READY_TIMEOUT_S
        for pid, process in processes.items():
            path = self.folder / str(pid)
            while not path.exists():
                if time.monotonic() > deadline_s:
                    raise SystemFailed(f"{process} (pid {pid}) did not write its counts")
                wait_s(0.002)
            for name, count in marshal.loads(path.read_bytes()).items():
                short = name.rpartition("site-packages/")[2].removeprefix(f"{self.checkout}/").partition(" at 0x")[0]
                totals[Key(PYTHON_CALLS if ":" in name else C_CALLS, process, short)] += count
            path.unlink()
        return totals


def scheduling(processes: Processes, work: Operation) -> Counter[Key]:
    """CPU time and wake-ups (voluntary context switches). The wake-ups of a thread that ends meanwhile are lost."""
    before = _scheduling_totals(processes)
    work()
    counts: Counter[Key] = Counter()
    for key, count in (_scheduling_totals(processes) - before).items():
        counts[Key(key.figure, key.process)] += count
    return counts


def _scheduling_totals(processes: Processes) -> Counter[Key]:
    totals: Counter[Key] = Counter()
    for pid, process in processes.items():
        activity = activity_of(pid)
        totals[Key(CPU, process)] += round(activity.cpu_s * 1e6)
        totals.update({Key(WAKE_UPS, process, thread): count for thread, count in activity.wake_ups.items()})
    return totals


def system_calls(processes: Processes, work: Operation) -> Counter[Key]:
    """System calls by name, and the syncs among them. Needs `perf_counts(SYSTEM_CALL_EVENT)`."""
    with tempfile.TemporaryDirectory(prefix="ringstead-perf-") as folder:
        quick = ("--no-buildid", "--no-buildid-cache", "--no-bpf-event", "--synth=no")
        with _perf(processes, "record", "-q", *quick, "-m", "4M", "-e", SYSTEM_CALL_EVENT, "-o", f"{folder}/data"):
            work()
        command = ["perf", "script", "-i", f"{folder}/data", "-F", "pid,trace", "--show-lost-events"]
        return parse_trace(subprocess.run(command, capture_output=True, text=True, check=True).stdout, processes)


def parse_trace(trace: str, processes: Processes) -> Counter[Key]:
    """Count the lines of `perf script`. Raises SystemFailed if the trace is incomplete."""
    if "PERF_RECORD_LOST" in trace:
        raise SystemFailed("perf lost events: use fewer --requests")
    counts: Counter[Key] = Counter()
    for (pid, number), count in Counter(re.findall(r"(\d+) +NR (\d+)", trace)).items():
        if process := processes.get(int(pid)):
            name = system_call_names().get(number, number)
            counts[Key(SYSTEM_CALLS, process, name)] += count
            counts[Key(SYNCS, process)] += count if name in _SYNC_CALLS else 0
    return counts


@cache
def system_call_names() -> dict[str, str]:
    """Number -> name, from the C library's headers: the numbers differ between architectures."""
    command = ["cc", "-E", "-dM", "-include", "sys/syscall.h", "-"]
    macros = subprocess.run(command, input="", capture_output=True, text=True, check=True).stdout
    return {number: name for name, number in re.findall(r"#define __NR(?:3264)?_(\w+) (\d+)", macros)}


def instructions(processes: Processes, work: Operation, event: str = INSTRUCTIONS) -> Counter[Key]:
    """Machine instructions. Needs `perf_counts(event)`; most virtual machines have no such counter."""
    owners = {thread: process for pid, process in processes.items() for thread in os.listdir(f"/proc/{pid}/task")}
    counts: Counter[Key] = Counter()
    with tempfile.NamedTemporaryFile("r") as output:
        with _perf(processes, "stat", "--per-thread", "-x;", "-e", event, "-o", output.name):
            work()
        for thread, count in re.findall(r"-(\d+);(\d+);", output.read()):
            if thread in owners:
                counts[Key(INSTRUCTIONS, owners[thread])] += int(count)
    return counts


def perf_counts(event: str) -> bool:
    """Whether perf is installed and can count this event for this user."""
    if shutil.which("perf") is None:
        return False
    done = subprocess.run(["perf", "stat", "-x;", "-e", event, "true"], capture_output=True, text=True, check=False)
    return re.search(r"^\d+;", done.stderr, re.MULTILINE) is not None


@contextmanager
def _perf(pids: Collection[int], *arguments: str) -> Iterator[None]:
    """perf watches the processes while its command runs. `cat` shows when that begins, and ends when we say."""
    command = ["perf", *arguments, "-p", ",".join(map(str, pids)), "--", "cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as perf:
        assert perf.stdin is not None
        assert perf.stdout is not None
        perf.stdin.write(b"\n")
        if not perf.stdout.readline():
            raise SystemFailed(f"{' '.join(command)} did not start")
        yield
