"""Counts function calls inside a service. Python imports this file at start-up when its folder is on PYTHONPATH.

SIGUSR1 starts counting from zero, and SIGUSR2 stops it. The process confirms each by writing its counts to
$BENCH_CALLS/PID. Python 3.11 cannot attach a profiler to another thread, so each thread gets one when it starts. Later
versions have one profiler for all threads. With $BENCH_MAIN_THREAD other threads are left alone, so the hook costs nothing
while it does not count.

The service may belong to another checkout, so this file imports nothing from `bench`.
"""

from __future__ import annotations

import cProfile
import marshal
import os
import signal
import sys
import threading

_main = cProfile.Profile(subcalls=False)
_profiles: list[cProfile.Profile] = []


def _count_thread(*_: object) -> None:
    profile = cProfile.Profile(subcalls=False)
    _profiles.append(profile)
    profile.enable()


def _start(*_: object) -> None:
    for profile in (_main, *_profiles):
        profile.clear()
    _write({})
    _main.enable()


def _stop(*_: object) -> None:
    _main.disable()
    totals: dict[str, int] = {}
    for profile in (_main, *_profiles):
        for entry in profile.getstats():
            code = entry.code
            name = code if isinstance(code, str) else f"{code.co_filename}:{code.co_qualname}"
            totals[name] = totals.get(name, 0) + entry.callcount
    _write(totals)


def _write(totals: dict[str, int]) -> None:
    path = f"{os.environ['BENCH_CALLS']}/{os.getpid()}"
    with open(f"{path}.new", "wb") as file:
        marshal.dump(totals, file)
    os.rename(f"{path}.new", path)


if "BENCH_CALLS" in os.environ:
    signal.signal(signal.SIGUSR1, _start)
    signal.signal(signal.SIGUSR2, _stop)
    if sys.version_info < (3, 12) and "BENCH_MAIN_THREAD" not in os.environ:
        threading.setprofile(_count_thread)
