"""Versions when requests race, proxies die half-way, and devices lag: one ordering a test."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from unittest.mock import patch

import pytest

from proxy.store.bucket_settings.object_lock import GOVERNANCE, OBJECT_LOCK, RETENTION, Retention, pack_retention
from proxy.store.bucket_settings.settings import ENABLED, SUSPENDED, VERSIONING
from proxy.store.listings.version_audit import mend_version_rows
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import Conditions, ListQuery, NoSuchVersion, ObjectLocked, PreconditionFailed, Unavailable
from proxy.store.names import ObjectName, container_key
from proxy.store.replicas.newest import Version
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, parse_id, version_name
from proxy.store.writes import versions as version_writes
from storage_node.timestamp import Clock, wall_clock_us
from tests.proxy.store.test_store import ACCOUNT
from tests.proxy.store.writes.test_versions import get, names, put, versions
from tests.support.small_cluster import SmallCluster, small_cluster

X = ObjectName(ACCOUNT, b"c", b"x")


@pytest.fixture
async def running() -> AsyncIterator[SmallCluster]:
    """Three devices, and a container that keeps versions and has a null version of `x`."""
    async with small_cluster(3, local=False) as cluster:
        await cluster.store.create_container(ACCOUNT, b"c", {})
        await put(cluster.store, b"x", b"null")
        await cluster.store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        yield cluster


def after_next(owner: object, method: str, rival: Callable[[], Awaitable[object]]) -> None:
    """Let another request run between the next call of a method and what follows it."""
    original = getattr(owner, method)

    async def once(*arguments: Any, **keywords: Any) -> Any:
        setattr(owner, method, original)
        result = await original(*arguments, **keywords)
        await rival()
        return result

    setattr(owner, method, once)


async def lines(store: ObjectStore) -> list[tuple[str, bool]]:
    """The listed ids, and whether each is the latest."""
    return [(item.version, item.latest) for item in await versions(store) if isinstance(item, ListedVersion)]


async def test_an_overtaken_write_is_not_listed_as_current(running: SmallCluster) -> None:
    """A write with the older id that commits last leaves the listing showing what GET gives."""
    store = running.store
    after_next(store.versions, "place", lambda: put(store, b"x", b"the newer"))
    await put(store, b"x", b"older")
    assert await get(store, b"x") == b"the newer"
    assert await names(store) == [(b"x", 9)]


async def test_a_conditional_write_does_not_go_below_a_marker(running: SmallCluster) -> None:
    """It is a conflict, since otherwise the next If-None-Match would succeed as well."""
    store = running.store
    after_next(store.versions, "place", lambda: store.delete_object(ACCOUNT, b"c", b"new"))
    with pytest.raises(PreconditionFailed) as refused:
        await put(store, b"new", b"mine", conditions=Conditions(if_none_match=("*",)))
    assert refused.value.racing


async def test_a_conditional_deletion_spares_a_new_null_version(running: SmallCluster) -> None:
    """If-Match is decided on what is deleted, not on what was there a moment before."""
    store = running.store
    await store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    old = await store.head_object(*X)
    after_next(store.reads, "describe_version", lambda: put(store, b"x", b"new"))
    with pytest.raises(PreconditionFailed):
        await store.delete_object(*X, Conditions(if_match=(old.etag,)), NULL)
    assert await get(store, b"x") == b"new"


@pytest.mark.parametrize("by", ["audit", "retry"])
async def test_a_deletion_that_died_between_its_rows(running: SmallCluster, by: str) -> None:
    """The bucket's listing goes back to the version before, by the auditor's check or the client's retry."""
    store = running.store
    newest = await put(store, b"x", b"deleted")
    key = version_name(X, parse_id(newest)).key
    with patch.object(store.versions, "show_current", return_value=False):
        await store.delete_object(*X, version=newest)
    assert await names(store) == [(b"x", 7)]
    if by == "audit":
        assert await mend_version_rows(store.containers, key)
    else:
        with pytest.raises(NoSuchVersion):
            await store.delete_object(*X, version=newest)
    assert await names(store) == [(b"x", 4)]
    assert not await mend_version_rows(store.containers, key)


