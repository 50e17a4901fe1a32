"""Repairs of listings, after a write or deletion that failed and lies on one device."""

import pytest
import trio

from proxy.store.entry import pack_meta
from proxy.store.model import ListQuery, PutObjectRequest
from proxy.store.names import ObjectName
from proxy.store.settings import ENABLED, VERSIONING
from proxy.store.streams import BytesStream, StreamBody
from ringstead.services.daemons.store_daemons import mend_row, mend_versions
from storage_node.wire.operations import DeleteObject, ForgetObject, PutObject, Status
from tests.support.small_cluster import small_cluster
from tests.support.waiting import TIMEOUT_S

PLACE = ("AUTH_a", b"c")
NAME = ObjectName(*PLACE, b"o")


async def sizes(store):
    return [item.size_bytes for item in (await store.list_objects(*PLACE, ListQuery())).items]


async def fail_on_one_device(small, *, deletion=False):
    """The operation, and the clients of its primaries. The first has taken it."""
    key = (await small.store.versions.place(NAME)).key
    placement, timestamp = small.cluster.place(key), small.cluster.stamp(NAME.key)
    which = placement.hash, key, timestamp
    operation = DeleteObject(*which) if deletion else PutObject(*which, pack_meta("0" * 32, "t", 2, {}, 0), b"22")
    clients = [replica.client for replica in placement.primaries]
    assert (await clients[0].call(operation)).status == Status.APPLIED
    return operation, clients


async def test_a_failed_write_that_is_lost_leaves_no_name_behind():
    """Its container can be deleted."""
    async with small_cluster(3) as small:
        await small.store.create_container(*PLACE, {})
        put, clients = await fail_on_one_device(small)
        await mend_row(small.store, put.key)
        await clients[0].call(ForgetObject(put.hash, put.key, put.timestamp, put.timestamp))
        assert await sizes(small.store) == []
        await small.store.delete_container(*PLACE)


@pytest.mark.parametrize(
    ("settings", "mend", "deletion"),
    [({}, mend_row, False), ({}, mend_row, True), ({VERSIONING: ENABLED}, mend_versions, False)],
    ids=["overwrite", "deletion", "version"],
)
async def test_a_failed_change_is_listed_once_it_is_replicated(settings, mend, deletion, monkeypatch):
    """Until then the acknowledged object stays listed. No second audit is needed."""
    monkeypatch.setattr("proxy.store.late_rows.RETRY_FIRST_S", 0.001)
    async with small_cluster(3) as small:
        store = small.store
        await store.create_container(*PLACE, settings)
        await store.put_object(*NAME, StreamBody(BytesStream(b"1"), 1), PutObjectRequest())
        operation, clients = await fail_on_one_device(small, deletion=deletion)
        assert not await mend(store, operation.key)
        with trio.fail_after(TIMEOUT_S):
            while store.late_rows._late[operation.key].attempts < 2:
                assert await sizes(store) == [1]
                await trio.lowlevel.checkpoint()
            await clients[1].call(operation)
            while store.late_rows.statistics().backlog:
                await trio.lowlevel.checkpoint()
        assert await sizes(store) == ([] if deletion else [2])
