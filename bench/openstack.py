"""What the Compute API costs: creating servers, listing them, and mixed reads.

    python -m bench.openstack [--servers 1000] [--builds N] [--rounds 5] [--against COMMIT | --growth 10000]

A cluster of `ringstead up` with simulated pools that answer at once. Each server is made from an image, with an address on a
managed network and a config drive, and counts when it is ACTIVE. CPU time is that of the controller's whole process, which
serves the API, so it includes the background work.

`--builds` shortens a run: only so many servers are built, and the others are copies of their records. Lists read the same
rows, but there is less background work, because the copies have no VMs.

`--against` runs a second cluster from another commit or checkout. The two take turns in each round, and a ratio is the
median of the rounds' ratios. `--growth` adds copies up to that many servers and measures again. Both exit with 1 if a
target is missed. Beside any version but 3757f56, the target is that no case is worse in significantly more than half of the
rounds. Five rounds show only large differences; use 40 for small ones.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from sqlalchemy import Connection

from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError
from bench.measure import say
from bench.systems.base import await_lines, wait_s
from bench.systems.ringstead import Ringstead
from bench.systems.usage import usage_of
from ringstead.one_machine.http_service import api_url
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import ask, control_path
from ringstead.settings.config import ControllerConfig
from ringstead.settings.config_file import load
from scheduler.records.schema import sqlite_url
from scheduler.sql.database import open_engine

COMPUTE = "/compute/v2.1"
CLIENTS = 16
LISTS = 5
READS = 100
"""In each round, as LISTS. Commit 3757f56 drops connections once it has had 1,024 within 75 s."""

CREATE = "create a server, ms of CPU"
CALLS = "create a server, XenAPI calls"
ALL_CHANGED = "list with details, all changed, ms of CPU"
ONE_CHANGED = "list with details, one changed, ms of CPU"
NONE_CHANGED = "list with details, none changed, ms of CPU"
MIXED = "mixed read, ms of CPU"
MEMORY = "controller's memory, MB"
TARGETS = {"3757f56": {ALL_CHANGED: 1 / 5, MIXED: 1 / 3, CREATE: 1 / 3}}
"""Shares of what that commit takes."""
GROWTH_NOISE = 1.25
"""Growth counts as linear up to this factor above the growth of the number of servers."""

Figures = dict[str, list[float]]
"""By case, one for each round."""


class Cloud:
    """A running cluster, as its first user sees it."""

    def __init__(self, system: Ringstead) -> None:
        assert system.swift is not None
        supervisor = control_path(system.data / "run", "supervisor")
        ask(supervisor, "wait", timeout_s=60.0, within_s=55.0)
        services = ask(supervisor, "status", timeout_s=60.0)["services"]
        self.pid: int = next(each["pid"] for each in services if each["kind"] == "controller")
        self._data = system.data
        self._address = api_url(DataDirectory(system.data)).removeprefix("http://")
        self.token = system.swift.token
        self._headers = {"X-Auth-Token": self.token, "OpenStack-API-Version": "compute latest"}
        self.environment = {"PYTHONPATH": str(system.checkout), "PYTHONSAFEPATH": "1"}
        """Makes a process run the cluster's version."""
        config = load(ControllerConfig, DataDirectory(system.data).config_file("controller"))
        self.database = config.data_dir / "controller.db"
        self.simulator = ""
        """Its host and port."""
        self.built: list[str] = []
        """The paths of the servers that have VMs."""
        self.figures: Figures = defaultdict(list)

    def command(self, *words: str) -> str:
        """What `ringstead WORDS` prints."""
        command = [sys.executable, "-m", "ringstead", *words, "--data", str(self._data)]
        return subprocess.check_output(command, text=True, env=os.environ | self.environment)

    def ask(self, operation: str, **arguments: Any) -> Any:
        """At the controller's socket, as the commands do."""
        answer = ask(control_path(self._data / "run", "controller"), operation, timeout_s=300.0, **arguments)
        if "error" in answer:
            raise WrongAnswerError(f"{operation}: {answer['error']}")
        return answer

    def call(self, path: str, body: object = None) -> Any:
        """`send`, parsed."""
        return json.loads(self.send(path, body))

    def send(self, path: str, body: object = None) -> bytes:
        """GET, or POST with a body; on a new connection."""
        with closing(http.client.HTTPConnection(self._address, timeout=300)) as connection:
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, self._headers)
            answer = connection.getresponse()
            if answer.status >= 300:
                raise WrongAnswerError(f"{path}: {answer.read()!r}")
            return answer.read()

    @contextmanager
    def records(self) -> Iterator[Connection]:
        """A transaction in the controller's database."""
        engine = open_engine(sqlite_url(self.database))
        with engine.begin() as connection:
            yield connection
        engine.dispose()

    def cpu_s(self) -> float:
        """The CPU time of the controller, by the clock that `clock_getcpuclockid` gives: /proc counts only hundredths."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def call_count(self) -> int:
        """XenAPI calls that the pools have served so far."""
        with closing(http.client.HTTPConnection(self.simulator, timeout=300)) as connection:
            connection.request("GET", "/_sim/calls")
            return int(sum(json.load(connection.getresponse()).values()))

    @contextmanager
    def measuring(self, case: str, count: int = 1) -> Iterator[None]:
        """Note the CPU time of a block that does something `count` times."""
        before_s = self.cpu_s()
        yield
        self.figures[case].append((self.cpu_s() - before_s) * 1000 / count)


def prepare(system: Ringstead, pools: int) -> Cloud:
    """Replace the small pools of `up` by large ones. They are simulated by this version, which counts calls."""
    options = f"--port 0 --pools {pools} --hosts 4 --cpus 128 --memory-gib 512 --latency 0"
    system.spawn(
        [sys.executable, "-m", "ringstead", "xensim", *options.split()],
        "xensim",
        {"PYTHONPATH": str(Ringstead.checkout)},
    )
    await_lines(system.folder / "up.log", "Ringstead is up", 1)
    cloud = Cloud(system)
    await_lines(system.data / "logs" / "controller.log", "pools are added", 1)
    for pool in cloud.ask("pool.list")["pools"]:
        cloud.ask("pool.remove", name=pool["name"])
    urls = await_lines(system.folder / "xensim.log", r"http://[\d.:]+", 4 * pools)
    cloud.simulator = urls[0].removeprefix("http://")
    for zone, url in enumerate(urls[::4], 1):
        cloud.ask("pool.add", name=f"large{zone}", url=url, zone=f"z{zone}", user="root", password="root")
    (system.folder / "image.raw").write_bytes(b"an operating system".ljust(1 << 20, b"."))
    cloud.command("image", "create", "bench", str(system.folder / "image.raw"))
    cloud.command("network", "create", "bench", "--vlan", "77", "--subnet", "10.77.0.0/16", "--shared")
    cloud.call(f"{COMPUTE}/flavors", {"flavor": {"id": "bench", "name": "bench", "ram": 256, "vcpus": 1, "disk": 1}})
    return cloud


def create(cloud: Cloud, count: int) -> None:
    """Build servers, and wait until all are ACTIVE."""
    wanted = {"flavorRef": "bench", "imageRef": "bench", "networks": [{"uuid": "bench"}]}
    bodies = [{"server": {"name": f"web-{len(cloud.built) + number}", **wanted}} for number in range(count)]
    calls_before = cloud.call_count()
    with cloud.measuring(CREATE, count), ThreadPoolExecutor(CLIENTS) as clients:
        made = list(clients.map(cloud.call, itertools.repeat(f"{COMPUTE}/servers"), bodies))
        while cloud.call(f"{COMPUTE}/servers?status=BUILD")["servers"]:
            wait_s(0.5)
    cloud.figures[CALLS].append((cloud.call_count() - calls_before) / count)
    if failed := cloud.call(f"{COMPUTE}/servers/detail?status=ERROR")["servers"]:
        raise WrongAnswerError(f"{len(failed)} builds failed: {failed[0]['fault']}")
    cloud.built += [f"{COMPUTE}/servers/{each['server']['id']}" for each in made]


def add_copies(cloud: Cloud, total: int) -> None:
    """Add records of servers without VMs until there are `total`, with the code of the cluster's own version."""
    command = [sys.executable, str(Path(__file__).with_name("openstack_copies.py")), str(cloud.database), str(total)]
    subprocess.run(command, env=os.environ | cloud.environment, check=True)