async def test_the_audit_unlists_a_deleted_null_version(running: SmallCluster) -> None:
    """Its row has another name than its tombstone, so comparing by name does not find it."""
    store = running.store
    newest = await put(store, b"x", b"newest")
    await store.commits.put_tombstone(X, store.cluster.place(X.key))
    assert await mend_version_rows(store.containers, version_name(X, parse_id(newest)).key)
    assert await lines(store) == [(newest, True)]


@pytest.mark.parametrize("by", ["request", "retry"])
async def test_the_first_version_does_not_list_a_deleted_null_version(running: SmallCluster, by: str) -> None:
    """The null version is deleted after the writer has seen it, and before the bucket has a listing of versions."""
    store = running.store

    async def delete() -> None:
        if by == "request":
            await store.delete_object(*X, version=NULL)
            return
        await store.commits.put_tombstone(X, store.cluster.place(X.key))
        with pytest.raises(NoSuchVersion):
            await store.delete_object(*X, version=NULL)

    after_next(version_writes, "find_newest", delete)
    first = await put(store, b"x", b"first")
    assert await lines(store) == [(first, True)]
    assert await names(store) == [(b"x", 5)]


async def test_the_first_version_does_not_list_an_outdated_null_version(running: SmallCluster) -> None:
    """A content type that is changed at the same moment is listed."""
    store = running.store
    after_next(version_writes, "find_newest", lambda: store.update_object(*X, {}, "text/new", NULL))
    await put(store, b"x", b"first")
    null = (await versions(store))[-1]
    assert isinstance(null, ListedVersion)
    assert (null.version, null.row.content_type) == (NULL, "text/new")


async def test_a_deletion_that_began_before_versioning_hides_no_version(running: SmallCluster) -> None:
    """It removes the null version from both listings, and leaves the version that was written meanwhile."""
    store = running.store
    await store.update_container(ACCOUNT, b"c", {VERSIONING: ""})
    other, written = ObjectStore(running.cluster), []

    async def enable_and_write() -> None:
        await other.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        written.append(await put(other, b"x", b"first"))

    after_next(store.commits, "find_to_delete", enable_and_write)
    after_next(store.commits, "put_tombstone", lambda: store.settings(ACCOUNT, b"c"))
    await store.delete_object(*X)
    assert (await lines(store), await names(store)) == ([(written[0], True)], [(b"x", 5)])


async def test_new_metadata_leaves_the_null_version_in_its_place(running: SmallCluster) -> None:
    """It does not become the latest."""
    store = running.store
    newest = await put(store, b"x", b"newest")
    await store.update_object(*X, {"meta:a": "b"}, None, NULL)
    assert await lines(store) == [(newest, True), (NULL, False)]


async def test_a_page_goes_on_behind_the_id_null(running: SmallCluster) -> None:
    """A client that takes its marker from the last line misses no older version."""
    store = running.store
    older = await put(store, b"x", b"older")
    await store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    await put(store, b"x", b"null again")
    page = await list_versions(store.containers, ACCOUNT, b"c", ListQuery(marker=b"x"), NULL)
    assert [item.version for item in page.items if isinstance(item, ListedVersion)] == [older]


async def test_a_null_marker_in_a_bucket_without_versions(running: SmallCluster) -> None:
    """It is listed as a version, and a repair does not list it as an object."""
    store = running.store
    await store.update_container(ACCOUNT, b"c", {VERSIONING: SUSPENDED})
    await store.delete_object(*X)
    await store.list_again(X.key)
    assert (await lines(store), await names(store)) == ([(NULL, True)], [])


