"""What the Compute API costs: creating servers, listing them, and mixed reads.

    python -m bench.openstack [--servers 1000] [--builds N] [--pools 3] [--folder DIR]

A cluster of `ringstead up` with simulated pools that answer at once. Each server is made from an image, with an address on a
managed network and a config drive, and counts when it is ACTIVE. CPU time is that of the controller's whole process, which
serves the API, so it includes the background work.

`--builds` shortens a run: only so many servers are built, and the others are copies of their records. Lists read the same
rows, but there is less background work, because the copies have no VMs.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import json
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from sqlalchemy import Connection

from bench.endings import unwind_on_signals
from bench.load import WrongAnswerError
from bench.measure import say
from bench.systems.base import await_lines, wait_s
from bench.systems.ringstead import Ringstead
from ringstead.one_machine.http_service import api_url
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import ask, control_path
from ringstead.settings.config import ControllerConfig
from ringstead.settings.config_file import load
from scheduler.database import open_engine
from scheduler.networks.ports import NewCard, add_cards
from scheduler.records import store
from scheduler.records.schema import sqlite_url
from scheduler.records.types import ServerRecord

COMPUTE = "/compute/v2.1"
CLIENTS = 16
LISTS = 25
READS = 500


class Cloud:
    """A running cluster, as its first user sees it."""

    def __init__(self, system: Ringstead) -> None:
        assert system.swift is not None
        supervisor = control_path(system.data / "run", "supervisor")
        ask(supervisor, "wait", timeout_s=60.0, within_s=55.0)
        services = ask(supervisor, "status", timeout_s=60.0)["services"]
        self._pid = next(each["pid"] for each in services if each["kind"] == "controller")
        self._data = system.data
        self._address = api_url(DataDirectory(system.data)).removeprefix("http://")
        self._headers = {"X-Auth-Token": system.swift.token, "OpenStack-API-Version": "compute latest"}

    def command(self, *words: str) -> str:
        """What `ringstead WORDS` prints."""
        command = [sys.executable, "-m", "ringstead", *words, "--data", str(self._data)]
        return subprocess.check_output(command, text=True)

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
        config = load(ControllerConfig, DataDirectory(self._data).config_file("controller"))
        engine = open_engine(sqlite_url(config.data_dir / "controller.db"))
        with engine.begin() as connection:
            yield connection
        engine.dispose()

    def cpu_s(self) -> float:
        """Of the controller, by the clock that `clock_getcpuclockid` gives: /proc counts only hundredths."""
        return time.clock_gettime(~self._pid << 3 | 2)

    @contextmanager
    def measuring(self, what: str, count: int) -> Iterator[None]:
        """Print rate and CPU time of a block that does something `count` times."""
        began_s, before_s = time.monotonic(), self.cpu_s()
        yield
        rate, each_s = count / (time.monotonic() - began_s), (self.cpu_s() - before_s) / count
        say(f"{what}: {each_s * 1000:.1f} ms of CPU each, {1 / each_s:.0f}/s on one core; {rate:.1f}/s by the clock")


def prepare(system: Ringstead, pools: int) -> Cloud:
    """Replace the small pools of `up` by large ones."""
    options = f"--port 0 --pools {pools} --hosts 4 --cpus 128 --memory-gib 512 --latency 0"
    system.spawn([sys.executable, "-m", "ringstead", "xensim", *options.split()], "xensim", {})
    await_lines(system.folder / "up.log", "Ringstead is up", 1)
    cloud = Cloud(system)
    await_lines(system.data / "logs" / "controller.log", "pools are added", 1)
    for pool in cloud.ask("pool.list")["pools"]:
        cloud.ask("pool.remove", name=pool["name"])
    urls = await_lines(system.folder / "xensim.log", r"http://[\d.:]+", 4 * pools)
    for zone, url in enumerate(urls[::4], 1):
        cloud.ask("pool.add", name=f"large{zone}", url=url, zone=f"z{zone}", user="root", password="root")
    (system.folder / "image.raw").write_bytes(b"an operating system".ljust(1 << 20, b"."))
    cloud.command("image", "create", "bench", str(system.folder / "image.raw"))
    cloud.command("network", "create", "bench", "--vlan", "77", "--subnet", "10.77.0.0/16", "--shared")
    cloud.call(f"{COMPUTE}/flavors", {"flavor": {"id": "bench", "name": "bench", "ram": 256, "vcpus": 1, "disk": 1}})
    return cloud


def create(cloud: Cloud, count: int) -> list[str]:
    """Returns the paths of the servers."""
    wanted = {"flavorRef": "bench", "imageRef": "bench", "networks": [{"uuid": "bench"}]}
    bodies = [{"server": {"name": f"web-{number}", **wanted}} for number in range(count)]
    say(f"creating {count} servers")
    with cloud.measuring("create a server", count), ThreadPoolExecutor(CLIENTS) as clients:
        made = []
        for answer in clients.map(cloud.call, itertools.repeat(f"{COMPUTE}/servers"), bodies):
            made.append(answer)
            if len(made) % 100 == 0:
                say(f"{len(made)} are placed")
        while cloud.call(f"{COMPUTE}/servers?status=BUILD")["servers"]:
            wait_s(0.5)
    if failed := cloud.call(f"{COMPUTE}/servers/detail?status=ERROR")["servers"]:
        raise WrongAnswerError(f"{len(failed)} builds failed: {failed[0]['fault']}")
    return [f"{COMPUTE}/servers/{each['server']['id']}" for each in made]


def add_copies(cloud: Cloud, count: int) -> None:
    """Records of servers without VMs, each with a port and an address; in short transactions."""
    for first in range(0, count, 100):
        with cloud.records() as connection:
            model = store.named(connection, ServerRecord, "web-0")
            for number in range(first, min(first + 100, count)):
                copy = replace(model, id=str(uuid.uuid4()), name=f"copy-{number}", created_s=time.time())
                store.add(connection, copy)
                add_cards(connection, lambda: str(uuid.uuid4()), copy, [NewCard("bench")], ())


def read(cloud: Cloud, servers: list[str]) -> None:
    """Lists after all, none and one of the servers have changed, and what clients poll."""

    def list_ms(changed: list[str]) -> float:
        for server in changed:
            cloud.call(f"{server}/metadata", {"metadata": {"at": str(time.time())}})
        before_s = cloud.cpu_s()
        cloud.send(f"{COMPUTE}/servers/detail")
        return (cloud.cpu_s() - before_s) * 1000

    with cloud.records() as connection:
        records = store.all_of(connection, ServerRecord)
        for record in records:
            store.change(connection, ServerRecord, record.id, description="changed")
    say(f"list of {len(records)} with details, all changed: {list_ms([]):.1f} ms of CPU")
    say(f"list with details, none changed: median {statistics.median(list_ms([]) for _ in range(LISTS)):.1f} ms of CPU")
    times = [list_ms([server]) for server in servers[:LISTS]]
    say(
        f"list with details, one changed: median {statistics.median(times):.1f}, mean {statistics.mean(times):.1f} ms of CPU"
    )
    others = [f"{COMPUTE}/{path}" for path in ("servers/detail?limit=20", "flavors/detail", "limits", "os-keypairs")]
    others.append("/volume/v3/volumes/detail")
    pairs = zip(itertools.cycle(servers), itertools.cycle(others))
    with cloud.measuring("mixed reads", READS), ThreadPoolExecutor(4) as clients:
        list(clients.map(cloud.call, itertools.islice(itertools.chain.from_iterable(pairs), READS)))


def main() -> int:
    """Measure once."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.openstack", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--servers", type=int, default=1000)
    parser.add_argument("--builds", type=int, help="how many of them are really built (default: all)")
    parser.add_argument("--pools", type=int, default=3, help="of four hosts each")
    parser.add_argument("--folder", type=Path, help="where the data goes")
    arguments = parser.parse_args()
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="ringstead-openstack-", dir=arguments.folder) as folder:
        system = Ringstead(Path(folder), "--devices-per-zone", "1", "--workers", "1", "--xen", "--api")
        with system:
            cloud = prepare(system, arguments.pools)
            built = create(cloud, min(arguments.builds or arguments.servers, arguments.servers))
            add_copies(cloud, arguments.servers - len(built))
            read(cloud, built)
    return 0


if __name__ == "__main__":
    sys.exit(main())
