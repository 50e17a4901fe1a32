"""Delivers queued events to their targets (a `replicator.daemons.queue_worker.Queues`).

The node with the first reachable device of a queue sends its messages, oldest first and one at a time.

Invariant: a message leaves the queue only after its target has confirmed it. So it arrives at least once.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

import msgpack
import trio

from proxy.concurrency import for_each
from proxy.reports.senders import Endpoint, NotDelivered, sender_for
from proxy.store.encryption.sealing import Sealer
from proxy.store.events.targets import Target, Targets
from proxy.store.model import StoreError
from ringstead_common.cluster_keys import ClusterKeys
from storage_node.timestamp import microseconds
from storage_node.wire.operations import Row

BATCH: Final = 100
"""Messages that share a connection and leave the queue together. A crash repeats at most so many."""


class Notifier:
    """The queues of all targets."""

    def __init__(self, targets: Targets, cluster_key: bytes | ClusterKeys) -> None:
        self.targets = targets
        self.has_targets = True
        """False if `waiting` last found none in the cluster."""
        self._sealer = Sealer(cluster_key, b"ringstead event targets")

    async def register(self, name: str, endpoint: Endpoint, projects: Sequence[str] = ()) -> Target:
        """Add or replace a target. Raises Unavailable."""
        url = urlsplit(endpoint.url)
        sealed = self._sealer.seal(msgpack.packb(endpoint), name.encode())
        target = Target(name, f"{url.scheme}://{url.netloc.rpartition('@')[2]}", tuple(projects), sealed)
        await self.targets.put(target)
        return target

    async def discard(self, name: str) -> None:
        """Forget a target, and the events that wait for it. Raises Unavailable."""
        await self.targets.remove(name)
        queue = self.targets.queue(name)
        while rows := await queue.page(1000):
            await for_each(rows, queue.remove, 100)

    def endpoint(self, target: Target) -> Endpoint:
        """How to reach a target."""
        return Endpoint(*msgpack.unpackb(self._sealer.open(target.sealed, target.name.encode())))

    async def backlog(self, name: str) -> tuple[int, int] | None:
        """How many messages wait, and since when (microseconds since 1970); None if none does. Raises Unavailable."""
        queue = self.targets.queue(name)
        first = await queue.page(1)
        return (max(1, await queue.count()), microseconds(first[0].timestamp)) if first else None

    async def waiting(self) -> Mapping[str, tuple[int, int]] | None:
        """See Queues."""
        try:
            targets = await self.targets.all()
            self.has_targets = bool(targets)
            names = [name for name in targets if self.targets.queue(name).is_led_here()]
            return {name: backlog for name in names if (backlog := await self.backlog(name))}
        except StoreError:
            return None

    async def work(self, name: str, take: Callable[[float], Awaitable[None]]) -> str:
        """See Queues."""
        queue = self.targets.queue(name)
        try:
            while queue.is_led_here() and (rows := await queue.page(BATCH)):
                await take(len(rows))
                target = (await self.targets.all()).get(name)
                if target is None:
                    break
                sent, problem = await trio.to_thread.run_sync(
                    _send, self.endpoint(target), rows, abandon_on_cancel=True
                )
                await for_each(rows[:sent], queue.remove, sent)
                if problem:
                    return problem
        except StoreError as error:
            return str(error)
        return ""


def _send(endpoint: Endpoint, rows: Sequence[Row]) -> tuple[int, str]:
    """How many messages were confirmed, and why the next one was not."""
    sender = sender_for(endpoint)
    try:
        for index, row in enumerate(rows):
            try:
                sender.send(row.payload)
            except NotDelivered as error:
                return index, str(error)
        return len(rows), ""
    finally:
        sender.close()
