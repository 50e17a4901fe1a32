"""The older versioning under races and crashes, for S3's writers, and where it can't be had."""

from __future__ import annotations

import json
from itertools import count
from unittest.mock import patch

import pytest
import trio

from proxy.store.bucket_settings.grants import ACL
from proxy.store.bucket_settings.settings import ARCHIVE, POLICY
from proxy.store.envelope import Encryption, Mode
from proxy.store.model import NoSuchObject, PutObjectRequest, Unavailable
from proxy.store.streams import BytesBody
from proxy.store.writes.archives import SWIFT_MARKER_TYPE
from storage_node.wire.operations import SMALL_BYTES_MAX
from tests.proxy.s3.client import s3_world
from tests.proxy.swift.conftest import Body, Cloud

ACCOUNT = "AUTH_science"
STACK, HISTORY = "x_versions_location", "x_history_location"


async def archive_to_old(cloud: Cloud, mode: str) -> None:
    await cloud.ask("PUT", "old")
    assert (await cloud.ask("POST", "c", **{mode: "old"})).status == 204


async def kept(cloud: Cloud) -> list[bytes]:
    """The archived versions, the oldest first, and then the current one."""
    answers = [await cloud.ask("GET", f"old/{name}") for name in await cloud.names("old")]
    answers.append(await cloud.ask("GET", "c/o"))
    return [one.body for one in answers if one.status == 200 and one.headers["content-type"] != SWIFT_MARKER_TYPE]


@pytest.mark.parametrize("size_bytes", [1, SMALL_BYTES_MAX + 1])
async def test_racing_writes_are_all_kept(cloud: Cloud, size_bytes: int) -> None:
    """Each once, also between deletions, and no client gets an error."""
    await archive_to_old(cloud, HISTORY)
    bodies = [bytes((number,)) * size_bytes for number in range(6)]
    async with trio.open_nursery() as nursery:
        for number, body in enumerate(bodies):
            nursery.start_soon(cloud.put, "c/o", body)
            if number % 2:
                nursery.start_soon(cloud.ask, "DELETE", "c/o")
    assert sorted(await kept(cloud)) == bodies


@pytest.mark.parametrize("step", [1, 2])
@pytest.mark.parametrize("crash", [False, True])
async def test_between_the_steps_of_taking_a_version_back(cloud: Cloud, step: int, crash: bool) -> None:
    """A crash or a PUT there loses no version but the one that is deleted."""
    await archive_to_old(cloud, STACK)
    for body in (b"1", b"2", b"3"):
        await cloud.put("c/o", body)
    writes, steps = cloud.store.writes, count(1)

    def interrupted(write):
        async def run(*arguments, **named):
            if next(steps) == step:
                if crash:
                    raise Unavailable("crash")
                await cloud.put("c/o", b"racing")
            return await write(*arguments, **named)

        return run

    with patch.multiple(
        writes, put_object=interrupted(writes.put_object), delete_object=interrupted(writes.delete_object)
    ):
        assert (await cloud.ask("DELETE", "c/o")).status == (503 if crash else 204)
    expected = {
        (1, True): [b"1", b"2", b"3"],
        (2, True): [b"1", b"2", b"2"],
        (1, False): [b"1", b"2", b"3"],
        (2, False): [b"1", b"2", b"racing"],
    }
    assert await kept(cloud) == expected[step, crash]


async def test_a_write_from_before_the_setting_is_refused(cloud: Cloud) -> None:
    """It has archived nothing, so it may replace nothing."""
    await cloud.put("c/o", b"1")

    class Late(Body):
        async def read(self) -> bytes:
            await archive_to_old(cloud, STACK)
            return await super().read()

    assert (await cloud.ask("PUT", "c/o", Late(b"2"))).status == 503
    assert await kept(cloud) == [b"1"]


