"""Simulated clients: each draws one action after the other and sends it through any proxy. Workloads supply the actions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from random import Random
from typing import TypeVar

import trio

from proxy.store.model import (
    ContainerNotEmpty,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    ObjectLocked,
    PreconditionFailed,
    StoreError,
)
from proxy.store.store import ObjectStore
from tests.sim.cluster import Lost, Proxy, SimCluster
from tests.sim.world import Violation, grid

T = TypeVar("T")
TIMEOUT_S = 60.0
"""What a client waits for an answer."""
REFUSALS = (NoSuchObject, NoSuchContainer, ContainerNotEmpty, PreconditionFailed, ObjectLocked)
"""Answers, though no good ones."""
Action = Callable[[Random, Proxy], Awaitable[None]]


class Clients(ABC):
    """All clients of a run."""

    def __init__(self, cluster: SimCluster, *, clients: int, pause_s: float) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._clients = clients
        self._pause_s = pause_s
        self._count = 0
        self.stopping = False

    @abstractmethod
    async def prepare(self) -> None:
        """Make what the actions need, before anything breaks."""

    @abstractmethod
    def _actions(self) -> list[tuple[int, Action]]:
        """What clients do, each with its weight."""

    async def run(self) -> None:
        """Until `stopping` is set and every client has come to the end of what it was doing."""
        async with trio.open_nursery() as nursery:
            for number in range(self._clients):
                nursery.start_soon(self._client, self._world.stream(f"client {number}"))

    async def _client(self, random: Random) -> None:
        actions = self._actions()
        weights = [weight for weight, _ in actions]
        while not self.stopping:
            await trio.sleep(grid(random.expovariate(1 / self._pause_s)))
            proxies = self._cluster.proxies
            if not proxies:
                continue
            proxy = proxies[random.choice(sorted(proxies))]
            _, action = random.choices(actions, weights)[0]
            await action(random, proxy)

    async def ask(
        self, what: str, proxy: Proxy, function: Callable[[ObjectStore], Awaitable[T]]
    ) -> T | StoreError | Lost:
        """One request, and its line in the trace."""
        self._count += 1
        number = self._count
        kind = what.partition(" ")[0]
        self._world.note(f"{number:4} {proxy.process} {what}")
        outcome: T | StoreError | Lost
        try:
            with trio.fail_after(TIMEOUT_S):
                outcome = await proxy.call(function)
        except (StoreError, Lost) as error:
            outcome = error
        except trio.TooSlowError:
            raise Violation(f"request {number} ({what}) was not answered within {TIMEOUT_S} s") from None
        said = f"{type(outcome).__name__} {outcome}" if isinstance(outcome, Exception) else _brief(outcome)
        self._world.note(f"{number:4} {what} -> {said}")
        self._world.counts[f"operation: {kind}"] += 1
        if isinstance(outcome, Exception) and not isinstance(outcome, REFUSALS):
            self._world.counts[f"unanswered: {type(outcome).__name__}"] += 1
        return outcome


def _brief(outcome: object) -> str:
    if isinstance(outcome, tuple):
        info, data = outcome
        return f"{_brief(info)}: {data[:24]!r}"
    if isinstance(outcome, ObjectInfo):
        degraded = ", degraded" if outcome.consistency.degraded else ""
        return f"{outcome.size_bytes} bytes of {outcome.version or outcome.timestamp}{degraded}"
    return type(outcome).__name__
