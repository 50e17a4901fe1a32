"""What a request and an idle node cost as the cluster grows: messages, sends, syncs and CPU time. Needs root and perf.

    python -m bench.scale [--nodes 3 6 12] [--only PUT] [--checkout CHECKOUT] [--top 20]

Each node is a network namespace with two disks, and the nodes form three zones. The client asks one more node, which holds
no data, so every message crosses the network with TLS. A *message* is an operation that is sent to a device, or a transfer.
A *send* is a system call that writes to a socket, and carries any number of messages or answers.

A request's cost is that of the asked proxy and of all storage processes, less what they use in the same time when idle.
Requests share sends and syncs, and more devices leave each fewer to share them with. So each case runs with one connection,
which shares nothing, with 32, and with 32 for every three nodes, which keeps each node equally busy.
"""

from __future__ import annotations

import argparse
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.bodies import draw_bodies
from bench.cost import meters
from bench.cost.meters import CPU, PYTHON_CALLS, SYNCS, SYSTEM_CALLS, WAKE_UPS, Key, Meter, Operation, Processes
from bench.cost.passes import send_waves
from bench.dialects import dialect_of
from bench.endings import unwind_on_signals
from bench.load import TIMEOUT_S, WrongAnswerError, send_each
from bench.measure import say
from bench.plan import object_name
from bench.systems.base import NotInstalled, SystemFailed, wait_s
from bench.systems.network import machine_addresses
from bench.systems.ringstead import Ringstead, checkout_path
from bench.systems.ringstead_nodes import FIRST, RingsteadNodes
from bench.systems.usage import usage_of
from bench.workloads import KIB, MIB

MESSAGES: Final = "messages"
SENDS: Final = "sends"
COLUMNS: Final = (MESSAGES, SENDS, SYNCS, CPU)
_MESSAGE_CALLS: Final = (":DeviceClient._send", ":_Transfer._use")
_SEND_CALLS: Final = ("sendto", "sendmsg")
READ_COUNT: Final = 1024
"""Objects that GET reads and LIST lists."""
PAGE_COUNT: Final = 100
SETTLE_S: Final = 20.0
"""For the daemons to finish what the ring's change gave them to do."""
LOADS: Final = ("1", "32", "32 per 3 nodes")

Figures = dict[str, float]


class Case(NamedTuple):
    """One kind of request."""

    title: str
    method: str
    bucket: str
    request_count: int
    """In a pass; an eighth of it on a single connection."""
    size_bytes: int = 0


CASES: Final = (
    Case("GET 4 KiB", "GET", "read", 512),
    Case(f"LIST {PAGE_COUNT} names", "LIST", "read", 128),
    Case("PUT 4 KiB", "PUT", "written", 256, 4 * KIB),
    Case("DELETE 4 KiB", "DELETE", "written", 256),
    Case("PUT 1 MiB, 4+2", "PUT", "coded", 64, MIB),
)


class CountedNodes(RingsteadNodes, meters.ProfiledRingstead):
    """Nodes that count the calls of their event loops on request."""

    disk_count = 2
    asked_worker_count = 1

    @property
    def environment(self) -> dict[str, str]:
        """Keeps the hook out of the other meters' passes."""
        return {**super().environment, "BENCH_MAIN_THREAD": "1"}


def figures_of(counts: Counter[Key]) -> Figures:
    """The totals of one meter's counts, with messages and sends picked out of the calls."""
    totals: Counter[str] = Counter()
    for key, number in counts.items():
        totals[key.figure] += number
        if key.figure == PYTHON_CALLS and key.detail.endswith(_MESSAGE_CALLS):
            totals[MESSAGES] += number
        elif key.figure == SYSTEM_CALLS and key.detail in _SEND_CALLS:
            totals[SENDS] += number
    return dict(totals)


def _timed(meter: Meter, processes: Processes, work: Operation) -> tuple[Counter[Key], float]:
    """A meter's counts, and how long the work took."""
    taken_s = 0.0

    def timed_work() -> None:
        nonlocal taken_s
        began_s = time.monotonic()
        work()
        taken_s = time.monotonic() - began_s

    return meter(processes, timed_work), taken_s


