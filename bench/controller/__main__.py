"""What the controller costs among many libvirt hosts, beside the targets of the page on sizing.

    python -m bench.controller [--hosts 100] [--servers 5000] [--rows idle,create] [--seconds 120] [--folder DIR]

The controller, its standby, the store, the libvirt driver, the wire with TLS and the reports are real. The hosts are models
without QEMU. Each server has a port, a root disk and a volume on the ring, and its disks keep growing.

A request's cost is the controller's CPU time in a window with such requests, less that of a window without any. So it
includes the background work that the request causes. It is compared with that among 3 hosts and 10 servers.
The exit code is 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from bench.controller.cloud import Administrator, Cloud, until
from bench.controller.filling import fill, new_server, project_of
from bench.controller.site import ZONE_COUNT, HostState
from bench.endings import unwind_on_signals
from bench.measure import say
from bench.systems.base import SystemFailed, wait_s
from bench.systems.usage import usage_of
from scheduler.records import store
from scheduler.records.schema import sqlite_url
from scheduler.records.types import ServerRecord
from scheduler.requests.ports import ListPorts, UpdatePort
from scheduler.requests.servers import DeleteServer, ShowServer
from scheduler.sql.database import open_engine

REQUESTS: Final = {
    "create": "creating a server",
    "show": "showing a server",
    "delete": "deleting a server",
    "port": "changing a port",
}
ROWS: Final = ("idle", *REQUESTS, "status", "overview", "dead-host", "standby")
PAUSES_S: Final = {"create": 3.0, "show": 0.02, "delete": 3.0, "port": 0.25}
"""From the beginning of one request to that of the next. Each creation gets its own round of background work."""
SMALL: Final = (3, 10)
"""The hosts and servers that requests are compared with."""
PAGE_COUNT: Final = 6
"""How often `status` and the overview are asked for."""


class Row(NamedTuple):
    """One line of the table."""

    title: str
    measured: str
    target: str
    is_met: bool

    def __str__(self) -> str:
        return f"| {self.title} | {self.measured} | {self.target} | {'met' if self.is_met else 'MISSED'} |"


class Run:
    """Measures one cloud that runs. `servers` are its records at the start."""

    def __init__(self, cloud: Cloud, servers: list[ServerRecord], window_s: float) -> None:
        self._cloud, self._servers, self._window_s = cloud, servers, window_s
        self._user = Administrator(cloud)
        self._shown = next(each for each in servers if each.name == "server-1")
        self._prefix = f"new-{time.time():.0f}"
        self._created: list[str] = []
        self.idle_share = 0.0

    def measure_idle(self) -> None:
        """Let the work of the start end, and then measure a window without requests."""
        self._cloud.start_standby()
        self._cloud.send(new_server(f"{self._prefix}-first"))  # it waits for the hosts' first plan, and loads code
        self._cloud.send(DeleteServer(f"{self._prefix}-first", project_of(0)))
        wait_s(self._window_s / 2)
        began_s, before_s = time.monotonic(), self._cloud.controller_cpu_s()
        wait_s(self._window_s)
        self.idle_share = (self._cloud.controller_cpu_s() - before_s) / (time.monotonic() - began_s)

    def _cost_s(self, request: Callable[[int], object], count: int, window_s: float) -> float:
        """The controller's CPU time for each of these requests, which are spread over the window."""
        began_s, before_s = time.monotonic(), self._cloud.controller_cpu_s()
        for index in range(count):
            request(index)
            wait_s(began_s + (index + 1) * window_s / count - time.monotonic())
        idle_s = self.idle_share * (time.monotonic() - began_s)
        return max(0.0, self._cloud.controller_cpu_s() - before_s - idle_s) / count

    def request_costs_s(self, rows: Collection[str]) -> Iterator[tuple[str, float]]:
        """By row. What is created is deleted, so either row measures both."""
        wanted = {*rows, *(("create", "delete") if {"create", "delete"} & {*rows} else ())}
        self._port_id = self._cloud.controller.send(ListPorts(server_id=self._shown.id), typed=True)[0].record.id
        requests = {"create": self._create, "show": self._show, "delete": self._delete, "port": self._change_port}
        for row in (each for each in REQUESTS if each in wanted):
            count = max(1, int(self._window_s / PAUSES_S[row]))
            yield row, self._cost_s(requests[row], count, self._window_s)

    def _create(self, index: int) -> None:
        self._cloud.send(new_server(f"{self._prefix}-{index}"))

    def _delete(self, index: int) -> None:
        self._cloud.send(DeleteServer(f"{self._prefix}-{index}", project_of(0)))

    def _show(self, index: int) -> None:
        """In turn as the command line and through the Compute API."""
        if index % 2:
            self._user.get(f"/compute/v2.1/servers/{self._shown.id}")
        else:
            self._cloud.send(ShowServer(self._shown.name, self._shown.project))

    def _change_port(self, index: int) -> None:
        """It leaves its security group, and joins it again."""
        groups = ("default",) if index % 2 else ()
        self._cloud.send(UpdatePort(self._port_id, self._shown.project, security_groups=groups))

    def idle(self) -> Row:
        """Memory is read now, after the requests."""
        megabytes = usage_of([self._cloud.controller_pid]).pss_bytes / 1e6
        measured = f"{self.idle_share:.1%} of a core, {megabytes:.0f} MB"
        is_met = self.idle_share <= 0.2 and megabytes <= 600
        return Row("the controller without requests", measured, "20% of a core, 600 MB", is_met)

    def status(self) -> Row:
        """The command's own CPU time counts too."""
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        cost_s = self._cost_s(lambda _: self._cloud.run_status(), PAGE_COUNT, self._window_s)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        own_s = (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) / PAGE_COUNT
        measured = f"{cost_s + own_s:.2f} s of CPU, {own_s:.2f} s of it in the command"
        return Row("`status`", measured, "1 s", cost_s + own_s <= 1)

    def overview(self) -> Row:
        """As an administrator sees it."""
        cost_s = self._cost_s(lambda _: self._user.get("/console/"), PAGE_COUNT, self._window_s)
        return Row("the console's overview", f"{cost_s:.2f} s of CPU", "1 s", cost_s <= 1)

    def dead_host(self) -> Row:
        """From the loss of power until the last of its guests is being started."""
        orders = {each.id: each.start_order for each in self._servers if each.host_id == HostState(0).uuid}
        if not orders:
            raise SystemFailed("an earlier run has emptied the host that is to die; use a new --folder")
        began_s, before_s = time.monotonic(), self._cloud.controller_cpu_s()
        self._cloud.hosts.send_signal(signal.SIGUSR1)

        def starts() -> list[tuple[str, float]]:
            return [each for each in self._cloud.started_guests() if each[0] in orders]

        until("the dead host's servers have started", lambda: len(dict(starts())) == len(orders))
        taken_s, cost_s = starts()[-1][1] - began_s, self._cloud.controller_cpu_s() - before_s
        is_in_order = all(orders[one] <= orders[other] for (one, _), (other, _) in pairwise(starts()))
        measured = f"{taken_s:.0f} s, {'in' if is_in_order else 'OUT OF'} order; {cost_s:.1f} s of CPU"
        title = f"a host with {len(orders)} servers dies"
        return Row(title, measured, "all started in 45 s, in order", taken_s <= 45 and is_in_order)

    def standby(self) -> Row:
        """From kill -9 of the active controller until the standby's Compute API shows a server as active."""
        began_s = time.monotonic()
        self._cloud.kill_controller()
        before_s, path = self._cloud.controller_cpu_s(), f"/compute/v2.1/servers/{self._shown.id}"
        until("the standby answers", lambda: b'"ACTIVE"' in self._user.get(path))
        taken_s, cost_s = time.monotonic() - began_s, self._cloud.controller_cpu_s() - before_s
        measured = f"{taken_s:.0f} s; {cost_s:.1f} s of CPU"
        return Row("a standby takes over", measured, "the APIs answer in 30 s", taken_s <= 30)


