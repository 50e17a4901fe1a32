"""Simulated clients: each draws one action after the other and sends it through any proxy. Workloads supply the actions."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from functools import partial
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
from tests.proxy.s3.client import Answer
from tests.sim.cluster import Lost, Proxy, SimCluster
from tests.sim.interruptions import Interruption, interrupted
from tests.sim.web import BrokenOff
from tests.sim.world import Violation, grid

T = TypeVar("T")
REFUSALS = (NoSuchObject, NoSuchContainer, ContainerNotEmpty, PreconditionFailed, ObjectLocked)
"""Answers, though no good ones."""
Action = Callable[[Random, Proxy], Awaitable[None]]


class Clients(ABC):
    """All clients of a run."""

    timeout_s = 60.0
    """How long a client waits for an answer. A request that takes longer fails the run."""
    expected: tuple[type[Exception], ...] = (StoreError, Lost, BrokenOff)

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

    @abstractmethod
    async def check_healed(self) -> None:
        """The last look, once replicas agree. Raises Violation, or Unsettled to be called again later."""

    async def run(self) -> None:
        """Until `stopping` is set and every client has come to the end of what it was doing."""
        async with trio.open_nursery() as nursery:
            for number in range(self._clients):
                nursery.start_soon(self._client, self._world.stream(f"client {number}"))

    async def last_for(self, busy_s: float) -> None:
        """Return when the clients and the faults are to stop."""
        await trio.sleep(busy_s)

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

    def draw_interruption(
        self, random: Random, chance: float, steps_max: int, seconds: tuple[float, ...] = (3.0, 20.0, 70.0)
    ) -> Interruption | None:
        """With that chance, an interruption within a request's first `steps_max` steps. None outside the time of faults."""
        if random.random() >= chance or not self._cluster.faulty:
            return None
        kind = random.choice(("stall", "stall", "cut", "cut", "die"))
        return Interruption(kind, random.randint(1, steps_max), random.choice(seconds))

    async def ask(
        self,
        what: str,
        proxy: Proxy,
        function: Callable[[ObjectStore], Awaitable[T]],
        interruption: Interruption | None = None,
    ) -> T | Exception:
        """One request, and its line in the trace. The errors in `expected` are returned; others fail the run."""
        timeout_s = self.timeout_s + (interruption.seconds if interruption else 0.0)

        async def request(store: ObjectStore) -> T:
            if interruption is None:
                return await function(store)
            strike = partial(self._cluster.interrupt, proxy.process, interruption)
            return await interrupted(function(store), interruption.step, strike)

        self._count += 1
        number = self._count
        kind = what.partition(" ")[0]
        self._world.note(f"{number:4} {proxy.process} {what}")
        outcome: T | Exception
        try:
            with trio.fail_after(timeout_s):
                outcome = await proxy.call(request)
        except self.expected as error:
            outcome = error
        except trio.TooSlowError:
            raise Violation(f"request {number} ({what}) was not answered within {timeout_s} s") from None
        said = f"{type(outcome).__name__} {outcome}" if isinstance(outcome, Exception) else _brief(outcome)
        self._world.note(f"{number:4} {what} -> {said}")
        self._world.counts[f"operation: {kind}"] += 1
        if isinstance(outcome, Exception) and not isinstance(outcome, REFUSALS):
            self._world.counts[f"unanswered: {type(outcome).__name__}"] += 1
        if isinstance(outcome, Answer) and outcome.status >= 500:
            self._world.counts[f"unanswered: {outcome.status}"] += 1
        return outcome


def _brief(outcome: object) -> str:
    if isinstance(outcome, Answer):
        code = re.search(rb"<Error>.*?<Code>(.*?)</Code>", outcome.body[:4096], re.DOTALL)
        said = code[1].decode() if code else f"{len(outcome.body)} bytes: {outcome.body[:24]!r}"
        return f"{outcome.status} {said} {outcome.headers.get('x-amz-version-id', '')}".rstrip()
    if type(outcome) is tuple and len(outcome) == 2 and isinstance(outcome[0], ObjectInfo):
        info, data = outcome
        return f"{_brief(info)}: {data[:24]!r}"
    if isinstance(outcome, ObjectInfo):
        degraded = ", degraded" if outcome.consistency.degraded else ""
        return f"{outcome.size_bytes} bytes of {outcome.version or outcome.timestamp}{degraded}"
    return type(outcome).__name__
