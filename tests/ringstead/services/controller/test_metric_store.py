"""Blocks of metrics on real storage nodes."""

from __future__ import annotations

from random import Random

import pytest

from ringstead.services.controller.metric_store import StoreMetrics
from scheduler.drivers.hypervisor import TryAgain
from tests.support.small_cluster import small_cluster


async def test_objects_are_read_in_slices_and_a_minority_acknowledges_nothing() -> None:
    """A slice may reach beyond the end, and a deletion may be repeated."""
    async with small_cluster(3, local=False) as cluster:
        store = StoreMetrics(cluster.store)
        assert await store.names() == []
        for data in (b"small", Random(1).randbytes(300_000)):
            await store.put(name := str(len(data)), data)
            assert await store.names() == [name]
            for start, stop in ((0, None), (0, 1044), (2, 4), (200_000, 400_000)):
                assert await store.get(name, start, stop) == data[start:stop]
            await store.delete(name)
            await store.delete(name)
            assert await store.get(name) is None
        for node in list(cluster.nodes.values())[1:]:
            await node.stop()
        with pytest.raises(TryAgain):
            await store.put("late", b"data")
        with pytest.raises(TryAgain):
            await store.names()
