"""The move from hashed to balanced placement groups, over real devices."""

from __future__ import annotations

import pytest

from ring.builder.move_preview import preview
from ring.builder.new_ring import build_ring
from ring.layouts import Groups
from ring.moves import MoveOrders
from tests.support.bodies import MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import daemon_node, places
from tests.support.moved_groups import bodies_in_moved_groups, unequal
from tests.support.small_cluster import ring_devices, small_cluster


@pytest.mark.medium
async def test_balancing_copies_one_fragment_of_a_changed_group():
    """Bodies are readable under either ring all the time, the move waits for them, and each index ends in its position."""
    new = build_ring(unequal(ring_devices(7)), part_power=6, replicas=3, seed=5, epoch=3)
    old = new.changed(epoch=2, balanced_groups=False)
    objects = {b"o%d" % number: some_bytes(MIB // 2, number) for number in range(5)}
    settled, orders = [], [MoveOrders(paused=True)]
    assert not preview(old, new, {}).replicas

    async with small_cluster(7) as small:

        async def assert_readable() -> None:
            for rings in ((old,), (new, old)):
                small.adopt(*rings)
                assert {name: await get(small, name) for name in objects} == objects

        small.adopt(old)
        await make_bucket(small)
        with bodies_in_moved_groups(new):
            for name, data in objects.items():
                await put(small, name, data)
        async with daemon_node(small, on_moved=settled.append, move_orders=lambda: orders[0]) as node:
            await node.adopt(small, new, old)
            await node.rebuilder.run_round()
            await assert_readable()
            orders[0] = MoveOrders()
            for _ in range(3):
                await node.replicator.run_round()
            assert not settled
            await node.rebuilder.run_round()
            await node.replicator.run_round()
            figures = node.rebuilder.statistics()
        assert (settled, figures.rebuilt, figures.moved) == ([3], 0, len(objects))
        assert figures.written_bytes == len(objects) * all_fragments(small)[0].body.fragment_bytes
        for body_id, copies in places(small).items():
            assert copies == list(enumerate(device.id for device in Groups.of(new).home(int.from_bytes(body_id[:2]))))
        await assert_readable()
