"""The rebuilder over real devices."""

from __future__ import annotations

from tests.support.bodies import MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import all_at_home, daemon_node, places, wipe
from tests.support.small_cluster import SmallCluster, small_cluster


async def fill(small: SmallCluster, count: int = 4, size_bytes: int = MIB + 77) -> dict[bytes, bytes]:
    await make_bucket(small)
    objects = {b"o%d" % number: some_bytes(size_bytes, number) for number in range(count)}
    for name, data in objects.items():
        await put(small, name, data)
    return objects


async def assert_readable(small: SmallCluster, objects: dict[bytes, bytes]) -> None:
    for name, data in objects.items():
        assert await get(small, name) == data


async def test_a_wiped_zone_is_rebuilt_from_k_fragments():
    """Both lost fragments of a body come from one read of K others, keep its timestamp, and can stand in for others."""
    async with small_cluster(local=False) as small:
        objects = await fill(small)
        before = places(small), {(one.body.id, one.timestamp) for one in all_fragments(small)}
        fragment_bytes = all_fragments(small)[0].body.fragment_bytes
        await wipe(small, small.nodes[0], small.nodes[3])
        async with daemon_node(small) as node:
            await node.rebuilder.run_round()
            figures = node.rebuilder.statistics()
            await node.replicator.run_round()
        assert (figures.rebuilt, figures.moved, figures.degraded, figures.backlog) == (8, 0, 0, 0)
        assert (figures.read_bytes, figures.written_bytes) == (4 * 4 * fragment_bytes, 8 * fragment_bytes)
        assert all_at_home(small)
        assert (places(small), {(one.body.id, one.timestamp) for one in all_fragments(small)}) == before
        await small.stop(small.nodes[1], small.nodes[4])
        await assert_readable(small, objects)
