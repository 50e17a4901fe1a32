"""Turns changes of objects into messages, and queues them for their targets.

Problem: a client's write must not wait for a webhook, and the event must survive the proxy and a target that is down for
days.

Idea: the message is a row in the target's queue, on a majority of replicas before the client is answered. The notifier
daemon sends it. Who caused the change comes in a context variable, so that the store's methods need no argument for it.

Rejected: a queue in a folder of each proxy (it dies with that disk); a second row before the change (it doubles the cost,
and a client that got no answer repeats its request anyway).

Source: "Event message structure" in the Amazon S3 User Guide.

Invariant: every request that was answered with success has its events queued.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Final, NamedTuple
from urllib.parse import quote_plus

import orjson

from proxy.store.cache import Cache
from proxy.store.events.rules import Rule, rules_of
from proxy.store.events.targets import Target, Targets
from proxy.store.listings.containers import CACHE_S, Containers
from proxy.store.model import ObjectInfo
from proxy.store.names import ObjectName
from storage_node.timestamp import microseconds


class Origin(NamedTuple):
    """Who causes changes, and what their events are called."""

    principal: str = "ringstead"
    address: str = ""
    request_id: str = ""
    region: str = ""
    created: str = "ObjectCreated:Put"
    updated: str = ""
    """Empty: new metadata makes no event."""
    removed: str = "ObjectRemoved"


ORIGIN: Final[ContextVar[Callable[[], Origin]]] = ContextVar("origin", default=Origin)
"""A function, because most requests make no event and should not pay for describing themselves."""


@contextmanager
def expiring() -> Iterator[None]:
    """Deletions in this block are reported as expirations."""
    token = ORIGIN.set(lambda: Origin(removed="LifecycleExpiration"))
    try:
        yield
    finally:
        ORIGIN.reset(token)


class Event(NamedTuple):
    """Something that happened to an object."""

    name: str
    target: ObjectName
    timestamp: int
    """Orders the events of one object."""
    version: str = ""
    size_bytes: int | None = None
    etag: str = ""
    storage_class: str = ""
    """That a transition has given it."""


class Publisher:
    """Queues the events of one process."""

    def __init__(self, containers: Containers) -> None:
        self._containers = containers
        self.targets = Targets(containers)
        self._cache: Cache[dict[str, Target]] = Cache(lambda: containers.cluster.monotonic(), CACHE_S)

    async def publish(self, event: Event, origin: Origin) -> None:
        """Queue a message for each rule that matches. Raises Unavailable."""
        account, _, key = event.target
        for rule in rules_of(self._containers.last_settings(event.target).notifications):
            if rule.matches(event.name, key) and await self.may_use(account, rule.target):
                name = b"%016x" % self._containers.cluster.clock.stamp()
                await self.targets.queue(rule.target).put(name, message(event, origin, rule))

    async def written(self, target: ObjectName, info: ObjectInfo, *, created: bool) -> None:
        """Publish a new object, or a change of its metadata. Raises Unavailable."""
        if target.container in self._containers.watched:
            origin = ORIGIN.get()()
            name, timestamp = (origin.created, info.timestamp) if created else (origin.updated, info.meta_timestamp)
            await self.publish(Event(name, target, timestamp, info.version, info.size_bytes, info.etag), origin)

    async def removed(self, target: ObjectName, timestamp: int, version: str = "", *, marker: bool = False) -> None:
        """Publish a deletion, or a new delete marker. Raises Unavailable."""
        origin = ORIGIN.get()()
        name = f"{origin.removed}:{'DeleteMarkerCreated' if marker else 'Delete'}"
        await self.publish(Event(name, target, timestamp, version), origin)

    async def may_use(self, account: str, name: str) -> bool:
        """Whether the target exists and is open to the account. "No" never comes from the cache. Raises Unavailable."""
        for _ in range(2):
            target = (await self._cache.get("", lambda _: self.targets.all())).get(name)
            if target is not None and target.is_open_to(account):
                return True
            self._cache.expire("")
        return False


def message(event: Event, origin: Origin, rule: Rule) -> bytes:
    """The JSON that the target receives."""
    account, container, key = event.target
    bucket = container.decode()
    described = {
        "key": quote_plus(key, safe="/"),
        "size": event.size_bytes,
        "eTag": event.etag,
        "versionId": event.version,
        "sequencer": f"{event.timestamp:016X}",
    }
    time = datetime.fromtimestamp(microseconds(event.timestamp) / 1e6, UTC)
    record = {
        "eventVersion": "2.3",
        "eventSource": "aws:s3",
        "awsRegion": origin.region,
        "eventTime": time.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        "eventName": event.name,
        "userIdentity": {"principalId": origin.principal},
        "requestParameters": {"sourceIPAddress": origin.address},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": "ringstead"},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule.id,
            "bucket": {
                "name": bucket,
                "ownerIdentity": {"principalId": account.removeprefix("AUTH_")},
                "arn": f"arn:aws:s3:::{bucket}",
            },
            "object": {name: value for name, value in described.items() if value not in (None, "")},
        },
    }
    if event.storage_class:
        record["lifecycleEventData"] = {"transitionEventData": {"destinationStorageClass": event.storage_class}}
    return orjson.dumps({"Records": [record]})