class Run:
    """Measures one cluster. The thread must have entered the asked node."""

    def __init__(self, system: CountedNodes, arguments: argparse.Namespace) -> None:
        self._system, self._arguments = system, arguments
        self._meters: tuple[Meter, ...] = (meters.scheduling, meters.system_calls, system.calls)
        self._numbers = count()
        self._services = system.services()
        self._serving = {pid: kind for pid, kind in self._services.items() if kind == "storage"}
        self._serving |= dict.fromkeys(system.asked_proxies(), "proxy")
        self._idle_per_s: Figures = {}
        """Of the serving processes."""

    def prepare(self) -> None:
        """Make the buckets, and what is read."""
        head, port = dialect_of(self._system, "s3").head, self._system.port
        send_each(port, [head("PUT", "read"), head("PUT", "written")], 1)
        self._system.on_first_node("storage-policy", "create", "coded", "--ec", "4+2", "--default")
        send_each(port, [head("PUT", "coded")], 1)
        send_each(port, self._puts("read", range(READ_COUNT), 4 * KIB))
        self._system.check()
        wait_s(SETTLE_S)

    def idle(self) -> Figures:
        """What a node with data does in a second, as the mean of all. Call it before `cost`."""
        nodes = self._system.data_nodes()
        everything = {pid: self._services.get(pid, "supervisor") for node in nodes for pid in node}
        labels = everything | {pid: "asked" for pid in self._serving if pid not in everything}
        totals: Figures = {}
        for meter in self._meters:
            hooked = meter == self._system.calls
            processes = {pid: label for pid, label in labels.items() if not hooked or pid in self._services}
            counts, taken_s = _timed(meter, processes, lambda: wait_s(self._arguments.seconds))
            of_nodes = Counter({key: n for key, n in counts.items() if key.process != "asked"})
            serving = Counter({key: n for key, n in counts.items() if key.process in ("asked", "storage")})
            totals |= {figure: n / taken_s / len(nodes) for figure, n in figures_of(of_nodes).items()}
            self._idle_per_s |= {figure: n / taken_s for figure, n in figures_of(serving).items()}
            self._say_top("idle", of_nodes, taken_s * len(nodes))
        return totals | {"PSS MB": usage_of(node[0] for node in nodes).pss_bytes / 1e6 / len(nodes)}

    def cost(self, case: Case, connection_count: int) -> Figures:
        """Of one request. CPU time is the median of the rounds; the counts vary little, and take one pass each."""
        times, *counters = self._meters
        rounds = [self._pass(times, case, connection_count) for _ in range(self._arguments.rounds)]
        figures = {CPU: median(each[CPU] for each in rounds)}
        for meter in counters:
            figures |= self._pass(meter, case, connection_count)
        return figures

    def _pass(self, meter: Meter, case: Case, size: int) -> Figures:
        """On a shared machine all devices can stall at once, and requests then fail. That pass is repeated once."""
        try:
            return self._one_pass(meter, case, size)
        except WrongAnswerError as error:
            say(f"repeating a pass; for ten minutes reads will also ask handoffs, and cost more: {error}")
            wait_s(SETTLE_S)
            return self._one_pass(meter, case, size)

    def _one_pass(self, meter: Meter, case: Case, size: int) -> Figures:
        wave_count = max(case.request_count // max(size, 8), 1)
        requests = self._requests(case, (1 + wave_count) * size)
        waves = [requests[start : start + size] for start in range(0, len(requests), size)]
        with ExitStack() as stack:
            address = ("127.0.0.1", self._system.port)
            connections = [stack.enter_context(socket.create_connection(address, TIMEOUT_S)) for _ in range(size)]
            send_waves(connections, waves[:1])
            counts, taken_s = _timed(meter, self._serving, lambda: send_waves(connections, waves[1:]))
        self._say_top(f"{case.title} ({size})", counts, wave_count * size)
        return {
            figure: max(total - self._idle_per_s.get(figure, 0.0) * taken_s, 0.0) / (wave_count * size)
            for figure, total in figures_of(counts).items()
        }

    def _requests(self, case: Case, request_count: int) -> list[bytes]:
        dialect = dialect_of(self._system, "s3")
        numbers = [next(self._numbers) for _ in range(request_count)]
        if case.method == "PUT":
            return self._puts(case.bucket, numbers, case.size_bytes)
        if case.method == "LIST":
            markers = (object_name(number % (READ_COUNT - PAGE_COUNT)) for number in numbers)
            return [dialect.head("GET", case.bucket, query=dialect.page_query(after, PAGE_COUNT)) for after in markers]
        if case.method == "DELETE":
            send_each(self._system.port, self._puts(case.bucket, numbers, 4 * KIB))
            return [dialect.head("DELETE", case.bucket, object_name(number)) for number in numbers]
        return [dialect.head("GET", case.bucket, object_name(number % READ_COUNT)) for number in numbers]

    def _puts(self, bucket: str, numbers: Iterable[int], size_bytes: int) -> list[bytes]:
        head, bodies = dialect_of(self._system, "s3").head, draw_bodies(size_bytes)
        return [head("PUT", bucket, object_name(n), body_bytes=size_bytes) + bodies.body(n) for n in numbers]

    def _say_top(self, title: str, counts: Counter[Key], divisor: float) -> None:
        for figure in meters.FIGURES:
            of_figure = Counter({key: number for key, number in counts.items() if key.figure == figure})
            for key, number in of_figure.most_common(self._arguments.top):
                say(f"{title}: {number / divisor:10.2f} {' '.join(key)}")


def measure(node_count: int, arguments: argparse.Namespace) -> tuple[Figures, dict[tuple[str, str], Figures]]:
    """Build a cluster. Returns an idle node's figures, and a request's by case and load."""
    with tempfile.TemporaryDirectory(prefix="ringstead-scale-") as folder:
        system = CountedNodes(Path(folder))
        system.checkout, system.addresses = arguments.checkout, machine_addresses(FIRST + node_count)
        say(f"starting {node_count} nodes")
        with system, system.entered():
            run = Run(system, arguments)
            run.prepare()
            idle, costs = run.idle(), {}
            sizes = dict(zip(LOADS, (1, 32, 32 * node_count // 3), strict=True))
            for case in (case for case in CASES if arguments.only in case.title):
                say(case.title)
                by_size = {size: run.cost(case, size) for size in dict.fromkeys(sizes.values())}
                costs |= {(case.title, load): by_size[size] for load, size in sizes.items()}
            return idle, costs


def cell(figure: str, by_cluster: Sequence[Figures]) -> str:
    """A figure for each cluster, and the last as a multiple of the first."""
    values = [figures.get(figure, 0.0) for figures in by_cluster]
    text = " / ".join(f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}" for value in values)
    return text + (f" ({values[-1] / values[0]:.2f}x)" if len(values) > 1 and values[0] >= 0.05 else "")


def _print_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    for row in (head, ["---"] * len(head), *rows):
        print(f"| {' | '.join(row)} |")
    print()


def main() -> None:
    """Measure each size of cluster in turn, and print two tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 6, 12], choices=range(3, 49, 3), metavar="N")
    parser.add_argument("--only", default="", help="cases whose title holds this text; `idle` for none")
    parser.add_argument("--checkout", type=checkout_path, default=Ringstead.checkout, help="another version's source")
    parser.add_argument("--rounds", type=int, default=5, help="passes for the CPU time")
    parser.add_argument("--seconds", type=float, default=20.0, help="of each of the three idle passes")
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list the N largest counts of each kind")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be above 0")
    if arguments.only != "idle" and not any(arguments.only in case.title for case in CASES):
        parser.error(f"no case has {arguments.only!r} in its title")
    if not meters.perf_counts(meters.SYSTEM_CALL_EVENT):
        parser.error("perf cannot count system calls here; install it, and run as root")
    unwind_on_signals()
    idle, costs = zip(*(measure(node_count, arguments) for node_count in arguments.nodes), strict=True)
    print(f"Each cell: {' / '.join(map(str, arguments.nodes))} nodes.\n")
    columns = (*COLUMNS, PYTHON_CALLS)
    rows = ([*row, *(cell(figure, [each[row] for each in costs]) for figure in columns)] for row in costs[0])
    _print_table(["a request", "connections", *columns], rows)
    columns = (*COLUMNS, WAKE_UPS, "PSS MB")
    _print_table(["", *columns], [["an idle node, each second", *(cell(figure, idle) for figure in columns)]])


if __name__ == "__main__":
    try:
        main()
    except (SystemFailed, NotInstalled, WrongAnswerError) as error:
        sys.exit(str(error))
