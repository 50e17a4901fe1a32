"""Ringstead as three nodes in network namespaces, asked through a fourth that holds no data.

The fourth node joins after `node apply`, so its disk is never approved. Every read and write of its proxies therefore
crosses the network, with TLS, as nearly all do in a large cluster. All namespaces share one file system, so `check`
confirms this from the proxies' open files.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from bench.systems.base import System, SystemFailed
from bench.systems.network import Networked
from bench.systems.ringstead import Ringstead
from bench.systems.usage import tree_of

ASKED: Final = 0
FIRST: Final = 1
_QUICK_MOVE: Final = ("--part-power", "8", "--set", "daemons.replicator_move_s=10")


class RingsteadNodes(Networked, Ringstead):
    """A cluster of `ringstead node`."""

    name = "ringstead-nodes"
    disk_count = 1
    """Of each node. The nodes are dealt out to three zones."""
    asked_worker_count = 2

    # Ringstead's versions of these work only on a cluster of `ringstead up`.
    kill_node = System.kill_node
    revive_node = System.revive_node
    begin_rebalance = System.begin_rebalance
    put_names = System.put_names

    def start(self) -> None:
        """Build the cluster, in an empty folder."""
        self.make_machines()
        self.data = self.folder / f"node{FIRST}" / "state"
        self._add(FIRST, "init", "--no-controller", *_QUICK_MOVE)
        self._credentials()
        for machine in range(FIRST + 1, len(self.addresses)):
            self._add(machine, "join", self._token())
        self._node(FIRST, "apply", "--yes", "--wait")
        self._add(ASKED, "join", self._token())
        with self.entered():
            self._log_in()

    def check(self) -> None:
        """The asked proxies have no file of any disk open."""
        others = tuple(f"{self.folder.resolve()}/node{machine}/" for machine in range(FIRST, len(self.addresses)))
        own_disk = str(self.folder.resolve() / f"node{ASKED}" / "disk")
        proxies = self.asked_proxies()
        if not proxies:
            raise SystemFailed(f"{self.name}: the asked node runs no proxy")
        for pid in proxies:
            if local := [path for path in open_files(pid) if path.startswith((own_disk, *others))]:
                raise SystemFailed(f"{self.name}: the asked proxy reads {local[0]} directly")

    def asked_proxies(self) -> list[int]:
        """The pids of the proxies that serve the client."""
        services = self.services()
        return [pid for pid in tree_of([self._processes[-1].pid]) if services.get(pid) == "proxy"]

    def data_nodes(self) -> list[list[int]]:
        """The pids of each node that holds data."""
        return [tree_of([process.pid]) for process in self._processes[:-1]]

    def on_first_node(self, *words: str) -> None:
        """Run `ringstead WORDS` there. Raises SystemFailed."""
        with self.entered(FIRST):
            self._run(words, self._variables(FIRST))

    def _add(self, machine: int, *words: str) -> None:
        disks = [self.folder / f"node{machine}" / f"disk{number or ''}" for number in range(self.disk_count)]
        for disk in disks:
            disk.mkdir(parents=True)
        zone, worker_count = (1, self.asked_worker_count) if machine == ASKED else (2 + (machine - FIRST) % 3, 1)
        place = ("--address", self.addresses[machine], "--zone", f"z{zone}", "--port", str(self.port))
        options = ("--api-port", "8081", "--workers", str(worker_count), "--allow-folders", "--no-start")
        self._node(machine, *words, *place, *options, *map(str, disks))
        with self.entered(machine):
            self.spawn([sys.executable, "-m", "ringstead", "node", "run"], f"node{machine}", self._variables(machine))
            self.wait_http("/healthcheck")

    def _token(self) -> str:
        return self._node(FIRST, "token").split()[3]

    def _node(self, machine: int, *words: str) -> str:
        with self.entered(machine):
            return self._run(("node", *words), self._variables(machine))

    def _variables(self, machine: int) -> dict[str, str]:
        return {**self.environment, "RINGSTEAD_NODE": str(self.folder / f"node{machine}" / "node.toml")}


def open_files(pid: int) -> list[str]:
    """The paths that a process has open or mapped."""
    paths = [line.split(maxsplit=5)[-1] for line in Path(f"/proc/{pid}/maps").read_text().splitlines()]
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):
            paths.append(str(descriptor.readlink()))
    return paths
