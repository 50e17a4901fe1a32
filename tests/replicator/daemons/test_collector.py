"""The collector over real devices."""

from __future__ import annotations

import trio

from tests.support.bodies import ACCOUNT, BUCKET, MIB, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import daemon_node, places
from tests.support.small_cluster import small_cluster


async def test_replaced_and_deleted_bodies_are_freed_from_notes():
    """Without a sweep, only the body of the object that is left remains."""
    async with small_cluster() as small, daemon_node(small) as node:
        await make_bucket(small)
        for seed, name in enumerate((b"kept", b"kept", b"deleted")):
            await put(small, name, some_bytes(MIB, seed))
        await small.store.delete_object(ACCOUNT, BUCKET, b"deleted")
        with trio.fail_after(30):
            while len(places(small)) > 1 or node.collector.statistics().backlog:
                await node.collector.look()
                await trio.sleep(0.01)
        assert (node.collector.statistics().freed, node.collector.statistics().swept) == (2, 0)
        assert await get(small, b"kept") == some_bytes(MIB, 1)
