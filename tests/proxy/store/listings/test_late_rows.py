"""Repairs of listings, after a write or deletion that failed and lies on one device."""

import pytest
import trio

from proxy.store.bucket_settings.object_lock import GOVERNANCE, RETENTION, Retention, pack_retention
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.entry import pack_meta
from proxy.store.model import ListQuery, ObjectLocked, PutObjectRequest
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_certainly
from proxy.store.streams import BytesStream, StreamBody
from ringstead.services.daemons.store_daemons import mend_row, mend_versions
from storage_node.timestamp import from_microseconds, wall_clock_us
from storage_node.wire.operations import DeleteReleased, ForgetObject, GetObject, PutObject, Status
from tests.support.small_cluster import small_cluster
from tests.support.waiting import TIMEOUT_S

PLACE = ("AUTH_a", b"c")
NAME = ObjectName(*PLACE, b"o")
HOUR_US = 3_600_000_000


async def sizes(store):
    return [item.size_bytes for item in (await store.list_objects(*PLACE, ListQuery())).items]


async def put_object(store):
    return await store.put_object(*NAME, StreamBody(BytesStream(b"1"), 1), PutObjectRequest())


async def lose(client, operation):
    assert (await client.call(ForgetObject(*operation[:3], operation.timestamp))).status == Status.APPLIED


async def fail_on_one_device(small, key=b"", *, deletion=False, ahead_us=0):
    """The operation, and the clients of its primaries. The first has taken it."""
    key = key or (await small.store.versions.place(NAME)).key
    placement, timestamp = small.cluster.place(key), small.cluster.stamp(NAME.key) + from_microseconds(ahead_us)
    which = placement.hash, key, timestamp
    operation = DeleteReleased(*which) if deletion else PutObject(*which, pack_meta("0" * 32, "t", 2, {}, 0), b"22")
    clients = [replica.client for replica in placement.primaries]
    assert (await clients[0].call(operation)).status == Status.APPLIED
    return operation, clients


async def test_a_failed_write_that_is_lost_leaves_no_name_behind():
    """Its container can be deleted."""
    async with small_cluster(3) as small:
        await small.store.create_container(*PLACE, {})
        put, clients = await fail_on_one_device(small)
        await mend_row(small.store, put.key)
        await lose(clients[0], put)
        assert await sizes(small.store) == []
        await small.store.delete_container(*PLACE)


@pytest.mark.parametrize(
    ("settings", "mend"), [({}, mend_row), ({VERSIONING: ENABLED}, mend_versions)], ids=["overwrite", "version"]
)
async def test_a_failed_write_is_listed_once_it_is_replicated(settings, mend, monkeypatch):
    """Until then the acknowledged object stays listed. No second audit is needed."""
    monkeypatch.setattr("proxy.store.listings.late_rows.RETRY_FIRST_S", 0.001)
    async with small_cluster(3) as small:
        store = small.store
        await store.create_container(*PLACE, settings)
        await put_object(store)
        operation, clients = await fail_on_one_device(small)
        assert not await mend(store, operation.key)
        with trio.fail_after(TIMEOUT_S):
            while store.late_rows._late[operation.key].attempts < 2:
                assert await sizes(store) == [1]
                await trio.lowlevel.checkpoint()
            await clients[1].call(operation)
            while store.late_rows.statistics().backlog:
                await trio.lowlevel.checkpoint()
        assert await sizes(store) == [2]


async def test_the_write_under_a_failed_one_is_listed_at_once():
    """Otherwise its container would look empty."""
    async with small_cluster(3) as small:
        await small.store.create_container(*PLACE, {})
        first, clients = await fail_on_one_device(small)
        await clients[1].call(first)
        await fail_on_one_device(small)
        await mend_row(small.store, NAME.key)
        listing = await small.store.list_objects(*PLACE, ListQuery())
        assert [item.timestamp for item in listing.items] == [first.timestamp]


async def test_a_failed_null_version_does_not_hold_up_the_current_row():
    """A wrong row that hides an acknowledged version is replaced at once."""
    async with small_cluster(3) as small:
        store = small.store
        await store.create_container(*PLACE, {VERSIONING: ENABLED})
        null, clients = await fail_on_one_device(small, NAME.key)
        await lose(clients[0], null)
        await put_object(store)
        await clients[0].call(null)
        await store.put_row(*NAME, small.cluster.stamp(NAME.key), 0, 0, b"", deleted=True)
        await mend_versions(store, (await store.versions.newest(NAME)).key)
        assert await sizes(store) == [1]


@pytest.mark.parametrize("by_id", [False, True])
async def test_a_failed_deletion_is_done_again_by_its_retry(by_id):
    """A majority has the tombstone afterwards."""
    async with small_cluster(3) as small:
        store = small.store
        await store.create_container(*PLACE, {VERSIONING: ENABLED} if by_id else {})
        info = await put_object(store)
        deletion, clients = await fail_deletion(small)
        await store.delete_object(*NAME, version=info.version if by_id else None)
        assert await sizes(store) == []
        assert await tombstone_count(clients, deletion) >= 2


async def test_a_retry_overtakes_the_tombstone_of_a_fast_clock():
    """Otherwise that tombstone would delete the next write."""
    async with small_cluster(3) as small:
        await small.store.create_container(*PLACE, {})
        await put_object(small.store)
        deletion, _ = await fail_deletion(small, HOUR_US)
        await small.store.delete_object(*NAME)
        assert (await put_object(small.store)).timestamp > deletion.timestamp


async def test_a_retry_checks_retention_by_the_clocks_of_the_devices(monkeypatch):
    """By the proxy's clock it has ended."""
    async with small_cluster(3) as small:
        store, until_us = small.store, wall_clock_us() + HOUR_US
        await store.create_container(*PLACE, {VERSIONING: ENABLED})
        request = PutObjectRequest("t", {RETENTION: pack_retention(Retention(GOVERNANCE, until_us))})
        info = await store.put_object(*NAME, StreamBody(BytesStream(b"1"), 1), request)
        await fail_deletion(small)
        monkeypatch.setattr(store.writes, "_now_us", lambda: until_us + 1)
        with pytest.raises(ObjectLocked):
            await store.delete_object(*NAME, version=info.version)


async def test_the_auditor_leaves_a_failed_deletion_alone():
    """It keeps the object's row."""
    async with small_cluster(3) as small:
        await small.store.create_container(*PLACE, {})
        await put_object(small.store)
        deletion, clients = await fail_deletion(small)
        assert not await mend_row(small.store, NAME.key)
        assert await sizes(small.store) == [1]
        assert await tombstone_count(clients, deletion) == 1


async def fail_deletion(small, ahead_us=0):
    """Of the newest version, once every device has that."""
    found = await small.store.versions.newest(NAME)
    with trio.fail_after(TIMEOUT_S):
        while len((await find_certainly(small.cluster, found.key)).sources) < 3:
            await trio.lowlevel.checkpoint()
    return await fail_on_one_device(small, found.key, deletion=True, ahead_us=ahead_us)


async def tombstone_count(clients, deletion):
    return sum([(await client.call(GetObject(*deletion[:2], False))).entry.deleted for client in clients])
