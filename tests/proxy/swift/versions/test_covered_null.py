"""A null version that Swift shows with an id, while a write without versioning moves it there and takes its place."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from proxy.store.model import Unavailable
from proxy.store.names import ObjectName
from proxy.store.replicas import newest_version
from proxy.store.replicas.newest import find_version
from proxy.store.writes.versions import Versions
from proxy.swift import app
from proxy.swift.version_ids import coarse
from proxy.swift.versions import deleting, restoring
from storage_node.timestamp import from_microseconds
from tests.proxy.swift.conftest import Cloud, remote
from tests.proxy.swift.test_lost_writes import fail_after_one_replica
from tests.proxy.swift.versions.test_versions import ids


@pytest.fixture
async def covered(cloud: Cloud) -> str:
    """The id of c/o's null version, which another covers. Versioning is suspended."""
    await cloud.put("c/o", b"null")
    await cloud.ask("POST", "c", x_versions_enabled="true")
    await cloud.put("c/o", b"version")
    await cloud.ask("POST", "c", x_versions_enabled="false")
    return (await ids(cloud))[1]


@pytest.mark.parametrize(("method", "current"), [("GET", b"new"), ("PUT", b"null"), ("DELETE", b"new")])
async def test_its_id_never_means_the_next_null_version(
    cloud: Cloud, covered: str, method: str, current: bytes
) -> None:
    """The write comes after the request has found out where the version is stored."""
    choose_version = app.choose_version

    async def overtaken(*arguments):
        action = await choose_version(*arguments)
        await cloud.put("c/o", b"new")
        return action

    with patch.object(app, "choose_version", overtaken):
        answer = await cloud.ask(method, f"c/o?version-id={covered}", b"")
    assert answer.status < 300
    assert method != "GET" or answer.body == b"null"
    assert (await cloud.ask("GET", "c/o")).body == current
    assert (covered in await ids(cloud)) == (method != "DELETE")


async def test_a_move_does_not_bring_back_what_was_deleted(cloud: Cloud, covered: str) -> None:
    """The deletion comes after the move has read the bytes."""
    put_object, waiting = cloud.store.writes.put_object, ["DELETE"]

    async def overtaken(*arguments):
        if waiting:
            assert (await cloud.ask(waiting.pop(), f"c/o?version-id={covered}")).status == 204
        return await put_object(*arguments)

    with patch.object(cloud.store.writes, "put_object", overtaken):
        await cloud.put("c/o", b"new")
    assert not waiting
    assert (await cloud.ask("GET", f"c/o?version-id={covered}")).status == 404


async def test_after_a_crash_in_the_move_it_is_one_version(cloud: Cloud, covered: str) -> None:
    """It is stored twice, listed once and deleted whole."""
    before, copy_exactly = await ids(cloud), restoring.copy_exactly

    async def then_crash(*arguments):
        await copy_exactly(*arguments)
        raise Unavailable("crash")

    with patch.object(restoring, "copy_exactly", then_crash):
        assert (await cloud.ask("PUT", "c/o", b"new")).status == 503
    assert await ids(cloud) == before
    assert (await cloud.ask("DELETE", f"c/o?version-id={covered}")).status == 204
    assert await ids(cloud) == before[:1]


@pytest.mark.medium
@remote
async def test_its_deletion_takes_a_failed_copy_along(cloud: Cloud, covered: str) -> None:
    """The copy's one device is down meanwhile. Replication would spread it from there."""
    key = await fail_after_one_replica(cloud, "c/o", b"new")
    holder = cloud.cluster.primaries(key)[0]
    await cloud.cluster.stop(holder)
    assert (await cloud.ask("DELETE", f"c/o?version-id={covered}")).status == 204
    await cloud.cluster.start(holder)
    found = await find_version(cloud.store.cluster, key, data=False, newest=True)
    assert found.entry is not None
    assert found.entry.deleted


async def test_its_deletion_leaves_the_next_null_version_current(cloud: Cloud, covered: str) -> None:
    """The write comes after the deletion has looked at the version."""
    covered_null, waiting = deleting.covered_null, [b"new"]

    async def overtaken(*arguments):
        null = await covered_null(*arguments)
        if waiting:
            await cloud.put("c/o", waiting.pop())
        return null

    with patch.object(deleting, "covered_null", overtaken):
        assert (await cloud.ask("DELETE", f"c/o?version-id={covered}")).status == 204
    assert (await cloud.ask("GET", "c/o")).body == b"new"
    assert covered not in await ids(cloud)


async def test_each_has_its_own_id_after_a_fast_clock(cloud: Cloud) -> None:
    """Each write is then only a microsecond later than the one before, and these ids have five decimals."""
    cluster, key = cloud.store.cluster, ObjectName("AUTH_science", b"c", b"o").key
    cluster.observe(key, coarse(cluster.stamp(key) + from_microseconds(120_000_000)))
    bodies = [b"null 1", b"version 1", b"null 2", b"version 2", b"null 3", b"version 3"]
    for body in bodies:
        if body != bodies[0]:
            await cloud.ask("POST", "c", x_versions_enabled=str(body.startswith(b"version")))
        await cloud.put("c/o", body)
    assert [(await cloud.ask("GET", f"c/o?version-id={one}")).body for one in await ids(cloud)] == bodies[::-1]


@pytest.mark.parametrize("method", ["DELETE", "PUT"])
async def test_one_look_does_not_make_it_current(cloud: Cloud, covered: str, method: str) -> None:
    """Devices that answer before and after the deletion of what covers it can lack both that and its marker."""
    await cloud.ask("DELETE", f"c/o?version-id={(await ids(cloud))[0]}")
    target, newest = ObjectName("AUTH_science", b"c", b"o"), Versions.newest
    torn = [await find_version(cloud.store.cluster, target.key, data=False)]

    async def torn_once(*arguments, **options):
        return torn.pop() if torn else await newest(*arguments, **options)

    with patch.object(Versions, "newest", torn_once):
        await cloud.ask(method, "c/o", b"")
    assert not torn
    assert (await cloud.ask("GET", f"c/o?version-id={covered}")).body == b"null"


async def test_a_search_does_not_pass_the_marker_of_a_racing_deletion(cloud: Cloud, covered: str) -> None:
    """The deletion comes after a device has named the newest version, and before that one is looked up."""
    first_version, waiting = newest_version._first_version, [(await ids(cloud))[0]]

    async def overtaken(*arguments):
        candidate = await first_version(*arguments)
        if waiting:
            assert (await cloud.ask("DELETE", f"c/o?version-id={waiting.pop()}")).status == 204
        return candidate

    with patch.object(newest_version, "_first_version", overtaken):
        answer = await cloud.ask("GET", "c/o", x_newest="true")
    assert not waiting
    assert answer.status == 404
