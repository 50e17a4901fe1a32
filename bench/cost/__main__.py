"""What a small S3 request costs each process: function calls, system calls, syncs, wake-ups and CPU time.

    python -m bench.cost                                 PUT 4 KiB (1), and PUT, GET and DELETE 4 KiB (32)
    python -m bench.cost --against CHECKOUT              each cell reads "that version -> this one"
    python -m bench.cost --only GET --meters calls --top 30

Figures are for one request, as lower quartiles of the rounds. "storage" is the sum of three processes. The daemons'
work is mostly timers, so it stays out of the sum. System calls and instructions need perf, and usually root.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from contextlib import ExitStack
from copy import deepcopy
from itertools import product
from pathlib import Path
from typing import Final

from bench.cost import meters, tables
from bench.cost.passes import Client, Costs
from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError
from bench.measure import say
from bench.systems.base import SystemFailed
from bench.systems.ringstead import Ringstead, checkout_path
from bench.workloads import SMALL, Workload, in_s3, of_size

KERNEL_METERS: Final[dict[str, meters.Meter]] = {
    "cpu": meters.scheduling,
    "syscalls": meters.system_calls,
    "instructions": meters.instructions,
}
PERF_EVENTS: Final = {"syscalls": meters.SYSTEM_CALL_EVENT, "instructions": meters.INSTRUCTIONS}
METERS: Final = ("calls", *KERNEL_METERS)
CASES: Final = (*SMALL, in_s3(of_size("DELETE", "4 KiB", 32)))

Rounds = dict[Workload, list[Costs]]


def main() -> None:
    """Measure, and print a table for each case."""
    arguments = _arguments()
    unwind_on_signals()
    ours: Rounds = {workload: [{} for _ in range(arguments.rounds)] for workload in arguments.workloads}
    other: Rounds = deepcopy(ours) if arguments.against else {}
    versions = [(Ringstead.checkout, ours), *([(arguments.against, other)] if other else [])]
    # One kind of cluster at a time: on a busy machine, idle ones take CPU time from the one that is measured.
    if "calls" in arguments.meters:
        _measure(meters.ProfiledRingstead, versions, arguments)
    if arguments.meters != {"calls"}:
        _measure(Ringstead, versions, arguments)
    for workload, rounds in ours.items():
        print(tables.summary(workload.title, rounds, other.get(workload, [])), end="\n\n")
        if arguments.top:
            print(tables.top(rounds, other.get(workload, []), arguments.top), end="\n\n")


def _measure(kind: type[Ringstead], versions: list[tuple[Path, Rounds]], arguments: argparse.Namespace) -> None:
    """Start a cluster of each checkout, and add its counts to its rounds. The checkouts take turns."""
    with ExitStack() as stack:
        clients = []
        for checkout, rounds in versions:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringstead-cost-")))
            system = kind(folder, "--devices-per-zone", "1", "--workers", str(arguments.workers))
            system.checkout = checkout
            stack.enter_context(system)
            clients.append((Client(system), rounds))
        for workload in arguments.workloads:
            say(workload.title)
            for index, (client, rounds) in product(range(arguments.rounds), clients):
                for meter in _meters_of(client.system, arguments.meters):
                    rounds[workload][index] |= client.measure(meter, workload, arguments.requests)


def _meters_of(system: Ringstead, names: set[str]) -> list[meters.Meter]:
    if isinstance(system, meters.ProfiledRingstead):
        return [system.calls]
    return [meter for name, meter in KERNEL_METERS.items() if name in names]


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.cost", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--against", type=checkout_path, metavar="CHECKOUT", help="another version's source")
    parser.add_argument("--only", default="", help="cases whose title holds this text")
    parser.add_argument("--meters", nargs="+", choices=METERS, default=METERS, help="cpu includes wake-ups")
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list N functions and system calls a process")
    parser.add_argument("--requests", type=int, default=256, help="in a pass; an eighth of it for a single writer")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--workers", type=int, default=1, help="proxy workers; more than one adds spread")
    arguments = parser.parse_args()
    if min(arguments.requests, arguments.rounds, arguments.workers) < 1:
        parser.error("--requests, --rounds and --workers must be at least 1")
    arguments.workloads = [workload for workload in CASES if arguments.only in workload.title]
    if not arguments.workloads:
        parser.error(f"no case has {arguments.only!r} in its title")
    arguments.meters = set(arguments.meters)
    for name, event in PERF_EVENTS.items():
        if name in arguments.meters and not meters.perf_counts(event):
            say(f"{name} are left out: perf cannot count {event} here")
            arguments.meters.remove(name)
    if not arguments.meters:
        parser.error("none of these meters works here")
    return arguments


if __name__ == "__main__":
    try:
        main()
    except (SystemFailed, WrongAnswerError) as error:
        sys.exit(str(error))
