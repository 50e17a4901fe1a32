"""Object lock: what is locked stays, whoever asks and by whatever way."""

from __future__ import annotations

import base64
import hashlib
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pytest
import trio

from proxy.removal.deleted_accounts import DeletedAccounts
from proxy.s3.buckets.expiration import Expiration
from proxy.store.bucket_settings.lifecycle import LIFECYCLE, Rule, pack
from proxy.store.bucket_settings.settings import WRITE_ACL
from proxy.store.model import ObjectLocked, PutObjectRequest, StoreError
from proxy.store.names import ObjectName
from storage_node.timestamp import wall_clock_us
from tests.proxy.s3.client import S3Client, S3World
from tests.proxy.store.test_store import Body

ACCOUNT = "AUTH_main"
BYPASS = {"x-amz-bypass-governance-retention": "true"}
LOCKED = {"x-amz-bucket-object-lock-enabled": "true"}
HOLD = {"x-amz-object-lock-legal-hold": "ON"}


def later(days: int) -> str:
    """A date as clients write it."""
    return (datetime.now(UTC) + timedelta(days=days)).strftime("%Y-%m-%dT%H:%M:%SZ")


def until(mode: str, days: int) -> dict[str, str]:
    """The headers of a write that is to stay so long."""
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": later(days)}


def retention(mode: str, days: int) -> bytes:
    """The body of PutObjectRetention."""
    return f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{later(days)}</RetainUntilDate></Retention>".encode()


def default(mode: str, length: str) -> bytes:
    """The body of PutObjectLockConfiguration."""
    rule = f"<Rule><DefaultRetention><Mode>{mode}</Mode>{length}</DefaultRetention></Rule>" if mode else ""
    enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    return f"<ObjectLockConfiguration>{enabled}{rule}</ObjectLockConfiguration>".encode()


async def put(main: S3Client, headers: dict[str, str] | None = None) -> str:
    """Store an object in the bucket with locks; the query that names its version."""
    stored = await main("PUT", "/locked/key", b"data", headers=headers or {})
    assert stored.status == 200, stored.body
    return f"versionId={stored.headers['x-amz-version-id']}"


@pytest.fixture
async def main(world: S3World) -> S3Client:
    """A client, and the bucket `locked`."""
    assert (await world.main("PUT", "/locked", headers=LOCKED)).status == 200
    return world.main


async def test_a_retained_version_stays(main: S3Client) -> None:
    """Nobody deletes it by its id; a marker may cover it; GOVERNANCE gives way to who may bypass it, COMPLIANCE never."""
    governed, compliant = await put(main, until("GOVERNANCE", 1)), await put(main, until("COMPLIANCE", 1))
    for version in (governed, compliant):
        refused = await main("DELETE", "/locked/key", query=version)
        assert (refused.status, refused.code) == (403, "AccessDenied")
        assert "object lock" in (refused.xml.findtext("Message") or "")
    assert (await main("DELETE", "/locked/key")).headers["x-amz-delete-marker"] == "true"
    assert (await main("GET", "/locked/key", query=compliant)).body == b"data"
    assert (await main("DELETE", "/locked/key", query=compliant, headers=BYPASS)).code == "AccessDenied"
    assert (await main("DELETE", "/locked/key", query=governed, headers=BYPASS)).status == 204
    body = (
        f"<Delete><Object><Key>key</Key><VersionId>{compliant.partition('=')[2]}</VersionId></Object></Delete>".encode()
    )
    md5 = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    several = await main("POST", "/locked", body, query="delete", headers=md5 | BYPASS)
    assert several.texts("Error/Code") == ["AccessDenied"]


async def test_retention_grows_and_shrinks_only_by_bypass(main: S3Client) -> None:
    """And is shown by its own operation and by HEAD."""
    version = await put(main, until("GOVERNANCE", 5))

    async def change(body: bytes, headers: dict[str, str] | None = None) -> int:
        return (await main("PUT", "/locked/key", body, query=f"retention&{version}", headers=headers or {})).status

    assert await change(retention("GOVERNANCE", 9)) == 200
    assert await change(retention("GOVERNANCE", 2)) == 403
    assert await change(b"<Retention/>") == 403
    assert await change(retention("GOVERNANCE", 2), BYPASS) == 200
    assert await change(retention("COMPLIANCE", 9)) == 403
    assert await change(retention("COMPLIANCE", 9), BYPASS) == 200
    for body in (retention("COMPLIANCE", 3), retention("GOVERNANCE", 99), b"<Retention/>"):
        assert await change(body, BYPASS) == 403
    assert await change(retention("COMPLIANCE", 12)) == 200
    shown = await main("GET", "/locked/key", query=f"retention&{version}")
    head = await main("HEAD", "/locked/key")
    assert (shown.text("Mode"), head.headers["x-amz-object-lock-mode"]) == ("COMPLIANCE", "COMPLIANCE")
    assert shown.text("RetainUntilDate") == head.headers["x-amz-object-lock-retain-until-date"]


