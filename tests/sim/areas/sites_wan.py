"""The network between two sites: a `Transport` that hands requests to a simulated proxy's S3 application.

It has outages, loses answers, and delivers requests long after their sender has given up. Sender and receiver die in the
middle of a request. A request that was sent arrives whatever becomes of its sender.

As a *plain* S3 server the receiver does not answer the probe. S3 has no degraded answers, so those become 503.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import zip_longest
from math import inf

import trio

from proxy.s3.request.replica_batches import BATCH, Entry, unpack_entries, unpack_results
from proxy.s3.request.replicas import REPLICA_HEADER
from proxy.sites.errors import RemoteError
from proxy.sites.transport import TIMEOUT_S, Body, Reply
from tests.proxy.s3.client import Answer
from tests.sim.cluster import Lost, SimCluster
from tests.sim.interruptions import Interruption, interrupted
from tests.sim.web import BrokenOff, make_request, send
from tests.sim.world import current

TROUBLES = ("an outage", "a lost answer", "a late request", "the sender dies", "the receiver dies")


@dataclass
class Exchange:
    """One request, and what became of it."""

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    body: bytes
    sent_s: float
    ended_s: float = inf
    reply: Reply = field(default_factory=Reply)
    ended: trio.Event = field(default_factory=trio.Event)
    entries: list[Exchange] = field(default_factory=list)
    """The PUTs of a batch. The checks see these in its place."""

    @property
    def refused(self) -> bool:
        """It has certainly changed nothing."""
        return 400 <= self.reply.status < 500


def _put_of(entry: Entry, batch: Exchange) -> Exchange:
    headers = dict(line.split(": ", 1) for line in entry.headers.decode().splitlines())
    return Exchange("PUT", f"{batch.path}/{entry.key.decode()}", "", headers, entry.data, batch.sent_s)


class Wan:
    """Shared by all senders. `watch` is called after each write."""

    def __init__(
        self, cluster: SimCluster, troubles: tuple[str, ...], watch: Callable[[], object], plain: bool
    ) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._random = cluster.world.stream("wan")
        self._troubles = troubles
        self._watch = watch
        self._plain = plain
        self._down_until_s = 0.0
        self.writes: list[Exchange] = []

    async def send(self, method: str, target: str, headers: Mapping[str, str], body: Body) -> Reply:
        """See Transport."""
        world, random = self._world, self._random
        sender = current.get() or self._cluster.proxies[0].process  # which sets up the links
        data = body if isinstance(body, bytes) else b""
        while not isinstance(body, bytes) and (piece := await body()):
            data += piece
        await trio.sleep(random.choice((0.01, 0.05, 0.2)))
        sender.check_alive()
        writes = method not in ("GET", "HEAD")
        trouble = self._draw_trouble(0.2 if writes else 0.01)
        if trouble == "an outage":
            self._down_until_s = world.now_s + random.choice((1.0, 6.0))
        if world.now_s < self._down_until_s:
            raise RemoteError("the remote does not answer")
        path, _, query = target.partition("?")
        exchange = Exchange(method, path, query, headers, data, world.now_s)
        if headers.get(REPLICA_HEADER.decode()) == BATCH:
            exchange.entries = [_put_of(entry, exchange) for entry in unpack_entries(data)]
            world.counts["operation: between sites: PUT in a batch"] += len(exchange.entries)
        if writes:
            self.writes += exchange.entries or [exchange]
        world.nursery.start_soon(self._deliver, exchange, trouble, sender.name)
        with trio.move_on_after(0.5 if trouble == "a late request" else TIMEOUT_S):
            await exchange.ended.wait()
        if trouble == "the sender dies" and sender.alive:
            self._cluster.die(sender, "before it hears the other site")
        sender.check_alive()
        if trouble == "a lost answer" or not exchange.reply.status:
            raise RemoteError("the remote has closed the connection")
        return exchange.reply

    async def aclose(self) -> None:
        """See Transport."""

    def overtaken(self, path: str) -> list[Exchange]:
        """The writes of a key that may have taken effect while another was under way, or after a later one."""
        writes = [one for one in self.writes if one.path == path and not one.refused]
        return [
            one
            for one in writes
            if any(other is not one and one.sent_s <= other.ended_s and other.sent_s <= one.ended_s for other in writes)
        ]

    def _draw_trouble(self, chance: float) -> str:
        if not self._cluster.faulty or not self._troubles or self._random.random() >= chance:
            return ""
        trouble = self._random.choice(self._troubles)
        self._world.counts[f"fault: between sites: {trouble}"] += 1
        return trouble

    async def _deliver(self, exchange: Exchange, trouble: str, sender: str) -> None:
        current.set(None)  # the request outlives its sender
        if trouble == "a late request":
            await trio.sleep(self._random.choice((1.0, 5.0, 15.0, 45.0)))
        with suppress(Lost, BrokenOff):
            answer = await self._serve(exchange, dies=trouble == "the receiver dies")
            exchange.reply = Reply(answer.status, answer.headers, answer.body)
        if self._plain:
            exchange.reply.headers.pop(REPLICA_HEADER.decode(), None)
            if "x-ringstead-consistency" in exchange.reply.headers:
                exchange.reply = Reply(503)
        exchange.ended_s = self._world.now_s
        results = unpack_results(exchange.reply.body) if exchange.entries else []
        for put, result in zip_longest(exchange.entries, results):
            put.reply, put.ended_s = Reply(result.status if result else 0), exchange.ended_s
            self._world.note(f"     in a batch: {put.path} {put.body[:10]!r} -> {result}")
        said = [exchange.headers.get(name, "") for name in (REPLICA_HEADER.decode(), "x-amz-tagging")]
        self._world.note(
            f"     {sender} sent at {exchange.sent_s:.2f} {exchange.method} {exchange.path}?{exchange.query} "
            f"{exchange.body[:10]!r} {' '.join(said)} -> {exchange.reply.status} "
            f"{exchange.reply.headers.get('x-amz-version-id', '')} {trouble}"
        )
        self._world.counts[f"operation: between sites: {exchange.method}"] += 1
        if exchange.method not in ("GET", "HEAD"):
            self._watch()
        exchange.ended.set()

    async def _serve(self, exchange: Exchange, *, dies: bool) -> Answer:
        if not (proxies := self._cluster.proxies):
            raise Lost
        proxy = proxies[self._random.choice(sorted(proxies))]
        request = make_request(exchange.method, exchange.path, exchange.query, exchange.body, exchange.headers)
        step = self._random.randint(1, 14) if dies else 0
        strike = partial(self._cluster.interrupt, proxy.process, Interruption("die", step))
        return await proxy.call(lambda _: interrupted(send(proxy.s3.handle, request), step, strike))
