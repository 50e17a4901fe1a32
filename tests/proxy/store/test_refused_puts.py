"""A PUT whose row is refused with NoSuchContainer is taken back, and no acknowledged write goes with it."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from proxy.store.listings.containers import row_question
from proxy.store.model import NoSuchContainer, NoSuchObject
from proxy.store.names import CONTAINER, container_key
from proxy.store.replicas.cluster import Replica
from proxy.store.store import ObjectStore
from replicator.copying.catalog_plan import put_row
from storage_node.wire.operations import (
    DeleteCatalog,
    ForgetRow,
    GetCatalog,
    PutCatalog,
    PutObject,
    PutRow,
    Row,
    Status,
)
from tests.proxy.removal.test_orphans import ACCOUNT, TARGET, leave_orphan, names_in, put
from tests.sim.bodies import read_all
from tests.sim.guests import LossyLink
from tests.support.small_cluster import SmallCluster, small_cluster

KEY = container_key(ACCOUNT, b"c")


@pytest.fixture(autouse=True)
def _lasting_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    """However slowly a test runs, the proxy learns of the container's deletion only when it writes the row."""
    monkeypatch.setattr("proxy.store.listings.containers.CACHE_S", 3_600.0)


async def read(store: ObjectStore) -> bytes | None:
    """The object's body, or None if it is missing."""
    try:
        return await read_all(await store.open_object(*TARGET))
    except NoSuchObject:
        return None


async def row_on(small: SmallCluster, replica: Replica) -> Row:
    """The object's row on one device."""
    [row] = (await replica.client.call(row_question(small.cluster.place(KEY).hash, KEY, TARGET.name))).items
    return row


async def delete_container_on(small: SmallCluster, deleting: Replica) -> None:
    """As a device does that has missed the object's row."""
    placement = small.cluster.place(KEY)
    row = await row_on(small, deleting)
    for operation in (
        ForgetRow(CONTAINER, placement.hash, row.name, row.timestamp, row.sub_timestamp),
        DeleteCatalog(CONTAINER, placement.hash, KEY, small.cluster.clock.stamp()),
    ):
        assert (await deleting.client.call(operation)).status == Status.APPLIED


@contextmanager
def losing(replicas, *kinds):
    """Operations of these kinds don't reach these devices."""
    with pytest.MonkeyPatch.context() as patch:
        for replica in replicas:
            patch.setattr(replica, "client", LossyLink(replica.client, lambda operation: isinstance(operation, kinds)))
        yield


@pytest.mark.parametrize("on_handoffs", [False, True])
async def test_a_refused_overwrite_does_not_delete_the_object(on_handoffs: bool) -> None:
    """The container's deletion failed halfway. Handoffs can't tell the writer that it has replaced something."""
    async with small_cluster(local=False) as small:
        store, placement = small.store, small.cluster.place(KEY)
        await store.create_container(ACCOUNT, b"c", {})
        await put(store, b"acknowledged")
        deleting, away, _ = placement.primaries
        await delete_container_on(small, deleting)
        await small.stop(small.nodes[away.device.id])
        if on_handoffs:
            for replica in small.cluster.place(TARGET.key).primaries:
                replica.client = LossyLink(replica.client, lambda operation: isinstance(operation, PutObject))

        with pytest.raises(NoSuchContainer):
            await put(store, b"refused")

        await small.start(small.nodes[away.device.id])
        await store.create_container(ACCOUNT, b"c", {})
        assert await read(store) in (b"acknowledged", b"refused")
        assert await names_in(store) == [b"o"]


async def test_a_refused_put_does_not_delete_an_object_that_only_handoffs_have() -> None:
    """One device has deleted the container, and the object's primaries say that nothing was replaced."""
    async with small_cluster(local=False) as small:
        store, placement = small.store, small.cluster.place(KEY)
        await store.create_container(ACCOUNT, b"c", {})
        with losing(small.cluster.place(TARGET.key).primaries, PutObject):
            await put(store, b"acknowledged")
        deleting, away, _ = placement.primaries
        await delete_container_on(small, deleting)

        with losing([away], PutRow, GetCatalog, PutCatalog), pytest.raises(NoSuchContainer):
            await put(store, b"refused")

        await store.create_container(ACCOUNT, b"c", {})
        assert await read(store) in (b"acknowledged", b"refused")
        assert await names_in(store) == [b"o"]


@pytest.mark.parametrize("later", ["nothing", "orphan", "acknowledged"])
async def test_a_refused_row_on_a_handoff_does_not_enter_the_next_container(later: str) -> None:
    """The handoff missed the container's deletion. Its row is not listed, exposes no orphan and hides no later write."""
    async with small_cluster(local=False) as small:
        store, placement = small.store, small.cluster.place(KEY)
        await store.create_container(ACCOUNT, b"c", {})
        handoff, away = next(placement.handoffs()), small.primaries(KEY)[0]
        created = store.container_timestamp(ACCOUNT, b"c")
        await handoff.client.call(PutCatalog(CONTAINER, placement.hash, KEY, created, {}))
        await ObjectStore(small.cluster).delete_container(ACCOUNT, b"c")
        await small.stop(away)
        # The handoff takes the row and misses its tombstone.
        handoff.client = LossyLink(handoff.client, lambda operation: getattr(operation, "deleted", False))

        with pytest.raises(NoSuchContainer):
            await put(store, b"refused")

        await small.start(away)
        await store.create_container(ACCOUNT, b"c", {})
        if later == "orphan":
            await leave_orphan(small)
        elif later == "acknowledged":
            await put(store)
        refused = await row_on(small, handoff)
        assert not refused.deleted
        for replica in placement.primaries:  # as the replicator empties a handoff
            await replica.client.call(put_row(CONTAINER, placement.hash, refused))
        expected = (b"data", [b"o"]) if later == "acknowledged" else (None, [])
        assert (await read(store), await names_in(store)) == expected
