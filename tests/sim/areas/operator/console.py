"""The operator's terminal: commands, `status`, and waiting. Every verdict that it reads is compared with the devices."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from random import Random
from typing import TypeVar

import trio

from proxy.monitoring.health.asking import ask_statistics, states_of, up_in
from proxy.monitoring.health.bodies import BodyCounts
from proxy.monitoring.health.census import CensusTaker
from proxy.monitoring.health.verdict import HealthVerdict, Level, judge
from proxy.sites.errors import RemoteError, SiteError
from proxy.store.model import PolicyRefused, StoreError
from proxy.store.store import ObjectStore
from ringstead.errors import RingsteadError
from tests.sim.areas.operator.cluster import OperatedCluster
from tests.sim.areas.operator.devices import Holdings
from tests.sim.areas.operator.objects import Item, ObjectClients
from tests.sim.cluster import Lost, Proxy
from tests.sim.world import Violation

T = TypeVar("T")
POLL_S = 6.0
PATIENCE_S = 400.0
"""For anything that should end by itself, with the faults that may still come."""
STALE_S = 30.0
"""How long `status` may overlook a missing copy: it learns of one from the replicator's rounds. It counts fragments itself,
so it may overlook a missing one only once: the devices are read a moment later than its census."""


class Refused(Violation):
    """A command has said no. That fails the run, unless its caller allows for it."""


class Console:
    """Commands run in any proxy, on the product's own functions."""

    def __init__(self, cluster: OperatedCluster, clients: ObjectClients, random: Random) -> None:
        self.cluster = cluster
        self.clients = clients
        self.world = cluster.world
        self.random = random
        self.verdict: HealthVerdict | None = None
        """The last that `status` gave."""
        self._asked_s = -1.0
        self._overlooked_since_s: dict[bytes, float] = {}

    def note(self, text: str) -> None:
        """Add a line to the trace, and count it by the words before its colon."""
        self.world.note(f"     operator: {text}")
        self.world.counts[f"operator: {text.partition(':')[0]}"] += 1

    async def proxy(self) -> Proxy:
        """Any that runs."""
        while not self.cluster.proxies:
            await trio.sleep(1.0)
        return self.cluster.proxies[self.random.choice(sorted(self.cluster.proxies))]

    async def ask(self, work: Callable[[ObjectStore], Awaitable[T]]) -> T | None:
        """Try a command once; None if the cluster could not answer. Raises Refused."""
        try:
            return await (await self.proxy()).call(work)
        except (RingsteadError, PolicyRefused, SiteError) as error:
            if isinstance(error, RemoteError) or str(error).endswith("try again"):
                return None
            raise Refused(str(error)) from error
        except (StoreError, Lost):
            return None

    async def command(self, what: str, work: Callable[[ObjectStore], Awaitable[object]]) -> None:
        """Repeat a command until the cluster answers. Raises Refused."""

        async def done(store: ObjectStore) -> bool:
            await work(store)
            return True

        async def pending() -> str:
            return "" if await self.ask(done) else "the cluster does not answer"

        self.note(what)
        try:
            await self.until(what, pending)
        except Refused as error:
            self.note(f"is refused: {error}")
            raise Refused(f"{what} is refused: {error}") from error

    async def store(self, kind: str, key: str = "") -> Item:
        """Have a client store an item, however many attempts that takes."""
        stored: list[Item] = []

        async def pending() -> str:
            item = await self.clients.store(self.random, await self.proxy(), kind, key)
            stored.extend([item] if item else [])
            return "" if item else "it is not acknowledged"

        await self.until(f"storing an object ({kind})", pending)
        return stored[0]

    # ----------------------------------------------------------------------------------------------------------- waiting

    async def until(self, what: str, pending: Callable[[], Awaitable[str]]) -> None:
        """Watch `status` until `pending` gives no reason to wait. Raises Violation if that takes too long."""
        deadline_s = self.world.now_s + self.world.choice("patience_s", PATIENCE_S)
        while reason := await pending():
            if self.world.now_s > deadline_s:
                raise Violation(f"{what} does not end: {reason}; status says: {self.verdict}")
            await self.watch(POLL_S)

    async def watch(self, seconds: float) -> None:
        """Let time pass, and look at `status` now and then."""
        end_s = self.world.now_s + seconds
        while self.world.now_s < end_s:
            await trio.sleep(min(POLL_S, seconds))
            await self.status()

    # ------------------------------------------------------------------------------------------------------------ status

    async def status(self) -> HealthVerdict | None:
        """Ask for the verdict, and check it. None if the proxy died meanwhile."""
        if self._asked_s == self.world.now_s:
            return self.verdict
        items = self.clients.kept()
        if (verdict := await self.ask(self._verdict)) is None:
            return None
        if str(verdict) != str(self.verdict):
            self.world.note(f"     status: {verdict}")
        self.verdict, self._asked_s = verdict, self.world.now_s
        self._check(verdict, [item for item in self.clients.kept() if item in items and not item.upload_id])
        return verdict

    async def _verdict(self, store: ObjectStore) -> HealthVerdict:
        """The inputs of `ringstead status`. Only the daemons' figures are fetched without their sockets."""
        cluster, keepers = store.cluster, self.cluster.keepers
        states = states_of(cluster, await ask_statistics(cluster))
        census = await CensusTaker(store).take(up_in(states))
        counts = BodyCounts.total([keeper.rebuilder.statistics()._asdict() for keeper in keepers.values()])
        unsettled = keepers[0].replicator.statistics().backlog
        return judge(cluster.rings, states, unsettled=unsettled, census=replace(census, counts=counts))

    def _check(self, verdict: HealthVerdict, items: list[Item]) -> None:
        """A verdict that begins "all data has" allows no lost object. One without a "but" allows no missing copy."""
        overlooked, self._overlooked_since_s = self._overlooked_since_s, {}
        if verdict.level > Level.ATTENTION or not (holdings := Holdings(self.cluster)).complete:
            return
        self.world.counts["status says that data is safe"] += 1
        for item in items:
            for piece in holdings.pieces(item.record_key):
                if piece.lost:
                    raise Violation(f"status says '{verdict}', but {item} is lost: {piece}")
                if verdict.level == Level.WELL and piece.records_needed > verdict.wanted:
                    raise Violation(f"status says '{verdict}', but a body would outlive its records: {piece}")
                if verdict.level == Level.WELL and not piece.is_whole(verdict.wanted):
                    since_s = self._overlooked_since_s[piece.key] = overlooked.get(piece.key, self.world.now_s)
                    if self.world.now_s - since_s > (STALE_S if piece.has_its_fragments else 0.0):
                        raise Violation(f"status has said '{verdict}' since {since_s:.0f} s, but {piece}")
