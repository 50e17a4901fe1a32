"""Bodies while devices leave the ring or are put back to an older state."""

from __future__ import annotations

import shutil

import pytest

from proxy.store.bodies.upload import FragmentUpload
from proxy.store.model import PutObjectRequest, Unavailable
from proxy.store.names import ObjectName
from proxy.store.policies.policy import REPLICATED
from ring.builder.new_ring import build_ring
from storage_node.wire.client import DeviceClient
from tests.support.bodies import ACCOUNT, BUCKET, CODED, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import daemon_node
from tests.support.small_cluster import ring_devices, small_cluster

DATA = some_bytes(MIB + 70_001)
NAME = ObjectName(ACCOUNT, BUCKET, b"o")
WITHOUT_THE_FIRST_THREE = build_ring(ring_devices(9)[3:], part_power=6, replicas=3, seed=5, epoch=2)


@pytest.mark.medium
async def test_devices_that_leave_the_ring_during_an_upload_do_not_count():
    """The move did not see their fragments, so the operator may pull them."""
    async with small_cluster(9, in_ring=6) as small, daemon_node(small) as node:
        await make_bucket(small)

        class Slow:
            length = None

            def __init__(self):
                self.pieces = [DATA, DATA]

            async def read(self):
                if not self.pieces:
                    await node.adopt(small, WITHOUT_THE_FIRST_THREE, small.cluster.ring)
                    await node.replicator.run_round()
                    small.adopt(WITHOUT_THE_FIRST_THREE)
                    await small.until_connected(connected=True, nodes=list(small.nodes.values())[3:])
                return self.pieces.pop() if self.pieces else b""

        await small.store.put_object(*NAME, Slow(), PutObjectRequest())
        for number in range(3):
            await small.nodes[number].stop()
        assert await get(small, b"o") == DATA + DATA


async def test_an_upload_opens_while_devices_leave_the_ring(monkeypatch):
    """Spares are chosen by the ring that the upload began with, and some of them are gone."""
    async with small_cluster(9) as small:
        upload, open_write = FragmentUpload(small.cluster, CODED), DeviceClient.open_write
        home = small.cluster.groups.home(upload.body.group)
        await small.stop(small.nodes[home[0].id])

        async def change_the_ring(client):
            small.adopt(build_ring(home, part_power=6, replicas=3, seed=5, epoch=2))
            return await open_write(client)

        monkeypatch.setattr(DeviceClient, "open_write", change_the_ring)
        assert not await upload.open()


@pytest.mark.medium
async def test_metadata_from_a_degraded_read_do_not_bring_a_freed_body_back():
    """The only replica that answers was restored from before a transition. Later metadata would make its entry win."""
    async with small_cluster(local=False) as small:
        await make_bucket(small)
        await put(small, b"o", DATA)
        restored, *others = small.primaries(NAME.key)
        await small.stop(restored)
        backup = shutil.copytree(restored.path, restored.path.with_name("backup"))
        await small.start(restored)
        await small.store.convert_version(NAME, REPLICATED)
        async with daemon_node(small) as node:
            while all_fragments(small):
                await node.collector.sweep()
        await small.stop(restored, *others)
        shutil.rmtree(restored.path)
        backup.rename(restored.path)
        await small.start(restored)
        with pytest.raises(Unavailable):
            await small.store.update_object(*NAME, {"meta:a": "b"}, None)
        await small.start(*others)
        async with daemon_node(small, writer=3) as node:
            await node.replicator.run_round()
        assert await get(small, b"o") == DATA