def start_run(stack: ExitStack, arguments: argparse.Namespace, host_count: int, server_count: int) -> Run:
    """Fill a cloud unless the folder has it, start it, and measure it without requests. It stops with the stack."""
    folder = arguments.folder / f"{host_count}-hosts-{server_count}-servers"
    cloud = Cloud(folder, host_count, arguments.port, arguments.lease)
    say(f"{host_count} hosts and {server_count:,} servers")
    if not (folder / "filled").exists():
        if folder.exists():
            raise SystemFailed(f"{folder} was not filled to the end; remove it")
        folder.mkdir(parents=True)
        fill(cloud, server_count)
        (folder / "filled").touch()
    engine = open_engine(sqlite_url(cloud.database_file))
    with engine.begin() as connection:
        servers = store.all_of(connection, ServerRecord)
    engine.dispose()
    say("starting it")
    window_s = arguments.seconds / 2 if (host_count, server_count) == SMALL else arguments.seconds
    run = Run(stack.enter_context(cloud), servers, window_s)
    say(f"measuring it without requests; the controller is process {cloud.controller_pid}")
    run.measure_idle()
    say(f"without requests: {run.idle_share:.1%} of a core")
    return run


def measure(arguments: argparse.Namespace) -> Iterator[Row]:
    """The wanted rows, each as soon as it is known."""
    rows, small_s = arguments.rows, {}
    if REQUESTS.keys() & rows:
        with ExitStack() as stack:
            for row, small_s[row] in start_run(stack, arguments, *SMALL).request_costs_s(rows):
                say(f"{REQUESTS[row]}: {small_s[row] * 1000:.1f} ms of CPU")
    with ExitStack() as stack:
        run = start_run(stack, arguments, arguments.hosts, arguments.servers)
        for row, cost_s in run.request_costs_s(rows):
            target = f"twice {small_s[row] * 1000:.1f} ms"
            yield Row(REQUESTS[row], f"{cost_s * 1000:.1f} ms of CPU", target, cost_s <= 2 * small_s[row])
        others = {"idle": run.idle, "status": run.status, "overview": run.overview}
        others |= {"dead-host": run.dead_host, "standby": run.standby}
        yield from (measure_row() for row, measure_row in others.items() if row in rows)


