"""Lifecycle rules, locks and versions together, on clocks that the tests move."""

from __future__ import annotations

import time
from collections import Counter
from types import SimpleNamespace

import pytest
import trio

import storage_node.timestamp
from proxy.s3.buckets.expiration import Expiration
from proxy.store.bucket_settings.lifecycle import DAY_US, LIFECYCLE, Rule, pack
from proxy.store.model import ListedObject, ListQuery
from proxy.store.names import ObjectName
from proxy.store.writes.leftover_segments import Take
from ringstead.services.daemons.store_daemons import mend_row
from storage_node.timestamp import wall_clock_us
from tests.proxy.s3.buckets.test_object_lock import ACCOUNT, LOCKED, default, put, retention
from tests.proxy.s3.client import S3World

TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
BACKUP_RULES = b"""<LifecycleConfiguration><Rule><ID>cleanup</ID><Status>Enabled</Status><Filter/>
<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>
<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>
<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>
</Rule></LifecycleConfiguration>"""


async def walk(world: S3World, day: int, take: Take = trio.lowlevel.checkpoint) -> Counter[str]:
    """Carry out the rules of `locked` with all wall clocks so many days ahead; what was deleted by which rule."""
    expired: Counter[str] = Counter()
    with pytest.MonkeyPatch.context() as patch:
        later = SimpleNamespace(time_ns=lambda: time.time_ns() + day * DAY_US * 1000)
        patch.setattr(storage_node.timestamp, "time", later)
        marker: bytes | None = b""
        while marker is not None:
            page = await Expiration(world.store).expire_page(ACCOUNT, b"locked", marker, wall_clock_us(), take)
            assert not page.failed
            expired.update(page.expired)
            marker = page.marker
    return expired


async def with_rules(world: S3World, *rules: Rule) -> None:
    """Make the bucket `locked`."""
    assert (await world.main("PUT", "/locked", headers=LOCKED)).status == 200
    await world.store.update_container(ACCOUNT, b"locked", {LIFECYCLE: pack(rules)})


async def test_immutable_backups_of_xen_orchestra(world: S3World) -> None:
    """A deleted backup can be restored until its default retention ends; then it, its marker and broken uploads go."""
    main = world.main

    async def listed() -> tuple[int, int, int]:
        body = (await main("GET", "/locked", query="versions")).body
        uploads = (await main("GET", "/locked", query="uploads")).body
        return body.count(b"<Version>"), body.count(b"<DeleteMarker>"), uploads.count(b"<Upload>")

    await main("PUT", "/locked", headers=LOCKED)
    assert (await main("PUT", "/locked", default("GOVERNANCE", "<Days>7</Days>"), query="object-lock")).status == 200
    assert (await main("PUT", "/locked", BACKUP_RULES, query="lifecycle")).status == 200
    for key in ("broken.vhd", "old.vhd"):
        upload = (await main("POST", f"/locked/{key}", query="uploads")).text("UploadId")
        part = await main("PUT", f"/locked/{key}", b"disk", query=f"partNumber=1&uploadId={upload}")
    parts = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    completed = await main("POST", "/locked/old.vhd", body, query=f"uploadId={upload}")
    old = f"versionId={completed.headers['x-amz-version-id']}"
    for content in (b"first", b"second"):
        await main("PUT", "/locked/metadata.json", content)
    assert (await main("DELETE", "/locked/old.vhd")).headers["x-amz-delete-marker"] == "true"
    assert (await main("GET", "/locked/old.vhd")).status == 404
    assert (await main("DELETE", "/locked/old.vhd", query=old)).code == "AccessDenied"
    assert await listed() == (3, 1, 1)

    assert not await walk(world, 6)
    assert await listed() == (3, 1, 0)
    assert (await main("GET", "/locked/old.vhd", query=old)).body == b"disk"

    assert await walk(world, 8) == {"cleanup": 2}
    assert await walk(world, 9) == {"cleanup": 1}
    assert await listed() == (1, 0, 0)
    assert (await main("GET", "/locked/metadata.json")).body == b"second"


