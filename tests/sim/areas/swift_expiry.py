"""Objects that expire while clients rescue them, replace them, or delete them on condition of their time.

In some runs an expirer's deletion reaches one replica only, and the rescue the other two.

Invariants:
- An expired object can be opened until its delay is over by the clock of some machine. Then it is deleted.
- An acknowledged rescue or overwrite outlasts the expirer, and any DELETE with the old time in X-If-Delete-At.
- X-If-Delete-At with another time deletes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from random import Random

import trio

from proxy.removal.expiry import Expiry
from proxy.store.listings.expiry_queue import QueuedExpiry, row_name
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from tests.sim.areas.swift_clients import SwiftClients, is_certain, status_of
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.web_clients import succeeded
from tests.sim.world import BASE_US, Unsettled, Violation

OPEN = {"x-open-expired": "true"}
FAR_S = 4_000_000_000


@dataclass
class Expiring:
    """An object, under a name that is used once."""

    path: str
    due_s: int
    values: list[bytes] = field(default_factory=list)
    """The first expires; the others were meant to replace it."""
    rescue_tried: bool = False
    rescued: bool = False
    replaced: bool = False
    deletions: int = 0
    """Those with the right time that are under way, have succeeded, or may have."""
    deletions_unanswered: int = 0


class Expiries(SwiftClients):
    """The clients of the subject `expiry`."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._clients = 6
        self._objects: list[Expiring] = []
        self._names = 0
        self.split_objects(random, "expiring")

    async def prepare(self) -> None:
        """Make the container."""
        await super().prepare()
        await self.create("/expiring")

    def _actions(self) -> list[tuple[int, Action]]:
        return [(1, self._live)]

    async def _live(self, random: Random, proxy: Proxy) -> None:
        """Store an object, wait until about its end, and do several things to it at once."""
        self._names += 1
        one = Expiring(f"/expiring/{self._names}", proxy.store.now_us() // 10**6 + 2, [self.value(random)])
        outcome = await self.swift(proxy, "PUT", one.path, one.values[0], {"x-delete-at": str(one.due_s)})
        if not (succeeded(outcome) and is_certain(outcome)):
            return
        self._objects.append(one)
        await trio.sleep(random.choice((1.0, 2.0, 2.0, 3.0)) + self._cluster.shape.expired_s * random.choice((0, 1)))
        if self._split and random.random() < 0.5:
            await self._expire(self.on("minority", proxy), one)
            await self._rescue(random, self.on(random.choice(("majority", "both")), proxy), one)
            return
        actions = random.choices((self._rescue, self._delete, self._replace, self._read), (4, 2, 1, 3), k=2)
        await self.race(random, *(partial(action, one=one) for action in actions))
        await self._read(random, proxy, one)

    async def _expire(self, proxy: Proxy, one: Expiring) -> None:
        """What an expirer does with the object's row."""
        key = ObjectName(ACCOUNT, *one.path[1:].encode().split(b"/")).key
        row = QueuedExpiry(proxy.store.expiry_queue.shard_of(key), one.due_s, key, row_name(one.due_s, key), 1, 0)
        delay_us = int(self._cluster.shape.expired_s * 10**6)

        async def settle(store: ObjectStore) -> None:
            await Expiry(store, lambda: store.reached_us() - delay_us).settle(row, trio.lowlevel.checkpoint)

        await self.ask(f"expire {one.path}", proxy, settle)

    async def _rescue(self, random: Random, proxy: Proxy, one: Expiring) -> None:
        one.rescue_tried = True
        headers = OPEN | random.choice(({}, {"x-delete-at": str(FAR_S)}))
        outcome = await self.write(random, self.swift, proxy, "POST", one.path, b"", headers, what="rescue")
        if succeeded(outcome) and is_certain(outcome):
            one.rescued = True
            self._world.counts["an object is rescued"] += 1

    async def _delete(self, random: Random, proxy: Proxy, one: Expiring) -> None:
        right = random.random() < 0.7
        one.deletions += right
        one.deletions_unanswered += right
        headers = {"x-if-delete-at": str(one.due_s + (not right))}
        outcome = await self.write(random, self.swift, proxy, "DELETE", one.path, b"", headers)
        if succeeded(outcome) and not right:
            raise Violation(f"{one.path} was deleted on condition of a time that it never had")
        one.deletions -= right and status_of(outcome) == 412
        one.deletions_unanswered -= right and is_certain(outcome)

    async def _replace(self, random: Random, proxy: Proxy, one: Expiring) -> None:
        one.values.append(self.value(random))
        headers = random.choice(({}, {"if-none-match": "*"}))
        outcome = await self.write(random, self.swift, proxy, "PUT", one.path, one.values[-1], headers)
        one.replaced |= succeeded(outcome) and is_certain(outcome)

    async def _read(self, _: Random, proxy: Proxy, one: Expiring) -> int:
        stays = (one.rescued or one.replaced) and not one.deletions_unanswered
        outcome = await self.swift(proxy, "GET", one.path, headers=OPEN)
        if succeeded(outcome) and outcome.body not in one.values:
            raise Violation(f"{one.path} reads as {outcome.body[:16]!r}")
        if status_of(outcome) == 404:
            if stays and not one.deletions_unanswered:
                raise Violation(f"{one.path} was rescued or replaced, and is gone")
            ahead_s = max(machine.ahead_us_max for machine in self._cluster.machines) / 1e6
            if (
                not one.deletions
                and BASE_US / 1e6 + self._world.now_s + ahead_s < one.due_s + self._cluster.shape.expired_s
            ):
                raise Violation(f"{one.path} is gone before its delay is over")
        return status_of(outcome)

    async def check_healed(self) -> None:
        """What was rescued is there, and what nobody tried to rescue is not."""
        for one in self._objects:
            status = await self._read(Random(0), self.first_proxy, one)
            if status != 404 and (status != 200 or not (one.rescue_tried or len(one.values) > 1)):
                raise Unsettled(f"{one.path} has expired, and gives {status}")
