"""A service that follows the rings: those in force at its node's ring file, and those that other nodes have.

Problem: a proxy, an updater or a replicator runs for months while devices come and go; it must take on a newer ring between
two requests, keep the older ones in force as long as their data moves, and notice when a device's folder appears on this
machine.

Idea: look at file and folder once a second (two calls to `stat`), load what has changed, and hand it to whatever places
things (`adopt`). Beside it `RingSpread` asks other nodes over the connections that are there anyway.

Invariant: a ring file that is damaged or another cluster's changes nothing; it is logged once, and `problem` says it. So is
a folder that can't be written, as soon as it is noticed: a newer ring could not be kept there.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Protocol

import structlog
import trio

from ring.ring import Ring
from ringstead.rings.in_force import devices_of_node, load_generations
from ringstead.rings.spread import ASK_S, BACKUP_ASK_S, RingSpread, Source
from storage_node.polling import ChangeSignal, next_poll

Sources = Callable[[], Iterable[Source]]

POLL_S: Final = 1.0
"""How often file and folder are looked at."""

log = structlog.get_logger("ringstead.ring_following")


class FollowsRings(Protocol):
    """What a ring change is handed to: `proxy.store.replicas.cluster.Cluster`, `replicator.peers.Peers` and their like."""

    def adopt(self, rings: Sequence[Ring], local_devices: Mapping[int, Path]) -> None:
        """Let these be the rings in force, newest first."""
        ...


class RingFollower:
    """The rings in force for one service. `config` is its settings: ring_file, node, devices_dir.

    `absent_too`: devices of this node count as local whether their folders are there or not.
    `backup`: while this machine has devices, its daemons ask for rings, and this service seldom does. No move ends
    before every machine with devices has the new ring in its file.
    """

    def __init__(self, config: Any, *, absent_too: bool = False, backup: bool = False) -> None:
        """Load the rings that the settings name, and find this machine's devices. Raises ConfigError."""
        self._absent_too = absent_too
        self._node: str = config.node
        self._devices_dir: Path = config.devices_dir
        self.generations = load_generations(config.ring_file)
        self._folder = self.generations.path.parent
        self._devices: tuple[tuple[Ring, ...], Mapping[int, Path]] = (), {}
        """Rings, and the devices that they have on this machine."""
        self._local = self.local_devices()
        self._spread = RingSpread(
            config.ring_file, config.node, lambda: BACKUP_ASK_S if backup and self._local else ASK_S
        )
        self._problem = ""

    @property
    def rings(self) -> tuple[Ring, ...]:
        """The rings in force, newest first."""
        return self.generations.rings

    @property
    def problem(self) -> str:
        """Why something that is there is not followed; empty if all is well."""
        spread = next((f"{node}: {why}" for node, why in self._spread.problems.items()), "")
        return self._file_problem() or spread

    def local_devices(self) -> dict[int, Path]:
        """Directories of this machine's devices, under all rings in force."""
        if self._devices[0] is not self.rings:
            self._devices = self.rings, devices_of_node(reversed(self.rings), self._node, self._devices_dir)
        devices = self._devices[1]
        return {number: path for number, path in devices.items() if self._absent_too or path.is_dir()}

    async def catch_up(self, followers: Sequence[FollowsRings], sources: Sources) -> None:
        """Ask all other nodes that can be reached once, and follow what they know: to be done before anything is served.

        This node may have been away while data moved, and what it knows of may be out of force.
        """
        await self._spread.ask_all(sources())
        self._poll(followers)

    async def run(
        self,
        followers: Sequence[FollowsRings],
        sources: Sources,
        look_s: float = POLL_S,
        connectivity: ChangeSignal | None = None,
    ) -> None:
        """Let all of `followers` have the rings in force until cancelled; `sources` are devices to ask for rings."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._spread.run, sources, connectivity)
            while True:
                self._poll(followers)
                await next_poll(look_s)

    def _file_problem(self) -> str:
        return self.generations.problem or unwritable(self._folder)

    def _poll(self, followers: Sequence[FollowsRings]) -> None:
        changed = self.generations.poll()
        local = self.local_devices()
        if changed or local != self._local:
            self._local = local
            for follower in followers:
                follower.adopt(self.rings, local)
            log.info("rings in force", epochs=[ring.epoch for ring in self.rings])
        problem = self._file_problem()
        if problem != self._problem:
            self._problem = problem
            if problem:
                log.error("the ring file is not followed", reason=problem)


def unwritable(folder: Path) -> str:
    """Why no newer ring could be put into a folder; empty if one could. Known before there is one."""
    if os.access(folder, os.W_OK | os.X_OK, effective_ids=True):
        return ""
    with suppress(OSError):
        if os.statvfs(folder).f_flag & os.ST_RDONLY:
            return f"{folder} is read-only, so no newer ring can be kept there"
    return f"this service may not write to {folder}, so no newer ring can be kept there"