def read(cloud: Cloud) -> None:
    """Lists after all, none and one of the servers have changed, and what clients poll."""
    details = f"{COMPUTE}/servers/detail"
    with cloud.records() as connection:
        connection.exec_driver_sql("UPDATE servers SET description = 'change ' || revision, revision = revision + 1")
    with cloud.measuring(ALL_CHANGED):
        cloud.send(details)
    with cloud.measuring(NONE_CHANGED, LISTS):
        for _ in range(LISTS):
            cloud.send(details)
    cloud.call(f"{cloud.built[0]}/metadata", {"metadata": {"at": str(time.time())}})
    with cloud.measuring(ONE_CHANGED):
        cloud.send(details)
    others = [f"{COMPUTE}/{path}" for path in ("servers/detail?limit=20", "flavors/detail", "limits", "os-keypairs")]
    others.append("/volume/v3/volumes/detail")
    pairs = zip(itertools.cycle(cloud.built), itertools.cycle(others))
    with cloud.measuring(MIXED, READS), ThreadPoolExecutor(4) as clients:
        list(clients.map(cloud.call, itertools.islice(itertools.chain.from_iterable(pairs), READS)))
    cloud.figures[MEMORY].append(usage_of([cloud.pid]).private_bytes / 1e6)


def in_turns(clouds: Sequence[Cloud], rounds: int, work: Callable[[Cloud], None]) -> None:
    """Each round begins with another cluster."""
    for number in range(rounds):
        for cloud in clouds[:: -1 if number % 2 else 1]:
            work(cloud)