async def test_a_legal_hold_has_no_end(main: S3Client) -> None:
    """Not even a bypass gets around it, until it is taken off."""
    version = await put(main, HOLD)
    assert (await main("DELETE", "/locked/key", query=version, headers=BYPASS)).code == "AccessDenied"
    assert (await main("GET", "/locked/key", query="legal-hold")).text("Status") == "ON"
    off = b"<LegalHold><Status>OFF</Status></LegalHold>"
    assert (await main("PUT", "/locked/key", off, query="legal-hold")).status == 200
    assert (await main("HEAD", "/locked/key")).headers["x-amz-object-lock-legal-hold"] == "OFF"
    assert (await main("DELETE", "/locked/key", query=version)).status == 204


async def test_a_buckets_default_holds_for_every_new_version(world: S3World, main: S3Client) -> None:
    """By PUT, multipart upload and Swift, unless the writer says otherwise; copies do not take a lock along."""
    await put(main, HOLD)
    assert (await main("PUT", "/locked", default("GOVERNANCE", "<Days>3</Days>"), query="object-lock")).status == 200
    shown = await main("GET", "/locked", query="object-lock")
    assert shown.texts("Rule/DefaultRetention/Days") == ["3"]
    own = until("COMPLIANCE", 2)
    unfinished = (await main("POST", "/locked/parts", query="uploads", headers=own)).text("UploadId")
    assert (await main("DELETE", "/locked/parts", query=f"uploadId={unfinished}")).status == 204
    upload = (await main("POST", "/locked/parts", query="uploads", headers=own)).text("UploadId")
    part = (await main("PUT", "/locked/parts", b"part", query=f"partNumber=1&uploadId={upload}")).headers["etag"]
    parts = f"<Part><PartNumber>1</PartNumber><ETag>{part}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    assert (await main("POST", "/locked/parts", body, query=f"uploadId={upload}")).status == 200
    await main("PUT", "/locked/copy", headers={"x-amz-copy-source": "locked/key"})
    await main("PUT", "/locked/own", b"", headers=until("COMPLIANCE", 1))
    await world.store.put_object(ACCOUNT, b"locked", b"swift", Body(b"x"), PutObjectRequest())
    modes = {}
    for key in ("parts", "copy", "own", "swift"):
        headers = (await main("HEAD", f"/locked/{key}")).headers
        modes[key] = headers["x-amz-object-lock-mode"]
        assert "x-amz-object-lock-legal-hold" not in headers
    assert modes == {"parts": "COMPLIANCE", "copy": "GOVERNANCE", "own": "COMPLIANCE", "swift": "GOVERNANCE"}


async def test_other_changes_leave_the_lock(world: S3World, main: S3Client) -> None:
    """New tags, and metadata that a Swift client replaces whole; such a client can't let the object expire either."""
    version = await put(main, until("COMPLIANCE", 1) | HOLD)
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    assert (await main("PUT", "/locked/key", tags, query="tagging")).status == 200
    await world.store.update_object(ACCOUNT, b"locked", b"key", {"meta:a": "b"}, None)
    headers = (await main("HEAD", "/locked/key")).headers
    assert (headers["x-amz-object-lock-mode"], headers["x-amz-object-lock-legal-hold"]) == ("COMPLIANCE", "ON")
    assert headers["x-amz-meta-a"] == "b"
    with pytest.raises(ObjectLocked):
        await world.store.update_object(ACCOUNT, b"locked", b"key", {"delete-at": "4000000000"}, None)
    assert (await main("DELETE", "/locked/key", query=version)).code == "AccessDenied"


async def test_rules_and_deleted_accounts_wait_for_locks(world: S3World, main: S3Client) -> None:
    """A lifecycle rule passes them over, and what is left of a deleted account stays until they end."""
    await put(main, until("GOVERNANCE", 1))
    await put(main)
    await put(main)
    rule = pack((Rule("old", noncurrent_days=1),))
    await world.store.update_container(ACCOUNT, b"locked", {LIFECYCLE: rule})
    in_a_month_us = wall_clock_us() + 30 * 86_400_000_000
    page = await Expiration(world.store).expire_page(ACCOUNT, b"locked", b"", in_a_month_us, trio.lowlevel.checkpoint)
    assert (page.expired, page.failed) == ({"old": 1}, 0)
    await world.store.delete_account(ACCOUNT)
    removal = DeletedAccounts(world.store)
    (deleted,) = await removal.pending()
    with pytest.raises(StoreError):
        await removal.remove(deleted, trio.lowlevel.checkpoint, lambda objects, containers: None)
    assert len(await removal.pending()) == 1


