"""Bugs for the area `policies` to find. Each leaves out one step of docs/decisions/records-name-bodies.md."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import AsyncMock, patch

from proxy.store.bodies import owners
from proxy.store.bodies.fragments import Fragment
from proxy.store.bodies.owners import Use
from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.everyone import UNLOCKED
from storage_node.device.writes import decide
from storage_node.wire.operations import Written


def freeing_asks_a_majority() -> AbstractContextManager[object]:
    """A body is unused once its lock is gone and a majority's newest entry does not name it."""

    async def prove(cluster: Cluster, fragment: Fragment) -> Use:
        placement = cluster.place(fragment.record_key)
        await owners._check_unlocked(cluster, placement.primaries, fragment, UNLOCKED)
        entries = await owners._entries(cluster, placement.primaries, fragment)
        unnamed_count = sum(not owners._names([entry], fragment) for entry in entries)
        return Use.UNNAMED if unnamed_count >= placement.need else Use.NAMED

    async def use_of(cluster: Cluster, fragment: Fragment) -> Use:
        try:
            return await prove(cluster, fragment)
        except Unavailable:
            return Use.UNKNOWN

    return patch("proxy.store.bodies.freeing.use_of", use_of)


def freeing_ignores_the_lock() -> AbstractContextManager[object]:
    """A body is unused if no device names it, although its writer may still hold the lock."""
    return patch.object(owners, "_check_unlocked", AsyncMock())


def any_readable_body_is_acknowledged() -> AbstractContextManager[object]:
    """K fragments are enough for the record to be written."""
    return patch("proxy.store.writes.body_commits.is_safe", lambda *_: True)


def update_ignores_the_body() -> AbstractContextManager[object]:
    """A device applies new metadata to a version, whichever body its own entry names."""
    update = decide.Decider._update_object

    def blind(decider: decide.Decider, operation: Any, **options: bool) -> Written:
        with patch.object(decide, "body_id_of", lambda _: b""):
            return update(decider, operation, **options)

    return patch.object(decide.Decider, "_update_object", blind)