def measure(clouds: Sequence[Cloud], servers: int, builds: int, rounds: int) -> None:
    """Fill the clusters' figures. The first build copies the image and loads code, and does not count."""
    say(f"building {builds} servers")
    in_turns(clouds, 1, lambda cloud: create(cloud, 1))
    for cloud in clouds:
        cloud.figures.clear()
    in_turns(clouds, rounds, lambda cloud: create(cloud, max(1, builds // rounds)))
    in_turns(clouds, 1, lambda cloud: add_copies(cloud, servers))
    say(f"reading {servers} servers")
    in_turns(clouds, rounds, read)


def compare(ours: Figures, theirs: Figures, limits: dict[str, float]) -> bool:
    """Print both and their ratios; whether all are within their limits or, without limits, none is worse."""
    missed = []
    for case, values in ours.items():
        ratios = [one / other for one, other in zip(values, theirs[case], strict=True)]
        ratio = statistics.median(ratios)
        line = f"{case}: {statistics.median(values):.1f} beside {statistics.median(theirs[case]):.1f}"
        line += f", {ratio:.2f} times ({min(ratios):.2f} to {max(ratios):.2f})"
        if case in limits:
            missed.append(ratio > limits[case])
            line += f"; target {limits[case]:.2f}: {'MISSED' if missed[-1] else 'reached'}"
        elif not limits:
            losses = sum(each > 1 for each in ratios)
            missed.append(losses > len(ratios) / 2 + len(ratios) ** 0.5)  # a sign test, at two standard deviations
            line += f"; higher in {losses} of {len(ratios)} rounds{': WORSE' if missed[-1] else ''}"
        say(line)
    return not any(missed)


def grow(cloud: Cloud, servers: int, total: int, builds: int, rounds: int) -> bool:
    """Measure again with `total` servers; whether nothing grew faster than their number."""
    before, cloud.figures = cloud.figures, defaultdict(list)
    say(f"copying up to {total} servers")
    add_copies(cloud, total)
    in_turns([cloud], rounds, read)
    in_turns([cloud], rounds, lambda each: create(each, max(1, builds // rounds)))
    say(f"{total} servers beside {servers}; creates beside those in an empty cloud")
    return compare(cloud.figures, before, dict.fromkeys(before, GROWTH_NOISE * total / servers))


def checkout_of(version: str, folder: Path) -> Path:
    """A folder with that version's source: itself, or the commit unpacked."""
    if Path(version).is_dir():
        return Path(version).resolve()
    folder.mkdir()
    archive = subprocess.check_output(["git", "-C", str(Ringstead.checkout), "archive", version])
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive, check=True)
    return folder


def start(stack: ExitStack, folder: Path, checkout: Path, pools: int) -> Cloud:
    """A cluster that runs until the stack is closed."""
    folder.mkdir()
    system = Ringstead(folder, "--devices-per-zone", "1", "--workers", "1", "--xen", "--api")
    system.checkout = checkout
    return prepare(stack.enter_context(system), pools)


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.openstack", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--servers", type=int, default=1000)
    parser.add_argument("--builds", type=int, help="how many of them are really built (default: all)")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--pools", type=int, default=3, help="of four hosts each")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    second = parser.add_mutually_exclusive_group()
    second.add_argument("--against", metavar="COMMIT", help="another version: a commit, or a folder with its source")
    second.add_argument("--growth", type=int, metavar="SERVERS", help="measure again with so many servers")
    arguments = parser.parse_args()
    builds = min(arguments.builds or arguments.servers, arguments.servers)
    unwind_on_signals()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringstead-", dir=arguments.folder)))
        checkouts = {"ours": Ringstead.checkout}
        if arguments.against:
            checkouts["other"] = checkout_of(arguments.against, folder / "source")
        clouds = [start(stack, folder / name, checkout, arguments.pools) for name, checkout in checkouts.items()]
        measure(clouds, arguments.servers, builds, arguments.rounds)
        if arguments.against:
            say(f"this version beside {arguments.against}")
            return 0 if compare(clouds[0].figures, clouds[1].figures, TARGETS.get(arguments.against[:7], {})) else 1
        if arguments.growth:
            return 0 if grow(clouds[0], arguments.servers, arguments.growth, builds, arguments.rounds) else 1
        for case, values in clouds[0].figures.items():
            say(f"{case}: {statistics.median(values):.1f} ({min(values):.1f} to {max(values):.1f})")
    return 0


if __name__ == "__main__":
    sys.exit(main())
