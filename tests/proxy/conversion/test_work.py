"""The converter on real devices: objects that wait after an outage, and conversions of buckets."""

from __future__ import annotations

import pytest
import trio

from proxy.conversion import bucket_pass, waiting
from proxy.conversion.progress import BucketConversions
from proxy.conversion.work import ConversionWork
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.model import Manifest, PutObjectRequest, Segment
from proxy.store.names import ObjectName
from proxy.store.policies.policy import REPLICATED, Storage, StoragePolicy
from proxy.store.streams import BytesBody
from replicator.daemons.converter import Converter, ConverterSettings
from replicator.daemons.replicator import Replicator, ReplicatorSettings
from ring.layouts import Layout
from tests.support.bodies import ACCOUNT, BUCKET, CODED, get, make_bucket, put, some_bytes
from tests.support.peers import running_peers
from tests.support.small_cluster import small_cluster

DATA = some_bytes(200_000)
NARROW = StoragePolicy("narrow", Layout(2, 1))
PARTS = b"\x00parts\x00" + BUCKET


@pytest.fixture
async def small(monkeypatch):
    monkeypatch.setattr(bucket_pass, "CACHE_S", 0.0)
    monkeypatch.setattr(bucket_pass, "PAGE", 3)
    monkeypatch.setattr(waiting, "PAGE", 2)
    async with small_cluster() as running:
        await running.store.policies.create(CODED)
        yield running


async def at_once(_):
    await trio.lowlevel.checkpoint()


async def poll(small, take=at_once):
    """One look of a converter that has just started; its statistics."""
    converter = Converter(ConversionWork(small.store))
    for name in await converter.waiting():
        await converter.work(name, take)
    await converter.waiting()
    return converter.statistics()


async def layout_of(small, name, version=None, container=BUCKET):
    body = (await small.store.head_object(ACCOUNT, container, name, version=version)).storage.body
    return body and body.layout


async def progress_of(small):
    return await BucketConversions(small.store).stored(ACCOUNT, BUCKET)


def zone(small):
    return [node for node in small.nodes.values() if node.ring_device.zone == 1]


@pytest.mark.medium
async def test_objects_that_were_stored_during_an_outage_are_encoded_after_it(small):
    await make_bucket(small)
    await small.stop(*zone(small))
    names = [b"%d" % number for number in range(9)]
    for name in names:
        await put(small, name, DATA)
    await small.store.delete_object(ACCOUNT, BUCKET, names.pop())
    await put(small, b"small", b"x")
    assert (await poll(small)).converted == 0
    await small.start(*zone(small))
    converter = Converter(ConversionWork(small.store), ConverterSettings(interval_s=0.01))
    async with trio.open_nursery() as nursery:
        await nursery.start(converter.run)
        with trio.fail_after(30):
            while converter.statistics().converted < 8 or converter.statistics().backlog:
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    assert (converter.statistics().waiting, converter.statistics().converted_bytes) == (0, 8 * len(DATA))
    for name in names:
        assert (await layout_of(small, name), await get(small, name)) == (CODED.layout, DATA)


@pytest.mark.medium
async def test_the_sweep_finds_an_object_whose_writer_died_before_the_queue(small, monkeypatch):
    monkeypatch.setattr(waiting, "SWEEP_PAGE", 2)
    await make_bucket(small)
    await small.stop(*zone(small))
    for number in range(12):
        await put(small, b"%d" % number, DATA)
    await small.start(*zone(small))
    for table in small.store.conversion_queue.shards:
        for row in await table.all():
            await table.remove(row)
    async with running_peers(small) as peers:
        await Replicator(peers, small.cluster.clock, ReplicatorSettings(settle_s=0)).run_round()
    assert (await poll(small)).converted == 0
    assert await Converter(ConversionWork(small.store)).sweep()
    assert (await poll(small)).converted == 12


@pytest.mark.medium
async def test_a_bucket_converts_all_versions_but_those_with_a_class(small):
    await make_bucket(small, None)
    await put(small, b"null", DATA)
    await put(small, b"small", b"x")
    await put(small, b"classed", DATA, storage=Storage(NARROW, "GLACIER"))
    await small.store.update_container(ACCOUNT, BUCKET, {VERSIONING: ENABLED})
    versions = ["null", *[(await put(small, b"null", DATA)).version for _ in range(4)]]
    await small.store.delete_object(ACCOUNT, BUCKET, b"null")
    for policy in (CODED, None):
        await BucketConversions(small.store).start(ACCOUNT, BUCKET, policy)
        assert (await poll(small)).converted == 5
        done = await progress_of(small)
        assert (done.state(0), done.progress.checked_objects, done.progress.converted_bytes) == (
            "done",
            8,
            5 * len(DATA),
        )
        assert {await layout_of(small, b"null", version) for version in versions} == {policy and policy.layout}
        assert await layout_of(small, b"classed") == NARROW.layout


