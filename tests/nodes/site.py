"""Machines that are operated as a person would: by `ringstead` commands only.

Each has a network namespace, a node.toml and a mounted disk of its own. One more namespace is the clients'.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from ringstead.one_machine.up import parse_exports
from tests.support import waiting
from tests.support.namespaces import Machine, Network, missing

QUICK = ("--set", "daemons.replicator_move_s=3", "--set", "daemons.replicator_interval_s=5", "--part-power", "8")
"""For `init`: moves end sooner. Nodes that join inherit it."""
DEADLINE_S = 600


def until(condition: Callable[[], object], pause_s: float = 1.0) -> None:
    """Wait for something that must come."""
    waiting.until(condition, "it did not happen", poll_s=pause_s, timeout_s=DEADLINE_S)


class Host:
    """A machine. Without a namespace it is this one."""

    def __init__(self, folder: Path, address: str, namespace: str, stack: ExitStack) -> None:
        self.folder, self.address, self.namespace = folder, address, namespace
        self.state = folder / "state"
        self.endpoint = f"https://{address}:8080"
        self.source: Path | None = None
        """A folder with another version's source, which commands and the nodes that they start then run."""
        self._stack = stack
        stack.callback(self.kill)

    def run(self, *words: str | Path, code: int | None = 0, stdin: bytes = b"", with_notes: bool = False) -> str:
        """`ringstead WORDS`; -> its output, or its complaint where it is to fail. `with_notes` adds standard error."""
        done = subprocess.run(
            **self._process(words),
            input=stdin,
            capture_output=True,
            check=False,
            timeout=DEADLINE_S,
        )
        said = done.stdout.decode() + done.stderr.decode()
        print(f"{time.strftime('%T')} {self.address}$ ringstead", *words, f"\n{'' if '--json' in words else said}")
        assert code in (None, done.returncode), said
        return said if code or with_notes else done.stdout.decode()

    def started(self, *words: str) -> subprocess.Popen[str]:
        """Start `ringstead WORDS`, with a pipe for its standard error."""
        return subprocess.Popen(**self._process(words), stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)

    def _process(self, words: tuple[str | Path, ...]) -> dict[str, Any]:
        inside = ("nsenter", f"--net=/run/netns/{self.namespace}") if self.namespace else ()
        version = {"PYTHONPATH": str(self.source)} if self.source else {}
        return {
            "args": [*inside, sys.executable, "-m", "ringstead", *words],
            "env": {**os.environ, **version, "RINGSTEAD_NODE": str(self.folder / "node.toml")},
            "cwd": self.folder,
        }

    def json(self, *words: str) -> Any:
        """What a command says with `--json`, whatever its exit code."""
        return json.loads(self.run(*words, "--json", code=None))

    def disk(self, name: str = "sdb", size: str = "") -> Path:
        """Mount an empty disk: in memory if it has a size."""
        path = self.folder / name
        path.mkdir(parents=True)
        source = ("-t", "tmpfs", "-o", f"size={size}", "ringstead-test") if size else ("--bind", str(path))
        subprocess.run(["mount", *source, path], check=True)
        self._stack.callback(subprocess.run, ["umount", "--lazy", path], check=False)
        return path

    def init(self, *options: str | Path) -> list[str]:
        """Found a cluster; -> the tokens in the commands that are printed."""
        return tokens_in(
            self.run("node", "init", "--address", self.address, "--zone", "z1", "--workers", "1", *options)
        )

    def join(self, token: str, zone: str, *options: str | Path, code: int = 0) -> str:
        """Join one."""
        place = ("--address", self.address, "--zone", zone)
        return self.run("node", "join", token, *place, "--workers", "1", *options, code=code)

    def credentials(self) -> dict[str, str]:
        """Of the first user, on the first node."""
        return parse_exports((self.state / "credentials.env").read_text())

    def until_well(self) -> None:
        """Until `ringstead status` has no complaint."""
        until(lambda: self.json("status")["verdict"]["text"] == "all data has 3 copies", 3.0)

    def pid(self) -> int:
        """Of its supervisor; 0 if none runs."""
        with suppress(OSError, ValueError):
            pid = int((self.state / "run" / "lock").read_text())
            if os.fsencode(self.folder / "node.toml") in Path(f"/proc/{pid}/environ").read_bytes():
                return pid
        return 0

    def kill(self) -> None:
        """kill -9; the services die with their supervisor."""
        if pid := self.pid():
            os.kill(pid, signal.SIGKILL)
            until(lambda: not self.pid(), 0.05)

    def reinstalled(self) -> Host:
        """A new machine at the same address."""
        (self.folder / "again").mkdir()
        return Host(self.folder / "again", self.address, self.namespace, self._stack)


def tokens_in(text: str) -> list[str]:
    """Those of the join commands in a text."""
    return re.findall(r"ringstead node join (rs1\w+)", text)


class Site:
    """Hosts and a client on one network."""

    def __init__(self, network: Network, stack: ExitStack) -> None:
        self.network = network
        *machines, self.client = network.machines
        self.hosts = [Host(machine.folder, machine.address, machine.namespace, stack) for machine in machines]
        self._stack = stack

    def delay(self, round_trip_ms: int) -> None:
        """Replace each host's cable with VDE's wirefilter. A round trip between hosts crosses four cables."""
        for machine in self.network.machines[:-1]:
            self._delay(machine, round_trip_ms // 4)

    def _delay(self, machine: Machine, delay_ms: int) -> None:
        hub, port = f"{self.network.name}h", f"p{machine.number}"
        _ip(hub, f"link del {port}", f"tuntap add {port} mode tap", f"link set {port} master br0 up")
        _ip(
            machine.namespace, "tuntap add eth0 mode tap", f"addr add {machine.address}/24 dev eth0", "link set eth0 up"
        )
        near, far = (
            f"nsenter --net=/run/netns/{space} vde_plug tap://{tap}"
            for space, tap in ((hub, port), (machine.namespace, "eth0"))
        )
        cable = subprocess.Popen(f"dpipe {near} = wirefilter -d {delay_ms} = {far}".split(), process_group=0)
        self._stack.callback(cable.wait)
        self._stack.callback(os.killpg, cable.pid, signal.SIGKILL)

    @contextmanager
    def partition(self, alone: Host) -> Iterator[None]:
        """Packets between this host and the others vanish, and nobody is told. Clients reach both sides."""
        pairs = [
            pair for host in self.hosts if host.address != alone.address for pair in ((host, alone), (alone, host))
        ]
        for one, other in pairs:
            _ip(one.namespace, f"neigh replace {other.address} lladdr 02:00:00:00:00:01 dev eth0 nud permanent")
        yield
        for one, other in pairs:
            _ip(one.namespace, f"neigh del {other.address} dev eth0")


def _ip(namespace: str, *commands: str) -> None:
    for command in commands:
        subprocess.run(["ip", "-n", namespace, *command.split()], check=True)


@contextmanager
def open_site(folder: Path, host_count: int) -> Iterator[Site]:
    """Skips where this user can't make namespaces."""
    if reason := missing():
        pytest.skip(reason)
    with ExitStack() as stack:
        yield Site(stack.enter_context(Network(folder, host_count + 1)), stack)
