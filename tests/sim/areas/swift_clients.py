"""What the workloads of the area `swift` share: values, interrupted and racing requests, and how an answer is judged."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from hashlib import md5
from math import inf, nextafter
from random import Random
from typing import Any

import trio

from storage_node.wire.operations import SMALL_BYTES_MAX, DeleteByBallot, DeleteObject, DeleteReleased, PutObject
from tests.proxy.s3.client import Answer
from tests.sim.areas.setting_history import History
from tests.sim.clients import Action
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.splits import Side, Split
from tests.sim.web_clients import WebClients, must, succeeded
from tests.sim.world import Violation

Outcome = Answer | Exception
Send = Callable[..., Awaitable[Outcome]]
_COMMITS = (PutObject, DeleteObject, DeleteReleased, DeleteByBallot)
STEPS_MAX = 30
"""About how often a request of several writes waits."""


class SwiftClients(WebClients):
    """Clients of Swift's features. Some of their requests go through S3, which must show the same."""

    timeout_s = 280.0
    """These requests are made of several of the store's."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=3, pause_s=0.7)
        self._interrupted = self._world.choice("share interrupted", random.choice((0.0, 0.1, 0.25)))
        self._values = 0
        self._split: Split | None = None

    async def run(self) -> None:
        """Run the clients, with replication paused if names are split."""
        with self._split.lasting() if self._split else nullcontext():
            await super().run()

    def split_objects(self, random: Random, *containers: str) -> None:
        """In some runs, let writes to these containers reach one replica only, and other requests miss that one."""

        def concerns(side: Side, operation: Any) -> bool:
            named = any(f"{container}/".encode() in getattr(operation, "key", b"") for container in containers)
            return named and (side == "majority" or isinstance(operation, _COMMITS))

        if self._world.choice("split", random.random() < 0.35):
            self._split = Split(self._cluster, random, concerns)

    def anywhere(self, random: Random, proxy: Proxy) -> Proxy:
        """A process on any side of the split."""
        return self.on(random.choice(("minority", "majority", "both", "both")), proxy)

    def on(self, side: Side, proxy: Proxy) -> Proxy:
        """A process on that side of the run's split, if it has one."""
        return self._split.on(side, proxy) if self._split else proxy

    async def create(self, container: str, headers: Mapping[str, str] = {}) -> None:
        """Make a container, before anything breaks."""
        must(await self.swift(self.first_proxy, "PUT", container, headers=headers))

    def value(self, random: Random) -> bytes:
        """Bytes that no other write has. Some are too long for one frame."""
        self._values += 1
        return b"<value %05d>" % self._values + bytes(SMALL_BYTES_MAX * (random.random() < 0.05))

    def either(self, random: Random) -> Send:
        """Mostly Swift, sometimes S3."""
        return self.s3 if random.random() < 0.25 else self.swift

    async def write(self, random: Random, send: Send, proxy: Proxy, *request: object, **keywords: object) -> Outcome:
        """Send a request that may stall, be cut off or die at any step."""
        interruption = self.draw_interruption(random, self._interrupted, STEPS_MAX, (3.0, 3.0, 18.0))
        outcome = await send(proxy, *request, interruption=interruption, **keywords)
        if status_of(outcome) == 500 and send != self.s3:  # S3 has no other status for a missing segment
            raise Violation(f"an internal error: {outcome!r}")
        return outcome

    async def race(self, random: Random, *actions: Action) -> None:
        """Do all at about the same time, through any proxies."""

        async def run(action: Action, own: Random) -> None:
            await trio.sleep(own.choice((0.0, 0.0, 2**-8, 2**-6)))
            if proxies := self._cluster.proxies:
                await action(own, proxies[own.choice(sorted(proxies))])

        async with trio.open_nursery() as nursery:
            for action in actions:
                nursery.start_soon(run, action, Random(random.random()))

    async def change(self, history: History, value: object, request: Awaitable[Outcome]) -> Outcome:
        """Note a write of a name, and await it. One that was refused has not happened."""
        change = history.begin(value, self._world.now_s)
        outcome = await request
        if is_certain(outcome) and succeeded(outcome):
            # On one machine a request can take no virtual time, and would then count as its own successor.
            change.acknowledged_s = max(self._world.now_s, nextafter(change.began_s, inf))
        elif 400 <= status_of(outcome) < 500 and value is not None:
            history.changes.remove(change)
        return outcome

    def possible(self, history: History, outcome: Outcome, began_s: float) -> set:
        """What a read that began then may have met. A degraded one may have met anything that was ever written."""
        return history.possible(began_s if is_certain(outcome) else 0.0)


def status_of(outcome: Outcome) -> int:
    """0 without an answer."""
    return outcome.status if isinstance(outcome, Answer) else 0


def is_certain(outcome: Outcome) -> bool:
    """Whether the answer rests on majorities."""
    return 0 < status_of(outcome) < 500 and "x-ringstead-consistency" not in outcome.headers


def etag_of(value: bytes) -> str:
    return md5(value, usedforsecurity=False).hexdigest()