async def test_a_listing_of_versions_says_that_it_is_degraded(running: SmallCluster) -> None:
    """Also when the devices go away after it has begun."""
    store = running.store
    await put(store, b"x", b"newest")

    async def lose_two() -> None:
        for node in running.primaries(container_key(ACCOUNT, b"c"))[1:]:
            await node.stop()

    after_next(store.containers, "head_container", lose_two)
    assert (await list_versions(store.containers, ACCOUNT, b"c", ListQuery())).container.consistency.degraded


async def test_a_first_version_does_not_hide_a_null_version_that_it_cannot_read(running: SmallCluster) -> None:
    """Only handoffs answer the writer. It may still write a new name, and one whose null version is listed."""
    store = running.store

    async def from_handoffs(cluster, target, **_) -> Version:
        return Version(cluster.place(target.key), target.key, None, None, (), True)

    with patch.object(version_writes, "find_newest", from_handoffs):
        with pytest.raises(Unavailable, match="null version"):
            await put(store, b"x", b"refused")
        assert await lines(store) == [(NULL, True)]
    first = await put(store, b"x", b"first")
    with patch.object(version_writes, "find_newest", from_handoffs):
        second, new = await put(store, b"x", b"second"), await put(store, b"y", b"new")
    assert await lines(store) == [(second, True), (first, False), (NULL, False), (new, True)]


async def test_one_wrong_clock_and_a_lagging_device_end_no_lock(running: SmallCluster) -> None:
    """A device that missed the version votes by its clock, like the others."""
    store = running.store
    await store.update_container(ACCOUNT, b"c", {OBJECT_LOCK: "Enabled"})
    ahead, _, lagging = running.primaries(X.key)
    until_us = wall_clock_us() + 600_000_000
    await lagging.stop()
    locked = await put(store, b"x", b"backup", metadata={RETENTION: pack_retention(Retention(GOVERNANCE, until_us))})
    await lagging.start()
    await running.until_connected(connected=True, nodes=[lagging])
    assert ahead.device is not None
    ahead.device._decider._wall_us = store.writes._now_us = lambda: until_us + 1
    with pytest.raises(ObjectLocked):
        await store.delete_object(*X, version=locked)
    assert await get(store, b"x") == b"backup"


async def test_a_version_between_its_rows_is_no_null_version(running: SmallCluster) -> None:
    """A name that is still in the bucket's listing, but no longer among the versions, is left out."""
    store = running.store
    only = await put(store, b"y", b"data")
    with patch.object(store.versions, "show_current", return_value=False):
        await store.delete_object(ACCOUNT, b"c", b"y", version=only)
    assert [item.name for item in await versions(store) if isinstance(item, ListedVersion)] == [b"x"]


@pytest.mark.parametrize("local", [True, False])
async def test_a_first_version_follows_a_deletion_by_a_clock_that_is_ahead(local: bool) -> None:
    """Its writer does not look for the tombstone, and the version is read and listed all the same."""
    async with small_cluster(3, local=local) as cluster:
        store = cluster.store
        await store.create_container(ACCOUNT, b"c", {})
        with patch.object(store.cluster, "clock", Clock(9, lambda: wall_clock_us() + 60_000_000)):
            await put(store, b"x", b"null")
            await store.delete_object(*X)
        await store.update_container(ACCOUNT, b"c", {VERSIONING: ENABLED})
        version = await put(store, b"x", b"first")
        assert await get(store, b"x") == b"first"
        assert await names(store) == [(b"x", 5)]
        assert await lines(store) == [(version, True)]


async def test_a_deleted_null_version_is_not_listed_below_a_version_without_rows(running: SmallCluster) -> None:
    """The writer of the first version fails before its rows, so it never replaces the null version's."""
    store = running.store
    with patch.object(store.versions, "list_written", side_effect=Unavailable("cut off")), pytest.raises(Unavailable):
        await put(store, b"x", b"failed")
    await store.delete_object(*X, version=NULL)
    assert NULL not in [version for version, _ in await lines(store)]
    assert await names(store) == [(b"x", 6)]