def parse(words: list[str] | None) -> argparse.Namespace:
    """The options. Exits if they make no sense."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.controller", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--hosts", type=int, default=100)
    parser.add_argument("--servers", type=int, default=5000)
    parser.add_argument("--rows", type=lambda text: text.split(","), default=ROWS, help=f"some of {','.join(ROWS)}")
    parser.add_argument("--seconds", type=float, default=120.0, help="of one window; periodic work repeats within 120")
    parser.add_argument("--lease", type=float, default=12.0, help="the controller's, in seconds; 12 is that of nodes")
    parser.add_argument("--port", type=int, default=0, help="the first of hosts + 4 ports; by default any free ones")
    parser.add_argument("--folder", type=Path, help="keep the filled clouds here, for the next run")
    arguments = parser.parse_args(words)
    if unknown := set(arguments.rows) - set(ROWS):
        parser.error(f"there is no row {min(unknown)}; choose from {','.join(ROWS)}")
    if arguments.hosts < ZONE_COUNT or not max(2, arguments.hosts) <= arguments.servers <= 150 * arguments.hosts:
        parser.error(f"it needs at least {ZONE_COUNT} hosts, and from 1 to 150 servers for each")
    if arguments.seconds <= 0:
        parser.error("--seconds must be above 0")
    return arguments


def main(words: list[str] | None = None) -> int:
    """Print the table."""
    arguments, rows = parse(words), []
    with tempfile.TemporaryDirectory(prefix="ringstead-") as temporary:
        arguments.folder = (arguments.folder or Path(temporary)).absolute()
        try:
            for row in measure(arguments):
                say(str(row))
                rows.append(row)
        except SystemFailed as error:
            sys.exit(str(error))
    print(f"| at {arguments.hosts} hosts and {arguments.servers:,} servers | measured | target | verdict |")
    print("| --- | --- | --- | --- |", *rows, sep="\n")
    return 0 if all(row.is_met for row in rows) else 1


if __name__ == "__main__":
    unwind_on_signals()
    sys.exit(main())
