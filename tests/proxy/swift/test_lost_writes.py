"""Races, failed writes and wrong clocks in which one of Swift's features could lose or hide an acknowledged write."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest
import trio

from proxy.store.dynamic_large import DLO
from proxy.store.model import Unavailable
from proxy.store.replicas.locking import Hold
from proxy.store.replicas.newest import find_version
from storage_node.wire.operations import PutObject
from tests.proxy.swift.conftest import Cloud
from tests.proxy.swift.test_expiry import LATER
from tests.proxy.swift.test_large_objects import put_manifest, segments
from tests.proxy.swift.versions.test_archives import ACCOUNT, HISTORY, archive_to_old, kept


async def fail_after_one_replica(cloud: Cloud, path: str, body: bytes) -> bytes:
    """A PUT whose first conditional write reaches one device only; the key of that write."""
    keys = []

    async def commit(hold: Hold, operation: PutObject, *_: Any) -> None:
        keys.append(operation.key)
        answered = trio.Event()
        hold._holders[0].client.submit(operation, lambda _: answered.set(), 5.0)
        await answered.wait()
        await hold.release()
        raise Unavailable("cut off")

    with patch.object(Hold, "commit", commit):
        assert (await cloud.ask("PUT", path, body)).status == 503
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