async def test_a_deletion_and_a_lock_at_once(world: S3World, main: S3Client) -> None:
    """Whichever comes first, a lock that was confirmed is kept."""
    for _ in range(10):
        version = await put(main)
        answers: dict[str, int] = {}

        async def ask(method: str, query: str, body: bytes = b"", answers: dict[str, int] = answers) -> None:
            answers[method] = (await main(method, "/locked/key", body, query=query)).status

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask, "DELETE", version)
            nursery.start_soon(ask, "PUT", f"retention&{version}", retention("COMPLIANCE", 1))
        there = (await main("GET", "/locked/key", query=version)).status == 200
        assert there == (answers["PUT"] == 200)
        assert there != (answers["DELETE"] == 204)


async def test_the_devices_have_the_last_word(world: S3World, main: S3Client) -> None:
    """A proxy whose clock is a day ahead deletes nothing early, nor does it shorten a retention."""
    version = await put(main, until("COMPLIANCE", 1))
    ahead = patch.object(world.store.writes, "_now_us", lambda: wall_clock_us() + 2 * 86_400_000_000)
    with ahead:
        refused = await main("DELETE", "/locked/key", query=version)
    assert (refused.status, refused.code) == (403, "AccessDenied")
    with pytest.raises(ObjectLocked):
        await world.store.change_held(ObjectName(ACCOUNT, b"locked", b"key"), None, lambda info, now_us: {})
    assert (await main("GET", "/locked/key", query=version)).body == b"data"


async def test_who_may_lock(world: S3World, main: S3Client) -> None:
    """Whoever may write by an ACL can't keep objects there for ever, nor get around a lock."""
    await world.store.update_container(ACCOUNT, b"locked", {WRITE_ACL: "*:*"})
    version = await put(main, until("GOVERNANCE", 1))
    assert (await world.other("PUT", "/locked/theirs", b"x")).status == 200
    assert (await world.other("PUT", "/locked/theirs", b"x", headers=HOLD)).code == "AccessDenied"
    assert (await world.other("DELETE", "/locked/key", query=version, headers=BYPASS)).code == "AccessDenied"


async def test_what_is_refused(main: S3Client, world: S3World) -> None:
    """Each with the code that S3 has for it."""
    await world.main("PUT", "/plain")
    await world.main("PUT", "/plain/key", b"")
    document = default("GOVERNANCE", "<Days>1</Days>")
    suspended = b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"
    for path, query, body, code in (
        ("/plain", "object-lock", document, "InvalidBucketState"),
        ("/locked", "versioning", suspended, "InvalidBucketState"),
        ("/locked", "object-lock", default("GOVERNANCE", "<Days>0</Days>"), "InvalidRetentionPeriod"),
        ("/locked", "object-lock", default("GOVERNANCE", "<Days>1</Days><Years>1</Years>"), "MalformedXML"),
        ("/locked", "object-lock", default("FOREVER", "<Days>1</Days>"), "MalformedXML"),
        ("/plain/key", "retention", retention("GOVERNANCE", 1), "InvalidRequest"),
        ("/plain/key", "legal-hold", b"<LegalHold><Status>ON</Status></LegalHold>", "InvalidRequest"),
        ("/locked/none", "retention", retention("GOVERNANCE", 1), "NoSuchKey"),
        ("/locked/none", "legal-hold", b"<LegalHold><Status>on</Status></LegalHold>", "MalformedXML"),
    ):
        assert (await main("PUT", path, body, query=query)).code == code, (path, query, body)
    for headers, code in (
        ({"x-amz-object-lock-mode": "GOVERNANCE"}, "InvalidRequest"),
        (until("GOVERNANCE", -1), "InvalidArgument"),
        (until("FOREVER", 1), "InvalidArgument"),
        ({"x-amz-object-lock-legal-hold": "maybe"}, "InvalidArgument"),
    ):
        assert (await main("PUT", "/locked/key", b"", headers=headers)).code == code, headers
    assert (await main("PUT", "/plain/key", b"", headers=HOLD)).code == "InvalidRequest"
    assert (await main("GET", "/plain", query="object-lock")).code == "ObjectLockConfigurationNotFoundError"
    assert (await main("GET", "/plain/key", query="retention")).code == "InvalidRequest"
    await put(main)
    assert (await main("GET", "/locked/key", query="retention")).code == "NoSuchObjectLockConfiguration"
