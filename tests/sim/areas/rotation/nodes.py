"""The nodes of a run: their folders, and their processes, which can die at any wait and before any write."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias, TypeVar

import trio

from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.keys.standing import left_file, unlisted_file
from ringstead.node.record import Member
from ringstead.settings.cluster_key import load_key_generations, write_private
from ringstead.settings.key_generations import Generations
from ringstead.settings.node_list import NodeList
from tests.sim.cluster import Lost
from tests.sim.world import Killed

if TYPE_CHECKING:
    from tests.sim.areas.rotation.site import Agent

T = TypeVar("T")
Folder: TypeAlias = Mapping[str, str]
"""The texts of a node's files, by their paths in its folder."""
KEYS, LIST, IDENTITY = "cluster.key", "tls/nodes.json", "identity.pem"


class RememberedFiles(KeyFiles):
    """`KeyFiles` that are read once after each write. Reading them at each call would take a third of a run."""

    known: Knowledge | None = None

    def find(self) -> Knowledge | None:
        return self.known

    def reread(self) -> None:
        self.known = super().find()


class Node:
    """One machine with a node's folder. `known` and `generations` are what its files hold."""

    def __init__(self, member: Member, path: Path) -> None:
        self.member = member
        self.number = member.number
        self.name = path.name
        self.path = path
        self.files = RememberedFiles(self.path / KEYS, member)
        self.files.tls.folder.mkdir(parents=True)
        self.known: Knowledge | None = None
        self.generations: Generations
        self.certificate = ""
        self.processes: list[Process] = []
        self.agent: Agent | None = None
        self.is_on = True
        self.skew_us = 0
        self.writes_to_live = math.inf
        """Its processes die instead of making the write after so many."""
        self.is_rightful = True
        """False once it was stolen or told to leave, and for a thief's copy."""
        self.excuse = ""
        """What has happened to it that may need `node admit`."""

    def __repr__(self) -> str:
        return self.name

    @property
    def nodes(self) -> NodeList | None:
        return self.known and self.known.nodes

    @property
    def is_refused(self) -> bool:
        """Whether it tells its operator to admit it."""
        return unlisted_file(self.files.key_file).exists()

    @property
    def has_left(self) -> bool:
        return left_file(self.files.key_file).exists()

    def lists(self, other: Node) -> bool:
        """Return whether its list has the present key of the other node."""
        return self.nodes is not None and self.nodes.lists(other.certificate)

    def reread(self) -> None:
        """Read its files after they have changed."""
        self.certificate = self.files.tls.own_certificate()
        self.files.reread()
        self.known = self.files.find()
        self.generations = self.known.generations if self.known else load_key_generations(self.files.key_file)

    def folder(self) -> Folder:
        """Return a copy of its folder."""
        return {name: (self.path / name).read_text() for name in (KEYS, LIST, IDENTITY) if (self.path / name).exists()}

    def replace_folder(self, folder: Folder) -> None:
        """Kill its processes, and give it these files and no others."""
        self.crash()
        for path in [path for path in self.path.rglob("*") if path.is_file()]:
            path.unlink()
        for name, text in folder.items():
            write_private(self.path / name, text)
        self.reread()

    def crash(self) -> None:
        """Kill its processes. Its agent starts again if the node `is_on`."""
        for process in self.processes:
            process.kill()


class Process:
    """An agent or a command on a node."""

    def __init__(self, node: Node, *, is_agent: bool = False) -> None:
        self.node = node
        self.is_agent = is_agent
        self.is_alive = True
        self.writes_to_live = math.inf
        self._scope = trio.CancelScope()

    def kill(self) -> None:
        self.is_alive = False
        self._scope.cancel()

    def check_alive(self) -> None:
        """Raises Killed."""
        if not self.is_alive:
            raise Killed(self.node.name)

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Count what happens inside as this process's doing."""
        token = running.set(self)
        try:
            yield
        finally:
            running.reset(token)

    async def run(self, body: Callable[[], Awaitable[T]]) -> T:
        """Run `body` as this process, which then ends. Raises Lost if it is killed first."""
        self.node.processes.append(self)
        try:
            with self.acting(), self._scope:
                return await body()
        except* Killed:
            assert not self.is_alive
        finally:
            self.is_alive = False
            self.node.processes.remove(self)
        raise Lost


running: ContextVar[Process] = ContextVar("running")


def mortal_writes(on_written: Callable[[Process], None]) -> Callable[[Path, str], None]:
    """Return a `write_private` before which the running process may die."""

    def write(path: Path, text: str) -> None:
        process = running.get()
        node = process.node
        process.check_alive()
        process.writes_to_live -= 1
        node.writes_to_live -= 1
        if node.writes_to_live < 0:
            node.writes_to_live = math.inf
            node.crash()
        if process.writes_to_live < 0:
            process.kill()
        process.check_alive()
        write_private(path, text)
        node.reread()
        on_written(process)

    return write
