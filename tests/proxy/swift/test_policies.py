"""X-Storage-Policy, and Swift's other features on erasure-coded objects."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from proxy.identity.users import User
from proxy.removal.expiry import Expiry
from proxy.store.model import ListQuery, PutObjectRequest
from proxy.store.policies.policy import Storage, StoragePolicy
from proxy.store.streams import BytesBody
from ring.layouts import Layout
from tests.proxy.removal.test_expiry import queued, take
from tests.proxy.swift.conftest import Body, Cloud, Time
from tests.proxy.swift.test_large_objects import WHOLE, put_manifest, segments
from tests.support.bodies import CODED, layouts_of, some_bytes
from tests.support.small_cluster import small_cluster

ACCOUNT = "AUTH_science"
GOLD = StoragePolicy("Gold", Layout(2, 1))
DATA = some_bytes(300_000)


@pytest.fixture
async def cloud() -> AsyncIterator[Cloud]:
    """Six devices, the policies GOLD and CODED (the default), and ada's container c."""
    async with small_cluster() as cluster:
        cloud = Cloud(cluster, Time())
        await cloud.add_user(User("science", "ada", stamp=b"12345678"))
        await cloud.store.policies.create(CODED, default=True)
        await cloud.store.policies.create(GOLD)
        assert (await cloud.ask("PUT", "c")).status == 201
        yield cloud


async def layouts(cloud: Cloud, path: str) -> list[Layout | None]:
    return await layouts_of(cloud.store, ACCOUNT, *path.encode().split(b"/", 1))


async def test_a_container_chooses_its_policy(cloud: Cloud) -> None:
    """By a name in any case, or else the cluster's default. Its headers, the account's listing and its objects agree."""
    assert (await cloud.ask("PUT", "d", x_storage_policy="DEFAULT")).status == 201
    assert (await cloud.ask("PUT", "g", x_storage_policy="gOLD", x_container_meta_a="b")).status == 201
    for container, name, layout in (("c", "coded", CODED.layout), ("d", "default", None), ("g", "Gold", GOLD.layout)):
        await cloud.put(f"{container}/o", DATA)
        assert await layouts(cloud, f"{container}/o") == [layout]
        for method in ("HEAD", "GET"):
            assert (await cloud.ask(method, container)).headers["x-storage-policy"] == name
    listed = (await cloud.ask("GET", f"/v1/{ACCOUNT}?format=json")).json()
    assert [row["storage_policy"] for row in listed] == ["coded", "default", "Gold"]


async def test_an_unknown_policy_is_refused(cloud: Cloud) -> None:
    """No container is created."""
    for name in (b"silver", b"\xff\xfe"):
        answer = await cloud.ask("PUT", "new", x_storage_policy=name)
        assert (answer.status, answer.body.startswith(b"Invalid X-Storage-Policy '")) == (400, True)
    assert (await cloud.ask("HEAD", "new")).status == 404


async def test_a_client_cannot_change_the_policy(cloud: Cloud) -> None:
    """Not by PUT, POST or metadata. A refused request changes nothing else either."""
    for name, status in (("gold", 409), ("default", 409), ("silver", 400)):
        assert (await cloud.ask("PUT", "c", x_storage_policy=name, x_container_meta_a="b")).status == status
        assert (await cloud.ask("POST", "c", x_storage_policy=name)).status == 204
    for method, success in (("PUT", 202), ("POST", 204)):
        assert (await cloud.ask(method, "c", x_storage_policy="CODED")).status == success
        disguised = {"x-container-meta-sys:storage-policy": "", "x-container-sysmeta-storage-policy": "gold"}
        assert (await cloud.ask(method, "c", x_remove_storage_policy="x", **disguised)).status == success
    await cloud.store.policies.set_default("gold")
    assert (await cloud.ask("PUT", "c")).status == 202
    headers = (await cloud.ask("HEAD", "c")).headers
    assert (headers["x-storage-policy"], "x-container-meta-a" in headers) == ("coded", False)
    assert (await cloud.ask("POST", "missing", x_storage_policy="gold")).status == 404  # `swift post` then sends a PUT


