"""Races, failed writes and wrong clocks in which one of Swift's features could lose or hide an acknowledged write."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest
import trio

from proxy.store.listings.late_rows import LateRows
from proxy.store.model import NoSuchVersion, Unavailable
from proxy.store.names import ObjectName
from proxy.store.reads.dynamic_large import DLO
from proxy.store.replicas.everyone import UNLOCKED, ask_all
from proxy.store.replicas.locking import Hold, hold_object
from proxy.store.replicas.newest import find_version
from proxy.store.version_names import version_name
from proxy.swift.version_ids import parse_version
from storage_node.wire.operations import DeleteReleased, PutObject
from tests.proxy.swift.conftest import Cloud, remote
from tests.proxy.swift.test_expiry import LATER
from tests.proxy.swift.test_large_objects import put_manifest, segments
from tests.proxy.swift.versions.test_archives import ACCOUNT, HISTORY, archive_to_old, kept


async def fail_after_one_replica(cloud: Cloud, path: str, body: bytes, method: str = "PUT") -> bytes:
    """A request whose first conditional write reaches one device only; the key of that write."""
    keys = []

    async def commit(hold: Hold, operation: PutObject, *_: Any) -> None:
        keys.append(operation.key)
        answered = trio.Event()
        hold.placement.primaries[0].client.submit(operation, lambda _: answered.set(), 5.0)
        await answered.wait()
        await hold.release()
        raise Unavailable("cut off")

    with patch.object(Hold, "commit", commit):
        assert (await cloud.ask(method, path, body)).status == 503
    return keys[0]


async def replica_count(cloud: Cloud, key: bytes) -> int:
    found = await find_version(cloud.store.cluster, key, data=False, newest=True)
    return len(found.sources) if found.live else 0


@pytest.mark.parametrize("link_first", [False, True])
async def test_a_post_does_not_change_what_a_racing_put_has_stored(cloud: Cloud, link_first: bool) -> None:
    """Bytes don't become a link, and a link does not become an empty object."""
    await cloud.put("c/target", b"target")
    writes = [(b"own", {}), (b"", {"x_symlink_target": "c/target"})]
    (first, first_headers), (second, second_headers) = reversed(writes) if link_first else writes
    await cloud.put("c/o", first, **first_headers)
    update_object = cloud.store.update_object

    async def overtaken(*arguments: Any) -> Any:
        await cloud.put("c/o", second, **second_headers)
        return await update_object(*arguments)

    with patch.object(cloud.store, "update_object", overtaken):
        await cloud.ask("POST", "c/o", x_object_meta_a="1")
    assert (await cloud.ask("GET", "c/o")).body == (second or b"target")


async def test_a_failed_copy_on_one_device_is_no_archive(cloud: Cloud) -> None:
    """The retry gives it a majority before it overwrites the original."""
    await archive_to_old(cloud, HISTORY)
    await cloud.put("c/o", b"1")
    key = await fail_after_one_replica(cloud, "c/o", b"2")
    await cloud.put("c/o", b"2")
    assert await replica_count(cloud, key) >= 2
    assert await kept(cloud) == [b"1", b"2"]


async def test_a_failed_copy_on_one_device_frees_no_null_version(cloud: Cloud) -> None:
    """A covered null version moves to its id before a write without versioning."""
    await cloud.put("c/o", b"null")
    await cloud.ask("POST", "c", x_versions_enabled="true")
    await cloud.put("c/o", b"version")
    await cloud.ask("POST", "c", x_versions_enabled="false")
    key = await fail_after_one_replica(cloud, "c/o", b"new")
    await cloud.ask("PUT", "c/o", b"new")
    assert (
        await replica_count(cloud, key) >= 2
        or (await cloud.store.head_object(ACCOUNT, b"c", b"o", version="null")).size_bytes == 4
    )


@remote
async def test_a_failed_marker_on_one_device_covers_nothing(cloud: Cloud) -> None:
    """The retry of a version's deletion finds it there. Readers of the other two devices would get the older version."""
    await cloud.ask("POST", "c", x_versions_enabled="true")
    await cloud.put("c/o", b"older")
    path = f"c/o?version-id={(await cloud.put('c/o', b'newest')).headers['x-object-version-id']}"
    key = await fail_after_one_replica(cloud, path, b"", "DELETE")
    assert (await cloud.ask("DELETE", path)).status == 204
    await cloud.cluster.stop(cloud.cluster.primaries(key)[0])
    assert (await cloud.ask("GET", "c/o")).status == 404


async def test_one_clock_does_not_keep_an_object_out_of_the_archive(cloud: Cloud) -> None:
    """It has expired only for the proxy that overwrites it."""
    await archive_to_old(cloud, HISTORY)
    await cloud.put("c/o", b"1", x_delete_at=LATER)
    store = cloud.store
    with (
        patch.object(store.archives, "_now_us", lambda: int(LATER) * 10**6),
        patch.object(store.reads, "_now_us", lambda: int(LATER) * 10**6),
    ):
        await cloud.put("c/o", b"2")
    assert await kept(cloud) == [b"1", b"2"]


