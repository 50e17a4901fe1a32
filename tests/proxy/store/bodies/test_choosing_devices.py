"""Which devices get the fragments of an upload while some are full, fenced or busy."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from proxy.store.bodies import upload
from storage_node.device.files.disk import RealDisk
from storage_node.wire.operations import GetStatistics
from storage_node.wire.settings import ClientSettings
from tests.storage_node.served_devices import until
from tests.support.bodies import MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.small_cluster import small_cluster

DATA = some_bytes(2 * MIB + 70_001)


class FullDisk(RealDisk):
    def free_bytes(self, path):
        return 1024 * MIB, MIB // 2


@pytest.mark.medium
@pytest.mark.parametrize("size_bytes", [MIB, len(DATA)], ids=["short", "long"])
async def test_a_spare_stands_in_for_a_full_device(size_bytes):
    """Otherwise each upload would be read back and stored replicated, and could never be encoded."""
    async with small_cluster(9) as small:
        await make_bucket(small)
        node, client = small.nodes[0], small.cluster.replicas[0].client
        await small.stop(node)
        node.disk, node.settings = FullDisk(), replace(node.settings, free_bytes_min=MIB)
        await small.start(node)
        client.note_state((await client.call(GetStatistics())).statistics)
        for number in range(12):
            body = (await put(small, b"%d" % number, DATA[:size_bytes])).storage.body
            assert body is not None
        assert len(all_fragments(small)) == 6 * 12


async def test_a_device_that_was_full_is_tried_if_there_is_no_spare():
    """It may have room again, and replicas would need more."""
    async with small_cluster() as small:
        await make_bucket(small)
        client = small.cluster.replicas[0].client
        client.note_state((await client.call(GetStatistics())).statistics._replace(full="it was"))
        assert (await put(small, b"o", DATA)).storage.body is not None
        assert await get(small, b"o") == DATA


async def test_an_upload_waits_its_turn_while_all_devices_are_busy(monkeypatch):
    """Replicas would wait for the same connections, and then send twice the bytes."""
    monkeypatch.setattr(upload, "STRAGGLER_S", 0.0)
    async with small_cluster() as small:
        await make_bucket(small)
        clients = [replica.client for replica in small.cluster.replicas.values()]
        count = ClientSettings().bulk_connections_max
        others = [await client.open_write() for client in clients for _ in range(count)]
        for other in others:
            other.lend()

        async def make_room():
            await until(lambda: any(client.shares.waiting_count for client in clients))
            monkeypatch.setattr(upload, "STRAGGLER_S", 30.0)
            for other in others:
                await other.abort()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(make_room)
            assert (await put(small, b"o", DATA)).storage.body is not None