async def test_a_policy_lasts_as_long_as_its_container(cloud: Cloud) -> None:
    """It outlives its deletion from the registry, but not the container's."""
    await cloud.ask("PUT", "g", x_storage_policy="gold")
    await cloud.store.policies.delete("gold")
    assert [(await cloud.ask("PUT", name, x_storage_policy="gold")).status for name in "gh"] == [202, 400]
    await cloud.ask("DELETE", "g")
    assert (await cloud.ask("PUT", "g", x_storage_policy="default")).status == 201
    assert (await cloud.ask("HEAD", "g")).headers["x-storage-policy"] == "default"
    assert (await cloud.ask("GET", f"/v1/{ACCOUNT}?format=json&prefix=g")).json()[0]["storage_policy"] == "default"


async def test_info_lists_the_policies(cloud: Cloud) -> None:
    """It marks the default, and answers also while no device does."""
    expected = [{"name": name, "aliases": name} for name in ("default", "coded", "Gold")]
    expected[1]["default"] = True
    assert (await cloud.ask("GET", "/info", by=None)).json()["swift"]["policies"] == expected
    await cloud.cluster.stop(*cloud.cluster.nodes.values())
    assert (await cloud.ask("GET", "/info", by=None)).json()["swift"]["policies"] == expected


async def test_large_objects_of_coded_segments(cloud: Cloud) -> None:
    """Static and dynamic ones are read whole and in ranges. A copy gets the policy of its container."""
    assert (await put_manifest(cloud, await segments(cloud))).status == 201
    await cloud.put("c/dynamic", b"", x_object_manifest="s/big/")
    assert await layouts(cloud, "c/big") == [None, CODED.layout, CODED.layout]
    await cloud.ask("PUT", "g", x_storage_policy="gold")
    for name in ("big", "dynamic"):
        assert (await cloud.ask("GET", f"c/{name}")).body == WHOLE
        assert (await cloud.ask("GET", f"c/{name}", range="bytes=90-150200")).body == WHOLE[90:150_201]
        assert (await cloud.ask("COPY", f"c/{name}", destination="g/copy")).status == 201
        assert (await layouts(cloud, "g/copy"), (await cloud.ask("GET", "g/copy")).body) == ([GOLD.layout], WHOLE)


async def test_a_chunked_upload_is_coded(cloud: Cloud) -> None:
    """Several ranges of it come in one answer."""
    assert (await cloud.ask("PUT", "c/o", Body(DATA, chunked=True))).status == 201
    assert await layouts(cloud, "c/o") == [CODED.layout]
    ranges = (await cloud.ask("GET", "c/o", range="bytes=0-99,-100")).body
    assert DATA[:100] in ranges
    assert DATA[-100:] in ranges


async def test_post_and_expiry_of_a_coded_object(cloud: Cloud) -> None:
    """POST keeps the body, the policy and S3's class, and the object goes at the time that it sets."""
    request = PutObjectRequest(storage=Storage(GOLD, "GLACIER"))
    before = await cloud.store.put_object(ACCOUNT, b"c", b"o", BytesBody(DATA), request)
    due_s = int(cloud.time.now_s) + 10**8
    assert (await cloud.ask("POST", "c/o", x_delete_at=str(due_s), content_type="a/b")).status == 202
    assert (await cloud.store.head_object(ACCOUNT, b"c", b"o")).storage == before.storage
    assert (await cloud.ask("GET", "c/o")).body == DATA
    (row,) = (await cloud.store.list_objects(ACCOUNT, b"c", ListQuery())).items
    assert (row.size_bytes, row.content_type, row.storage_class) == (len(DATA), "a/b", "GLACIER")
    (due,) = await queued(cloud.store)
    assert await Expiry(cloud.store, lambda: due_s * 10**6).settle(due, take) == "deleted"
    assert await cloud.names("c") == []
