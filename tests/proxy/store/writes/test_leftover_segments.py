"""Parts go with the object that owned them, whoever dies on the way."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

import pytest

from proxy.store.model import NO_CONDITIONS, ListedObject, ListQuery, Manifest, NoSuchObject, PutObjectRequest, Segment
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.upload_names import parts_container, uploads_container
from proxy.store.writes.leftover_segments import Leftover
from ringstead.services.daemons.store_daemons import StoreQueue
from storage_node.timestamp import wall_clock_us
from tests.proxy.removal.test_expiry import take
from tests.proxy.store.test_store import Body
from tests.support.mortal import dies_at_write
from tests.support.small_cluster import SmallCluster, small_cluster

ACCOUNT = "AUTH_test"
PARTS = parts_container(b"c")


@pytest.fixture
async def cluster() -> AsyncIterator[SmallCluster]:
    """Three devices, a container, and one for the parts of its uploads."""
    async with small_cluster(3) as running:
        for container in (b"c", PARTS):
            await running.store.create_container(ACCOUNT, container, {})
        await running.store.put_object(ACCOUNT, b"c", b"other", Body(b"other"), PutObjectRequest())
        yield running


async def upload(store: ObjectStore, name: bytes) -> Manifest:
    """Two parts for the object `big`."""
    segments = []
    for number in range(2):
        part = b"big\x00%b\x00%05d\x00a" % (name, number)
        info = await store.put_object(ACCOUNT, PARTS, part, Body(b"p" * 10), PutObjectRequest())
        segments.append(Segment(ACCOUNT, PARTS, part, 10, info.etag))
    return Manifest(tuple(segments), owned=True)


async def complete(store: ObjectStore, manifest: Manifest) -> None:
    """Let the object consist of these parts."""
    await store.put_manifest(ACCOUNT, b"c", b"big", manifest, "e-2", 20, PutObjectRequest())


async def names(store: ObjectStore, container: bytes = PARTS) -> Sequence[bytes]:
    """What a container lists."""
    page = await store.list_objects(ACCOUNT, container, ListQuery())
    return [item.name for item in page.items if isinstance(item, ListedObject)]


async def used(store: ObjectStore) -> Sequence[bytes]:
    """The parts that the object is made of."""
    try:
        info = await store.head_object(ACCOUNT, b"c", b"big", newest=True)
    except NoSuchObject:
        return []
    return [segment.name for segment in info.manifest.segments] if info.manifest is not None else []


async def delete(store: ObjectStore) -> None:
    """DELETE."""
    await store.delete_object(ACCOUNT, b"c", b"big")


async def overwrite(store: ObjectStore) -> None:
    """A small PUT."""
    await store.put_object(ACCOUNT, b"c", b"big", Body(b"new"), PutObjectRequest())


async def overwrite_large(store: ObjectStore) -> None:
    """A PUT that does not fit a frame."""
    await store.put_object(ACCOUNT, b"c", b"big", Body(bytes(300_000)), PutObjectRequest())


async def copy_over(store: ObjectStore) -> None:
    """A copy of another object."""
    await store.copy_object(ObjectName(ACCOUNT, b"c", b"other"), NO_CONDITIONS, ObjectName(ACCOUNT, b"c", b"big"))


@pytest.mark.parametrize("work", [delete, overwrite, overwrite_large, copy_over, complete])
async def test_who_dies_leaves_no_part_for_ever(cluster: SmallCluster, work: Callable[..., Awaitable[None]]) -> None:
    """At whichever write it happens: the parts that are left after a minute are those that the object consists of."""
    store, step, died = cluster.store, 0, True
    while died:
        step += 1
        await complete(store, await upload(store, b"%d" % step))
        new = [await upload(store, b"new%d" % step)] if work is complete else []
        died = await dies_at_write(cluster, step, lambda store, new=new: work(store, *new))  # type: ignore[misc]
        await StoreQueue(store, lambda: wall_clock_us() + 60_000_000).clear_leftovers(take)
        parts = await used(store)
        in_progress = {segment.name for manifest in new for segment in manifest.segments} - set(parts)
        assert set(await names(store)) - in_progress == set(parts), step
        if parts:
            stream = (await store.open_object(ACCOUNT, b"c", b"big")).stream(0, 20)
            assert [bytes(await stream.read()) for _ in parts] == [b"p" * 10] * 2
        for name in in_progress.intersection(await names(store)):
            await store.delete_object(ACCOUNT, PARTS, name)
    assert step > 5
    await StoreQueue(store, lambda: wall_clock_us() + 7_200_000_000).clear_leftovers(take)
    assert await store.leftover_segments.listed(10) == []


async def test_parts_of_an_upload_that_goes_on_stay(cluster: SmallCluster) -> None:
    """A note of parts that were to go with an upload's marker means nothing while there is a marker, a newer one too."""
    store = cluster.store
    manifest = await upload(store, b"up")
    markers = uploads_container(b"c")
    await store.create_container(ACCOUNT, markers, {})
    first = await store.put_object(ACCOUNT, markers, b"big\x00up", Body(b""), PutObjectRequest())
    leftover = Leftover(ObjectName(ACCOUNT, markers, b"big\x00up").key, first.timestamp)
    await store.leftover_segments.note_segments(leftover, manifest.segments)
    await store.put_object(ACCOUNT, markers, b"big\x00up", Body(b"claimed"), PutObjectRequest())
    assert not await store.leftover_segments.clear(leftover, take, wall_clock_us())
    assert len(await names(store)) == 2
    await store.delete_object(ACCOUNT, markers, b"big\x00up")
    assert await store.leftover_segments.clear(leftover, take, wall_clock_us())
    assert await names(store) == []
