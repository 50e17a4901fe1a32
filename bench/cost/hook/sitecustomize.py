"""Counts function calls inside a service. Python imports this file at start-up when its folder is on PYTHONPATH.

On SIGUSR2 the process writes its totals to $BENCH_CALLS/PID. The main thread starts counting at the first signal, so
start-up is not slowed down. Python 3.11 cannot attach a profiler to another thread, so those count from their start.
Later versions have one profiler for all threads.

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


def _write_totals(*_: object) -> None:
    _main.disable()
    totals: dict[str, int] = {}
    for profile in (_main, *_profiles):
        for entry in profile.getstats():
            code = entry.code
            name = code if isinstance(code, str) else f"{code.co_filename}:{code.co_qualname}"
            totals[name] = totals.get(name, 0) + entry.callcount
    path = f"{os.environ['BENCH_CALLS']}/{os.getpid()}"
    with open(f"{path}.new", "wb") as file:
        marshal.dump(totals, file)
    os.rename(f"{path}.new", path)
    _main.enable()


if "BENCH_CALLS" in os.environ:
    signal.signal(signal.SIGUSR2, _write_totals)
    if sys.version_info < (3, 12):
        threading.setprofile(_count_thread)
