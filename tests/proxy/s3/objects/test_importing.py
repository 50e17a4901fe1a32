"""Versions that arrive from another server, late and in any order."""

from __future__ import annotations

from itertools import permutations

import pytest

from proxy.s3.app import S3App
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.settings import S3Settings
from proxy.store.model import Unavailable
from proxy.store.version_names import id_of
from storage_node.timestamp import from_microseconds, wall_clock_us
from tests.proxy.s3.buckets.test_versioning import ENABLED, put
from tests.proxy.s3.client import S3World
from tests.proxy.s3.objects.test_multipart import begin, finish, send

HEADER = "x-amz-ringstead-import"
IDS = [id_of(from_microseconds((1_600_000_000 + second) * 10**6)) for second in range(3)]
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"


async def test_versions_sort_by_their_own_time(world: S3World) -> None:
    """In every order of arrival, reads and listings show the newest version, also while they are deleted one by one."""
    main = world.main
    await main("PUT", "/bucket", ENABLED, query="versioning")
    for order in permutations(range(3)):
        for index in order:
            for status in (200, 412):
                assert (await main("PUT", "/bucket/key", b"x" * index, {HEADER: IDS[index]})).status == status
        listed = await main("GET", "/bucket", query="versions")
        assert listed.texts("Version/VersionId") == IDS[::-1]
        assert listed.texts("Version/IsLatest") == ["true", "false", "false"]
        for index in (2, 1, 0):
            assert (await main("GET", "/bucket/key")).headers["last-modified"].endswith(f"2020 12:26:4{index} GMT")
            assert (await main("GET", "/bucket")).texts("Contents/LastModified") == [f"2020-09-13T12:26:4{index}.000Z"]
            await main("DELETE", "/bucket/key", query=f"versionId={IDS[index]}")


async def test_clients_stay_on_top(world: S3World) -> None:
    """An import covers no version, null version or delete marker of a client, and a copy gets the present time."""
    main = world.main
    await put(main, b"null", "plain")
    await main("PUT", "/bucket", ENABLED, query="versioning")
    await put(main, b"client")
    await main("DELETE", "/bucket/gone")
    assert (await main("DELETE", "/bucket/key", headers={HEADER: IDS[1]})).headers["x-amz-version-id"] == IDS[1]
    assert (await main("PUT", "/bucket/gone", b"old", {HEADER: IDS[0]})).status == 200
    assert (await main("PUT", "/bucket/plain", b"old", {HEADER: IDS[0]})).code == "ImportSuperseded"
    now = id_of(from_microseconds(wall_clock_us()))
    assert (await main("PUT", "/bucket/key", b"old", {HEADER: now})).code == "ImportSuperseded"
    assert (await main("GET", "/bucket/key")).body == b"client"
    assert (await main("GET", "/bucket")).texts("Contents/Key") == ["key", "plain"]
    await main("PUT", "/bucket/copy", headers={"x-amz-copy-source": f"bucket/gone?versionId={IDS[0]}"})
    assert "2020" not in (await main("HEAD", "/bucket/copy")).headers["last-modified"]


async def test_who_may_choose_which_id(world: S3World) -> None:
    """It takes versioning, a valid id of the past, and more than the right to write."""
    main = world.main
    assert (await main("PUT", "/bucket/key", b"", {HEADER: IDS[0]})).code == "InvalidRequest"
    await main("PUT", "/bucket", ENABLED, query="versioning")
    assert (await main("PUT", "/bucket/key", b"", {HEADER: "f" * 16})).code == "InvalidRequest"
    assert (await main("PUT", "/bucket/key", b"", {HEADER: "yesterday"})).code == "InvalidArgument"
    await main("PUT", "/bucket", headers={"x-amz-acl": "public-read-write"}, query="acl")
    assert (await world.other("PUT", "/bucket/key", b"")).status == 200
    assert (await world.other("PUT", "/bucket/key", b"", {HEADER: IDS[0]})).code == "AccessDenied"


async def test_tags_do_not_make_a_version_the_latest(world: S3World) -> None:
    """Only one version is listed as the latest after an older one was changed."""
    main = world.main
    await main("PUT", "/bucket", ENABLED, query="versioning")
    first, _ = await put(main, b"1"), await put(main, b"2")
    await main("PUT", "/bucket/key", TAGS, query=f"tagging&versionId={first}")
    assert (await main("GET", "/bucket", query="versions")).texts("Version/IsLatest") == ["true", "false"]


async def test_an_abort_spares_the_parts_of_a_version(world: S3World, monkeypatch: pytest.MonkeyPatch) -> None:
    """If a completion fails to remove its upload, a later abort leaves the version readable, even an older one."""

    async def fail(*_: object) -> bool:
        raise Unavailable("the devices are away")

    main = world.main
    await main("PUT", "/bucket", ENABLED, query="versioning")
    upload_id = await begin(main)
    parts = [(1, await send(main, upload_id, 1, b"part"))]
    with monkeypatch.context() as patch:
        patch.setattr(UploadStore, "end", fail)
        version = (await finish(main, upload_id, parts)).headers["x-amz-version-id"]
    await put(main, b"newer")
    main.app = S3App(world.store, world.identity, S3Settings(completion_s_max=0.0))
    assert (await main("DELETE", "/bucket/key", query=f"uploadId={upload_id}")).status == 204
    assert (await main("GET", "/bucket/key", query=f"versionId={version}")).body == b"part"