async def test_a_rule_about_tags_hides_no_other_rule(world: S3World) -> None:
    """An old version without the tag goes by the later rule that is about all."""
    await with_rules(world, Rule("tagged", tags=(("a", "b"),), noncurrent_days=1), Rule("all", noncurrent_days=5))
    for headers in ({}, {"x-amz-tagging": "a=b"}, {}):
        await put(world.main, headers)
    assert await walk(world, 3) == {"tagged": 1}
    assert await walk(world, 7) == {"all": 1}


async def test_a_marker_that_became_current_stays(world: S3World) -> None:
    """Deleting it would bring back the version below it."""
    await with_rules(world, Rule("old", noncurrent_days=1))
    await put(world.main, {"x-amz-object-lock-legal-hold": "ON"})
    await world.main("DELETE", "/locked/key")
    assert not await walk(world, 3, deleting(world, await put(world.main)))
    assert (await world.main("GET", "/locked/key")).status == 404


async def test_versions_to_keep_are_counted_again(world: S3World) -> None:
    """A client that deletes a newer version while the daemon waits still has as many old ones as the rule keeps."""
    await with_rules(world, Rule("old", noncurrent_days=1, newer_noncurrent_versions=1))
    _, middle, _ = [await put(world.main) for _ in range(3)]
    assert not await walk(world, 3, deleting(world, middle))


def deleting(world: S3World, query: str) -> Take:
    """A wait for the pace, during which a client deletes a version."""
    waiting = [query.removeprefix("versionId=")]

    async def take() -> None:
        if waiting:
            await world.store.delete_object(ACCOUNT, b"locked", b"key", version=waiting.pop())

    return take


@pytest.mark.parametrize("headers", [{}, LOCKED], ids=["plain", "locked"])
async def test_tags_acls_and_locks_leave_the_age(world: S3World, headers: dict[str, str]) -> None:
    """Last-Modified stays in HEAD and in the listing, also after an audit; replaced metadata renews it."""
    main, store, target = world.main, world.store, ObjectName(ACCOUNT, b"locked", b"key")

    async def times() -> set[int]:
        (line,) = (await store.list_objects(ACCOUNT, b"locked", ListQuery())).items
        assert isinstance(line, ListedObject)
        return {line.timestamp, (await store.head_object(*target)).modified_timestamp}

    await main("PUT", "/locked", headers=headers)
    await main("PUT", "/locked/key", b"data", headers={"x-amz-meta-a": "b"})
    (written,) = await times()
    assert (await main("PUT", "/locked/key", TAGS, query="tagging")).status == 200
    assert (await main("PUT", "/locked/key", query="acl", headers={"x-amz-acl": "authenticated-read"})).status == 200
    if headers:
        assert (await main("PUT", "/locked/key", retention("GOVERNANCE", 1), query="retention")).status == 200
    assert not await mend_row(store, (await store.versions.newest(target)).key)
    assert await times() == {written}
    assert (await main("HEAD", "/locked/key")).headers["x-amz-meta-a"] == "b"
    await store.update_object(*target, (await store.head_object(*target)).metadata, None)
    (renewed,) = await times()
    assert renewed > written


async def test_a_default_retention_can_be_sent_back(world: S3World) -> None:
    """The date that GetObjectRetention shows is not shorter than the one in force."""
    await with_rules(world)
    await world.main("PUT", "/locked", default("COMPLIANCE", "<Days>1</Days>"), query="object-lock")
    await put(world.main)
    shown = await world.main("GET", "/locked/key", query="retention")
    assert (await world.main("PUT", "/locked/key", shown.body, query="retention")).status == 200


async def test_many_versions_of_one_key_go_in_one_walk(world: S3World) -> None:
    """Their deletions do not compete for the key's lock."""
    await with_rules(world, Rule("old", noncurrent_days=1, newer_noncurrent_versions=2))
    for _ in range(23):
        await put(world.main)
    assert await walk(world, 3) == {"old": 20}