@pytest.mark.medium
async def test_a_paused_conversion_continues_on_another_converter(small, monkeypatch):
    """Neither the queue nor the sweep converts its objects meanwhile."""
    monkeypatch.setattr(bucket_pass, "SAVE_S", 0.0)
    monkeypatch.setattr(bucket_pass, "WIDTH", 1)
    await make_bucket(small, None)
    for number in range(5):
        await put(small, b"%d" % number, DATA)
    conversions = BucketConversions(small.store)
    await conversions.start(ACCOUNT, BUCKET, CODED)

    async def pause_after_two(size_bytes):
        if size_bytes and (await progress_of(small)).progress.checked_objects == 2:
            await conversions.steer(ACCOUNT, BUCKET, paused=True)

    assert (await poll(small, pause_after_two)).converted == 2
    assert await Converter(ConversionWork(small.store)).sweep()
    assert (await poll(small)).converted == 0
    paused = await conversions.start(ACCOUNT, BUCKET, CODED)
    assert (paused.state(0), paused.share) == ("paused", 0.4)
    await conversions.steer(ACCOUNT, BUCKET, paused=False, bytes_per_s=10 * len(DATA))
    began_s = trio.current_time()
    assert (await poll(small)).converted == 3
    assert trio.current_time() - began_s >= 0.3
    done = await progress_of(small)
    assert (done.finished, done.progress.checked_objects, done.progress.converted_objects) == (True, 5, 5)


async def test_a_pass_with_failures_is_repeated(small):
    await make_bucket(small, None)
    await put(small, b"a", DATA)
    conversions = BucketConversions(small.store)
    await conversions.start(ACCOUNT, BUCKET, CODED)
    key = ObjectName(ACCOUNT, BUCKET, b"").key.rstrip(b"/")
    down = next(node for node in small.nodes.values() if node not in small.primaries(key))
    await small.stop(down)
    await poll(small)
    failed = await progress_of(small)
    assert (failed.state(0), failed.progress.failed_passes) == ("retrying", 1)
    assert "a: too few devices are up for the storage policy coded" in failed.progress.problem
    await small.start(down)
    await conversions.steer(ACCOUNT, BUCKET, paused=False)
    await poll(small)
    assert ((await progress_of(small)).state(0), await layout_of(small, b"a")) == ("done", CODED.layout)


@pytest.mark.medium
async def test_uploads_that_outlast_a_conversion_are_not_left_behind(small):
    """A PUT and a multipart upload begin before it, and end after it is done."""
    await make_bucket(small, None)
    await small.store.create_container(ACCOUNT, PARTS, {})
    part = await small.store.put_object(ACCOUNT, PARTS, b"1", BytesBody(DATA), PutObjectRequest(storage=REPLICATED))

    class SlowBody(BytesBody):
        async def read(self):
            if not (piece := await super().read()):
                await BucketConversions(small.store).start(ACCOUNT, BUCKET, CODED)
                await poll(small)
            return piece

    slow = await small.store.put_object(ACCOUNT, BUCKET, b"slow", SlowBody(DATA), PutObjectRequest())
    assert ((await progress_of(small)).finished, slow.storage) == (True, REPLICATED)
    manifest = Manifest((Segment(ACCOUNT, PARTS, b"1", len(DATA), part.etag),), True)
    await small.store.put_manifest(
        ACCOUNT, BUCKET, b"m", manifest, "e-1", len(DATA), PutObjectRequest(storage=REPLICATED)
    )
    assert (await poll(small)).converted == 2
    assert (await layout_of(small, b"slow"), await layout_of(small, b"1", container=PARTS)) == (CODED.layout,) * 2


async def test_a_stalled_converter_does_not_undo_a_later_conversion(small):
    await make_bucket(small, None)
    await put(small, b"a", DATA)
    conversions = BucketConversions(small.store)
    await conversions.start(ACCOUNT, BUCKET, CODED)

    async def stall(size_bytes):
        if size_bytes:
            await conversions.start(ACCOUNT, BUCKET, None)
            await poll(small)

    await poll(small, stall)
    done = await progress_of(small)
    assert (done.finished, done.policy, await layout_of(small, b"a")) == (True, None, None)


async def test_the_conversion_of_a_deleted_bucket_is_forgotten(small):
    await make_bucket(small, None)
    await BucketConversions(small.store).start(ACCOUNT, BUCKET, CODED)
    await small.store.delete_container(ACCOUNT, BUCKET)
    await make_bucket(small, None)
    assert await BucketConversions(small.store).all() == []
    await poll(small)
    assert (await progress_of(small), (await small.store.settings(ACCOUNT, BUCKET)).storage_policy) == (None, None)