async def test_the_stores_other_writers_archive_too(cloud: Cloud) -> None:
    """As S3 uses it: a deletion brings nothing back, the id null deletes for good, and an ACL stays behind."""
    await archive_to_old(cloud, STACK)
    store = cloud.store
    for body in (b"1", b"2"):
        await store.put_object(ACCOUNT, b"c", b"o", BytesBody(body), PutObjectRequest(metadata={ACL: "anything"}))
    await store.delete_object(ACCOUNT, b"c", b"o")
    with pytest.raises(NoSuchObject):
        await store.head_object(ACCOUNT, b"c", b"o")
    assert await kept(cloud) == [b"1", b"2"]
    assert ACL not in (await store.head_object(ACCOUNT, b"old", (await cloud.names("old"))[0].encode())).metadata
    await cloud.put("c/o", b"3")
    await store.delete_object(ACCOUNT, b"c", b"o", version="null")
    assert await kept(cloud) == [b"1", b"2"]


async def test_nothing_is_replaced_on_a_minoritys_word(cloud: Cloud) -> None:
    """The request fails, and all is as before."""
    await archive_to_old(cloud, STACK)
    await cloud.put("c/o", b"1")
    await cloud.put("c/o", b"2")
    away = cloud.cluster.primaries(b"any")[:2]
    await cloud.cluster.stop(*away)
    assert [(await cloud.ask(method, "c/o", b"")).status for method in ("PUT", "DELETE")] == [503, 503]
    await cloud.cluster.start(*away)
    assert await kept(cloud) == [b"1", b"2"]


async def test_a_location_needs_rights_there_and_a_finished_upgrade(cloud: Cloud) -> None:
    """The archive's policy is no less binding for being reached through another container."""
    with patch("proxy.swift.versions.switches.has_format_3", return_value=False):
        answer = await cloud.ask("POST", "c", x_history_location="old")
    assert (answer.status, b"upgrade finish" in answer.body) == (400, True)
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::old/*"}
    await cloud.store.create_container(ACCOUNT, b"old", {POLICY: json.dumps({"Statement": [deny]})})
    assert (await cloud.ask("POST", "c", x_versions_location="old")).status == 403
    assert (await cloud.ask("POST", "c", x_versions_location="%00versions%00c")).status == 412
    assert ARCHIVE not in (await cloud.store.head_container(ACCOUNT, b"c")).metadata


async def test_an_upload_in_parts_is_archived_whole_and_encrypted() -> None:
    """Its parts go with the overwrite. S3 can't enable versioning beside the archive."""
    async with s3_world() as world:
        s3, account = world.main, world.main.user.account
        await s3("PUT", "/old")
        await world.store.update_container(account, b"bucket", {ARCHIVE: "history old"})
        encrypted = {"x-amz-server-side-encryption": "AES256"}
        upload = "uploadId=" + (await s3("POST", "/bucket/o", headers=encrypted, query="uploads")).text("UploadId")
        etag = (await s3("PUT", "/bucket/o", b"in parts", query=f"partNumber=1&{upload}")).headers["etag"]
        parts = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        await s3(
            "POST", "/bucket/o", f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode(), query=upload
        )
        assert (await s3("PUT", "/bucket/o", b"new")).status == 200
        (name,) = (await s3("GET", "/old")).texts("Contents/Key")
        answer = await s3("GET", f"/old/{name}")
        assert (answer.body, answer.headers["x-amz-server-side-encryption"]) == (b"in parts", "AES256")
        enable = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
        assert (await s3("PUT", "/bucket", enable, query="versioning")).code == "InvalidBucketState"


async def test_an_object_with_a_customers_key_is_not_replaced(cloud: Cloud) -> None:
    """It can't be read, so it can't be archived."""
    request = PutObjectRequest(encryption=Encryption(Mode.CUSTOMER, customer_key=bytes(32)))
    await cloud.store.put_object(ACCOUNT, b"c", b"o", BytesBody(b"secret"), request)
    await archive_to_old(cloud, HISTORY)
    assert [(await cloud.ask(method, "c/o", b"")).status for method in ("PUT", "DELETE")] == [412, 412]
    assert (await cloud.store.head_object(ACCOUNT, b"c", b"o")).size_bytes == 6
