"""The collector over real devices."""

from __future__ import annotations

import pytest
import trio

from proxy.store.bodies import freeing
from proxy.store.bodies.fragments import Fragment
from proxy.store.bodies.owners import Use, use_of
from proxy.store.bodies.upload import FragmentUpload
from proxy.store.streams import BytesBody
from storage_node.device.files import suspects
from storage_node.server.server import StorageServer
from storage_node.wire.operations import FoundRings, HeldRing, Status
from tests.support.bodies import ACCOUNT, BUCKET, CODED, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import DaemonNode, daemon_node, places, settings
from tests.support.small_cluster import SmallCluster, small_cluster

KEY = b"/AUTH_test/coded/o"


async def until_nothing_is_left(small: SmallCluster, node: DaemonNode) -> None:
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            await nursery.start(node.collector.run)
            while all_fragments(small):
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()


async def crashed_upload(small: SmallCluster, key: bytes = KEY) -> list[Fragment]:
    """Fragments whose writer died before the record, and whose lock has run out."""
    upload = FragmentUpload(small.cluster, CODED)
    assert await upload.open()
    await upload.send((), BytesBody(some_bytes(MIB)))
    return await upload.commit(key, small.cluster.stamp(key))


async def test_replaced_and_deleted_bodies_are_freed_from_notes():
    """Without a sweep, only the body of the object that is left remains."""
    async with small_cluster() as small, daemon_node(small) as node:
        await make_bucket(small)
        for seed, name in enumerate((b"kept", b"kept", b"deleted")):
            await put(small, name, some_bytes(MIB, seed))
        await small.store.delete_object(ACCOUNT, BUCKET, b"deleted")
        with trio.fail_after(30):
            while len(places(small)) > 1 or node.collector.statistics().backlog:
                await node.collector.poll()
                await trio.sleep(0.01)
        assert (node.collector.statistics().freed, node.collector.statistics().swept) == (2, 0)
        assert await get(small, b"kept") == some_bytes(MIB, 1)


async def test_a_sweep_frees_crashed_uploads_after_the_grace_period(monkeypatch):
    """It checks each body once, over any number of pages, and keeps those that are named."""
    monkeypatch.setattr(freeing, "SWEEP_PAGE", 2)
    async with small_cluster() as small:
        await make_bucket(small)
        await put(small, b"o", some_bytes(MIB, 1))
        for number in range(6):
            await crashed_upload(small, KEY + b"x" * number)
        async with daemon_node(small, settings(collector={"grace_s": 600.0})) as node:
            await node.collector.sweep()
            assert (len(places(small)), node.collector.statistics().backlog) == (7, 6)
        async with daemon_node(small) as node:
            await node.collector.sweep()
            assert (node.collector.statistics().swept, node.collector.statistics().freed) == (7, 6)
        assert await get(small, b"o") == some_bytes(MIB, 1)


@pytest.mark.parametrize("holds_record", [False, True])
async def test_no_fragment_remains_on_a_device_that_missed_the_deletion(holds_record):
    """What is left of the body is freed, and never reported as unreadable."""
    async with small_cluster() as small:
        await make_bucket(small)
        await put(small, b"o", some_bytes(MIB))
        away = next(node for node in small.nodes.values() if (node in small.primaries(KEY)) == holds_record)
        await small.stop(away)
        await small.store.delete_object(ACCOUNT, BUCKET, b"o")
        async with daemon_node(small) as node:
            await node.collector.poll()
            await node.collector.sweep()
            await small.start(away)
            await node.notice(small)
            assert len(all_fragments(small)) == (6 if holds_record else 1)
            await node.replicator.run_round()
            await node.rebuilder.run_round()
            assert (node.rebuilder.statistics().unreadable, node.rebuilder.statistics().rebuilt) == (0, 0)
            await until_nothing_is_left(small, node)


async def test_notes_that_overflow_start_a_sweep_of_all_devices(monkeypatch):
    """A node finds the bodies of its records although no fragment of them is swept on its own device."""
    monkeypatch.setattr(suspects, "FILE_BYTES_MAX", 10)
    async with small_cluster() as small:
        await make_bucket(small)
        for seed in range(8):
            await put(small, b"o", some_bytes(MIB, seed))
        await small.store.delete_object(ACCOUNT, BUCKET, b"o")
        async with daemon_node(small, local=[small.primaries(KEY)[0].ring_device.id]) as node:
            await until_nothing_is_left(small, node)


async def test_a_fenced_primary_proves_nothing():
    """A record whose sync failed there may still appear."""
    async with small_cluster() as small:
        fragment = (await crashed_upload(small))[0]
        assert await use_of(small.cluster, fragment) is Use.UNNAMED
        small.primaries(KEY)[0].device.fence("a sync failed")
        assert await use_of(small.cluster, fragment) is Use.UNKNOWN


async def test_a_process_with_an_outdated_ring_frees_no_unnamed_body(monkeypatch):
    """Under the newer ring the record may lie on devices that it does not know."""
    newer = FoundRings(Status.FOUND, (HeldRing(99, 1, bytes(16)),))
    monkeypatch.setattr(StorageServer, "_answer_rings", lambda *_: newer)
    async with small_cluster() as small:
        assert await use_of(small.cluster, (await crashed_upload(small))[0]) is Use.UNKNOWN
