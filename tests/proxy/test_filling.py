"""A device that was made anew does not make a majority until it is filled: what it lacks may be there all the same.

The story of each test: of a name's three devices two took a write while the third was away; one of the two is replaced by an
empty one; the other goes away, and the third is back. The two that answer are a majority, and neither has it.
"""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from proxy.store.listings.containers import HOME_CACHE_S
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    ListedObject,
    ListQuery,
    NoSuchObject,
    PreconditionFailed,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.streams import BytesStream, StreamBody
from storage_node.device.device import Device
from storage_node.wire.operations import ForgetObject, GetObject, GetStatistics, MarkFilled, Status
from tests.support.small_cluster import Node, SmallCluster, small_cluster

ACCOUNT, CONTAINER, NAME = "a", b"c", b"n"
WAIT_S = 10.0


@asynccontextmanager
async def emptied(*, local: bool) -> AsyncIterator[tuple[SmallCluster, Node, Node]]:
    """The story; with the device that is being filled, and the one that is away."""
    async with small_cluster(3, local=local) as cluster:
        whole, replaced, missed = cluster.nodes.values()
        await cluster.store.create_container(ACCOUNT, CONTAINER, {})
        await missed.stop()
        await cluster.until_connected(connected=False, nodes=[missed])
        await put(cluster)
        await replaced.stop()
        shutil.rmtree(replaced.path)
        Device.create(replaced.path, replaced.ring_device.name, filling=True)
        await whole.stop()
        await cluster.until_connected(connected=False, nodes=[whole, replaced])
        await replaced.start()
        await missed.start()
        await cluster.until_connected(connected=True, nodes=[replaced, missed])
        if local:
            # What was read is held open for a second: until then the old files answer.
            hide(whole)
            gone, anew = (cluster.cluster.replicas[node.ring_device.id].reader for node in (whole, replaced))
            assert gone is not None
            assert anew is not None
            with trio.fail_after(WAIT_S):
                while gone.opened or not anew.filling:
                    gone.read(GetStatistics())
                    anew.read(GetStatistics())
                    await trio.sleep(0.02)
        yield cluster, replaced, whole


def hide(node: Node) -> None:
    """Let the disk of a device be away as well."""
    node.path.rename(node.path.with_suffix(".away"))


async def put(cluster: SmallCluster, conditions: Conditions = NO_CONDITIONS) -> bool:
    """Store the object; whether that is degraded."""
    request = PutObjectRequest("text/plain", {}, conditions=conditions)
    body = StreamBody(BytesStream(b"data"), 4)
    return (await cluster.store.put_object(ACCOUNT, CONTAINER, NAME, body, request)).consistency.degraded


async def names(cluster: SmallCluster) -> tuple[list[bytes], bool]:
    """The listing, and whether it is degraded."""
    page = await cluster.store.list_objects(ACCOUNT, CONTAINER, ListQuery())
    listed = [item.name for item in page.items if isinstance(item, ListedObject)]
    return listed, page.container.consistency.degraded


@pytest.mark.medium
@pytest.mark.parametrize("local", [True, False], ids=["local", "wire"])
async def test_what_it_lacks_is_not_said_to_be_missing(local: bool) -> None:
    """Neither by a GET nor by a listing, nor to a conditional write; and what was stored is there when all are back."""
    async with emptied(local=local) as (cluster, replaced, whole):
        with pytest.raises(Unavailable):
            await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)
        listed, degraded = await names(cluster)
        assert degraded or listed == [NAME]
        with pytest.raises(Unavailable):
            await put(cluster, Conditions(if_none_match=("*",)))
        with pytest.raises(Unavailable):
            await cluster.store.delete_container(ACCOUNT, CONTAINER)
        if local:
            whole.path.with_suffix(".away").rename(whole.path)
        await whole.start()
        await cluster.until_connected(connected=True, nodes=[whole])
        assert (await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)).size_bytes == 4
        assert await names(cluster) == ([NAME], False)
        with pytest.raises(PreconditionFailed):
            await put(cluster, Conditions(if_none_match=("*",)))
        assert replaced.path.exists()


