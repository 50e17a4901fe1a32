"""The import's headers: kept times, versions in their order, conditions and rights."""

from __future__ import annotations

import pytest

from proxy.store.bucket_settings.settings import ARCHIVE, ENABLED, VERSIONING
from proxy.store.version_names import id_of
from storage_node.timestamp import from_microseconds
from tests.proxy.swift.conftest import Cloud

OLD_S = 1_500_000_000


def at(kind: str, seconds: int = 0) -> str:
    return f"{kind} {id_of(from_microseconds((OLD_S + seconds) * 1_000_000 + 123_450, 0))}"


async def state_of(cloud: Cloud, mark: str = "object") -> str:
    return (await cloud.ask("HEAD", "c/o", x_ringstead_import=mark)).headers["x-ringstead-import-state"]


async def times(cloud: Cloud) -> tuple[str, str]:
    (row,) = (await cloud.ask("GET", "c?format=json")).json()
    return (await cloud.ask("HEAD", "c/o")).headers["x-timestamp"], row["last_modified"]


async def test_an_imported_object_shows_the_old_time_until_a_client_changes_it(cloud: Cloud) -> None:
    """HEAD and the listing agree, also after the import has replaced the metadata."""
    await cloud.put("c/o", x_ringstead_import=at("object"))
    assert await times(cloud) == ("1500000000.12345", "2017-07-14T02:40:00.123450")
    posted = await cloud.ask("POST", "c/o", x_ringstead_import=at("object", 1), x_object_meta_a="1")
    assert posted.status == 202
    assert await times(cloud) == ("1500000001.12345", "2017-07-14T02:40:01.123450")
    await cloud.ask("POST", "c/o", x_object_meta_a="2")
    shown, listed = await times(cloud)
    assert float(shown) > OLD_S + 2
    assert listed > "2018"


@pytest.mark.parametrize("method", ["PUT", "POST", "DELETE"])
async def test_an_import_loses_to_a_client_that_changed_only_metadata(cloud: Cloud, method: str) -> None:
    """The state from before the client's POST is refused, and the present one accepted."""
    await cloud.put("c/o", x_ringstead_import=at("object"))
    before = await state_of(cloud)
    await cloud.ask("POST", "c/o", x_object_meta_by="client")
    mark = at("object", 1)
    assert (await cloud.ask(method, "c/o", b"", x_ringstead_import=mark, x_ringstead_import_state=before)).status == 412
    assert (await cloud.ask("HEAD", "c/o")).headers["x-object-meta-by"] == "client"
    now = await state_of(cloud)
    assert (await cloud.ask(method, "c/o", b"", x_ringstead_import=mark, x_ringstead_import_state=now)).status < 300


async def test_versions_sort_by_their_time_and_are_stored_once(cloud: Cloud) -> None:
    """What arrives later goes below, and its metadata can be replaced there."""
    await cloud.store.update_container("AUTH_science", b"c", {VERSIONING: ENABLED})
    await cloud.put("c/o", b"new", x_ringstead_import=at("version", 2))
    assert (await cloud.ask("DELETE", "c/o", x_ringstead_import=at("version", 1))).status == 204
    await cloud.put("c/o", b"old", x_ringstead_import=at("version"))
    assert (await cloud.ask("PUT", "c/o", b"again", x_ringstead_import=at("version"))).status == 412
    condition = {"x_ringstead_import": at("version"), "x_ringstead_import_state": await state_of(cloud, at("version"))}
    assert (await cloud.ask("POST", "c/o", None, by="ada", x_object_meta_a="1", **condition)).status == 202
    current = await cloud.ask("GET", "c/o")
    assert (current.body, current.headers.get("x-object-meta-a")) == (b"new", None)
    old = await cloud.store.head_object("AUTH_science", b"c", b"o", version=at("version").split()[1])
    assert old.metadata["meta:a"] == "1"
    assert (await cloud.ask("PUT", "c/p", b"", x_ringstead_import=at("object"))).status == 409


async def test_only_managers_import_and_only_single_objects(cloud: Cloud) -> None:
    """A write ACL is not enough, and what makes no sense is refused."""
    await cloud.ask("POST", "c", x_container_write="art:bob")
    await cloud.put("c/o")
    assert (await cloud.ask("PUT", "c/p", b"", by="bob", x_ringstead_import=at("object"))).status == 403
    assert (await cloud.ask("PUT", "c/p", b"", x_ringstead_import=at("version"))).status == 409
    for mark in ("", "version", "object 12", "thing", at("object", 10**9)):
        assert (await cloud.ask("PUT", "c/p", b"", x_ringstead_import=mark)).status == 400
    assert (await cloud.ask("COPY", "c/o", destination="c/p", x_ringstead_import="object")).status == 400
    assert (await cloud.ask("POST", "c", x_ringstead_import="object")).status == 400
    assert await cloud.names("c") == ["o"]


async def test_an_import_archives_nothing(cloud: Cloud) -> None:
    """Neither what it replaces nor what it deletes."""
    await cloud.ask("PUT", "old")
    await cloud.store.update_container("AUTH_science", b"c", {ARCHIVE: "history old"})
    await cloud.put("c/o", x_ringstead_import=at("object"))
    await cloud.put("c/o", b"new", x_ringstead_import=at("object", 1))
    assert (await cloud.ask("DELETE", "c/o", x_ringstead_import="object")).status == 204
    assert await cloud.names("old") == []