async def test_before_the_upgrade_a_dynamic_object_reads_as_in_release_0_2(cloud: Cloud) -> None:
    """That release leaves an object's own bytes out, and both must serve the same."""
    await cloud.put("c/o1", b"segment")
    with patch("proxy.swift.objects.writing.has_format_3", return_value=False):
        for method in ("PUT", "POST"):
            await cloud.ask(method, "c/o", b"own" if method == "PUT" else None, x_object_manifest="c/o")
            assert (await cloud.store.head_object(ACCOUNT, b"c", b"o")).metadata == {DLO: "c/o"}
            assert (await cloud.ask("GET", "c/o")).body == b"segment"


@pytest.mark.parametrize("query", ["", "&async=yes"])
@pytest.mark.parametrize("raced", [False, True])
async def test_a_large_objects_deletion_keeps_its_condition(cloud: Cloud, query: str, raced: bool) -> None:
    """Deleting the segments takes time. If-Match protects what is written under the manifest's name meanwhile."""
    etag = (await put_manifest(cloud, await segments(cloud))).headers["etag"]
    delete_object = cloud.store.delete_object

    async def overtaken(account: str, container: bytes, name: bytes, *more: Any, **named: Any) -> Any:
        if raced and name == b"big/0":
            await cloud.put("c/big", b"new")
        return await delete_object(account, container, name, *more, **named)

    with patch.object(cloud.store, "delete_object", overtaken):
        await cloud.ask("DELETE", f"c/big?multipart-manifest=delete{query}", if_match=etag)
    answer = await cloud.ask("GET", "c/big")
    assert answer.body == b"new" if raced else answer.status == 404


async def test_a_manifest_stays_while_a_segment_is_locked(cloud: Cloud) -> None:
    """A proxy that died has left the lock. Without the manifest nobody would delete that segment."""
    await put_manifest(cloud, await segments(cloud))
    hold = await hold_object(cloud.store.cluster, ObjectName(ACCOUNT, b"s", b"big/0").key, lambda _: None)
    with patch("proxy.store.replicas.locking.HOLD_ATTEMPTS", 1):
        assert (await cloud.ask("DELETE", "c/big?multipart-manifest=delete&async=yes")).status == 503
    await hold.release()
    assert (await cloud.ask("DELETE", "c/big?multipart-manifest=delete&async=yes")).status == 204
    assert await cloud.names("s") == []


async def test_a_segments_failure_leaves_no_other_half_deleted(cloud: Cloud) -> None:
    """It comes between another's tombstone and its row. A retry would not find that one, and it would stay listed."""
    await put_manifest(cloud, await segments(cloud))
    delete_object, unlist = cloud.store.delete_object, LateRows.write
    halfway, failed = trio.Event(), trio.Event()

    async def first_fails(account, container, name, conditions):
        if name != b"big/0":
            return await delete_object(account, container, name, conditions)
        await halfway.wait()
        failed.set()
        raise Unavailable("down")

    async def after_the_failure(*arguments, **options):
        halfway.set()
        await failed.wait()
        await trio.lowlevel.checkpoint()  # a cancellation arrives here
        return await unlist(*arguments, **options)

    with (
        patch.object(cloud.store, "delete_object", first_fails),
        patch.object(LateRows, "write", after_the_failure),
    ):
        assert (await cloud.ask("DELETE", "c/big?multipart-manifest=delete&async=yes")).status == 503
    assert (await cloud.ask("DELETE", "c/big?multipart-manifest=delete&async=yes")).status == 204
    assert await cloud.names("s") == []


async def test_a_clock_that_is_behind_leaves_no_segments(cloud: Cloud) -> None:
    """By that clock they were written after the request."""
    clock = cloud.store.cluster.clock
    behind, stamp = [clock.stamp()], type(clock).stamp
    await put_manifest(cloud, await segments(cloud))
    with patch.object(type(clock), "stamp", lambda *given: behind.pop() if behind else stamp(*given)):
        assert (await cloud.ask("DELETE", "c/big?multipart-manifest=delete&async=yes")).status == 204
    assert await cloud.names("s") == []


@remote
async def test_a_versions_deletion_does_not_rest_on_a_failed_one(cloud: Cloud) -> None:
    """That one reaches one device, after this request has found the version."""
    await cloud.ask("POST", "c", x_versions_enabled="true")
    version = (await cloud.put("c/o", b"doomed")).headers["x-object-version-id"]
    await cloud.put("c/o", b"current")
    key, cluster = version_name(ObjectName(ACCOUNT, b"c", b"o"), parse_version(version)).key, cloud.store.cluster
    placement = cluster.place(key)

    async def overtaken(*_: Any) -> None:
        await ask_all(placement.primaries[:1], DeleteReleased(placement.hash, key, cluster.stamp(key)), UNLOCKED)
        raise NoSuchVersion("the object has no such version")

    with patch.object(cloud.store, "delete_object", overtaken):
        assert (await cloud.ask("DELETE", f"c/o?version-id={version}")).status == 204
    await cloud.cluster.stop(cloud.cluster.primaries(key)[0])
    assert (await cloud.ask("GET", f"c/o?version-id={version}")).status == 404