@pytest.mark.slow
@pytest.mark.parametrize("local", [True, False], ids=["local", "wire"])
async def test_it_takes_writes_and_counts_once_it_is_filled(local: bool) -> None:
    """A write that it takes is on a majority; told that it is filled, it makes a majority of readers too."""
    async with emptied(local=local) as (cluster, replaced, _):
        now_s = cluster.store.containers.lease(ACCOUNT, CONTAINER)[0] - 1  # a write needs confirmed settings
        cluster.cluster.monotonic = lambda: now_s
        await put(cluster)
        replica = cluster.cluster.replicas[replaced.ring_device.id]
        found = (await replica.client.call(GetStatistics())).statistics
        assert found is not None
        assert (await replica.client.call(MarkFilled("another"))).status == Status.NEWER
        assert (await replica.client.call(MarkFilled(found.filling))).status == Status.APPLIED
        with trio.fail_after(WAIT_S):
            while not (replica.filled and replica.client.filled):
                await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)
                await trio.sleep(0.02)
        now_s += 2 * HOME_CACHE_S
        assert not (await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)).consistency.degraded
        with pytest.raises(NoSuchObject):
            await cluster.store.head_object(ACCOUNT, CONTAINER, b"never written")
        with pytest.raises(PreconditionFailed):
            await put(cluster, Conditions(if_none_match=("*",)))


async def test_a_new_cluster_is_certain_from_the_first_second() -> None:
    """All its devices are being filled; with all of them answering there is nobody who could know more."""
    async with small_cluster(3, local=False, filling=True) as cluster:
        assert await cluster.store.create_container(ACCOUNT, CONTAINER, {})
        with pytest.raises(NoSuchObject):
            await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)
        assert not await put(cluster, Conditions(if_none_match=("*",)))
        assert await names(cluster) == ([NAME], False)


@pytest.mark.parametrize(
    ("local", "seen_absent"), [(True, False), (True, True), (False, False)], ids=["local", "seen absent", "wire"]
)
async def test_a_device_that_was_put_back_shows_nothing_that_was_deleted(local: bool, seen_absent: bool) -> None:
    """Its directory is of a time when the object was there; the tombstones were reclaimed since.

    `seen_absent`: the restore takes so long that the proxy sees the directory go and return.
    """
    async with small_cluster(3, local=local) as cluster:
        await cluster.store.create_container(ACCOUNT, CONTAINER, {})
        await put(cluster)
        old = next(iter(cluster.nodes.values()))
        await old.stop()
        shutil.copytree(old.path, old.path.with_suffix(".copy"))
        await old.start()
        await cluster.until_connected(connected=True, nodes=[old])
        await cluster.store.delete_object(ACCOUNT, CONTAINER, NAME)
        name_hash, key = cluster.cluster.ring.hash_key(b"/a/c/n"), b"/a/c/n"
        for replica in cluster.cluster.replicas.values():
            with trio.fail_after(WAIT_S):  # a majority has taken the deletion: the third may still be about to
                while (found := await replica.client.call(GetObject(name_hash, key, False))).entry is None or (
                    not found.entry.deleted
                ):
                    await trio.sleep(0.01)
            entry = found.entry
            forget = ForgetObject(name_hash, key, entry.timestamp, entry.meta_timestamp)
            assert (await replica.client.call(forget)).status == Status.APPLIED
            statistics = (await replica.client.call(GetStatistics())).statistics
            assert statistics is not None
            replica.client.note_state(statistics)  # as it does every few seconds
        await old.stop()
        shutil.rmtree(old.path)
        old.path.with_suffix(".copy").rename(old.path)
        if seen_absent:
            before = cluster.cluster.replicas[old.ring_device.id]
            for absent in (old, None):
                present = {node.ring_device.id: node.path for node in cluster.nodes.values() if node is not absent}
                cluster.cluster.adopt(cluster.cluster.rings, present)
            before.let_go()  # as after RETIRE_S
        for started in (False, True):
            if started:
                await old.start()
                await cluster.until_connected(connected=True, nodes=[old])
            with pytest.raises(NoSuchObject):
                await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)
            assert await names(cluster) == ([], False)
        with trio.fail_after(WAIT_S):  # the reads may have done without it, before it had answered anything
            while not cluster.cluster.replicas[old.ring_device.id].old_copy:
                await trio.sleep(0.01)
        assert not await put(cluster, Conditions(if_none_match=("*",)))
        assert (await cluster.store.head_object(ACCOUNT, CONTAINER, NAME)).size_bytes == 4
