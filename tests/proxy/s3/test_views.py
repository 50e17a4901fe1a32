"""A database's bucket: its views, its key, and what members can't do."""

from __future__ import annotations

import base64
import hashlib
from random import Random
from types import SimpleNamespace
from urllib.parse import quote, urlencode

import pytest

from proxy.identity.profiles import ProjectRole
from proxy.identity.users import UnknownAccessKey
from proxy.store.model import DEGRADED
from tests.proxy.sites.swift import Swift
from tests.support.repositories import BUCKET, ID, repository

NAMES = ("a", "a.b", "a/b", "a/c/d", "a0", "b/a", "b/b", "c")
VERSIONING = b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"


async def pages(client, **query) -> list[str]:
    found, token = [], {}
    while True:
        text = urlencode(sorted({"list-type": 2, **query, **token}.items()), quote_via=quote)
        page = await client("GET", f"/{BUCKET}", query=text)
        assert page.status == 200, page
        found += sorted(page.texts("Contents/Key") + page.texts("CommonPrefixes/Prefix"))
        if page.text("IsTruncated") == "false":
            return found
        token = {"continuation-token": page.text("NextContinuationToken")}


async def delete_many(client, *objects: str):
    body = f"<Delete>{''.join(f'<Object>{one}</Object>' for one in objects)}</Delete>".encode()
    digest = base64.b64encode(hashlib.md5(body).digest()).decode()
    return await client("POST", f"/{BUCKET}", body, {"content-md5": digest}, "delete")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
async def test_a_view_shows_what_was_current(seed):
    """After random writes and deletions, with and without a delimiter, in pages of any size."""
    random, now, past = Random(seed), {}, {}
    async with repository() as it:
        for step in range(60):
            name, body = random.choice(NAMES), random.choice((None, b"%d" % step))
            await it.write(name, body)
            now = {key: value for key, value in {**now, name: body}.items() if value}
            if step % 15 == 3:
                past[f"as-of/{it.store.now_us()}/repo/"] = now
        for view, held in past.items():
            reader = await it.key("new", "", (BUCKET, view[:-1]))
            tops = sorted({view + "".join(name.partition("/")[:2]) for name in held})
            for size in (1, 1000):
                assert await pages(reader, prefix=view, **{"max-keys": size}) == [view + one for one in sorted(held)]
                assert await pages(reader, prefix=view, delimiter="/", **{"max-keys": size}) == tops
            for name in NAMES:
                answer = await reader("GET", f"/{BUCKET}/{view}{name}")
                assert (answer.body if answer.status == 200 else answer.code) == held.get(name, "NoSuchKey")


async def test_an_upload_counts_from_its_completion():
    """So an upload that was begun earlier can't change a view. Ranges and HEAD work."""
    async with repository() as it:
        path = f"/{BUCKET}/repo/big"
        upload = "uploadId=" + (await it.guest("POST", path, query="uploads")).text("UploadId")
        etag = (await it.guest("PUT", path, b"0123456789", query=f"partNumber=1&{upload}")).headers["etag"]
        before = it.store.now_us()
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        parts = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
        assert (await it.guest("POST", path, parts.encode(), query=upload)).status == 200
        view = f"as-of/{it.store.now_us()}/repo"
        await it.guest("DELETE", path, query=upload)
        await it.write("big", None)
        reader = await it.key("new", "", (BUCKET, view))
        assert (await it.world.main("HEAD", f"/{BUCKET}/as-of/{before}/repo/big")).status == 404
        assert (await reader("HEAD", f"/{BUCKET}/{view}/big")).headers["content-length"] == "10"
        assert (await reader("GET", f"/{BUCKET}/{view}/big", headers={"range": "bytes=2-4"})).body == b"234"


async def test_views_are_read_only_complete_and_only_in_such_buckets(monkeypatch):
    """A minority's listing is an error."""
    async with repository() as it:
        await it.write("a", b"1")
        member, admin = it.world.main, await it.user("root", admin=True)
        view = f"as-of/{'9' * 16}/repo/"
        assert (await admin("PUT", f"/{BUCKET}/{view}a", b"2")).code == "InvalidRequest"
        assert (await member("GET", f"/{BUCKET}/{view}a")).body == b"1"
        await member("PUT", f"/bucket/{view}a", b"plain")
        assert (await member("GET", f"/bucket/{view}a")).body == b"plain"
        page_of = it.store.catalogs.page_of

        async def degraded(*arguments):
            catalog, _, *rest = await page_of(*arguments)
            return catalog, DEGRADED, *rest

        monkeypatch.setattr(it.store.catalogs, "page_of", degraded)
        assert (await member("GET", f"/{BUCKET}/{view}a")).status == 503
        assert (await member("GET", f"/{BUCKET}", query=urlencode({"prefix": view}))).status == 503


async def test_the_key_only_adds_versions_below_its_path():
    """It stays the same, opens no other API, and ends when it is revoked."""
    async with repository() as it:
        guest, path = it.guest, f"/{BUCKET}/repo/a"
        version = (await guest("PUT", path, b"1")).headers["x-amz-version-id"]
        for method, target, body, headers, query in (
            ("PUT", f"/{BUCKET}/description.json", b"{}", {}, ""),
            ("PUT", f"/{BUCKET}/repository", b"", {}, ""),
            ("PUT", "/bucket/repo/a", b"", {}, ""),
            ("PUT", "/new", b"", {}, ""),
            ("GET", "/", b"", {}, ""),
            ("GET", f"/{BUCKET}", b"", {}, ""),
            ("PUT", f"/{BUCKET}", VERSIONING, {}, "versioning"),
            ("DELETE", f"/{BUCKET}", b"", {}, "lifecycle"),
            ("DELETE", path, b"", {}, f"versionId={version}"),
            ("PUT", path, TAGS, {}, "tagging"),
            ("PUT", path, b"", {"x-amz-acl": "public-read"}, "acl"),
            ("PUT", path, b"", {"x-amz-object-lock-legal-hold": "ON"}, ""),
            ("PUT", path, b"", {"x-amz-ringstead-import": f"{int(version, 16) - 1:016x}"}, ""),
            ("PUT", path, b"", {"x-amz-copy-source": "bucket/a"}, ""),
        ):
            assert (await guest(method, target, body, headers, query)).status == 403, (method, target, query)
        keys = (
            f"<Key>repo/a</Key><VersionId>{version}</VersionId>",
            "<Key>description.json</Key>",
            "<Key>repo/a</Key>",
        )
        answer = await delete_many(guest, *keys)
        assert (answer.texts("Error/Code"), answer.texts("Deleted/Key")) == (["AccessDenied"] * 2, ["repo/a"])
        await it.write("public", b"1", **{"x-amz-acl": "public-read"})
        assert (await guest("GET", f"/{BUCKET}/repo/public", sign=False)).status == 403
        with pytest.raises(UnknownAccessKey):
            await it.world.identity.by_access_key(guest.credentials.access_key)

        again = await it.key(ID, "", (BUCKET, "repo"))
        assert again.credentials.get_frozen_credentials() == guest.credentials.get_frozen_credentials()
        assert [(await guest(method, f"/{BUCKET}/repo/public")).status for method in ("GET", "PUT")] == [200, 403]
        await it.service.revoke("main", ID)
        assert (await guest("GET", path)).code == "InvalidAccessKeyId"


async def test_members_only_read():
    """Through S3 and Swift, and they are told why. Readers only list, and strangers learn nothing."""
    async with repository() as it:
        member, path = it.world.main, f"/{BUCKET}/repo/a"
        version = (await it.guest("PUT", path, b"1")).headers["x-amz-version-id"]
        before = (await it.store.head_container("AUTH_main", BUCKET.encode())).metadata
        answers = [
            await member("PUT", path, b"2"),
            await member("PUT", path, TAGS, query="tagging"),
            await member("POST", path, query="uploads"),
            await member("DELETE", path),
            await member("DELETE", path, query=f"versionId={version}"),
            await delete_many(member, "<Key>repo/a</Key>"),
            await member("PUT", f"/{BUCKET}", VERSIONING, query="versioning"),
            *[await member("DELETE", f"/{BUCKET}", query=query) for query in ("", "lifecycle", "policy")],
        ]
        swift, name = await Swift.of(SimpleNamespace(world=it.world)), path[1:]
        await swift.put_manifest("bucket/large", path)
        answers += [
            await swift.ask("PUT", name, b"2"),
            await swift.ask("POST", name, x_delete_after="1"),
            await swift.ask("PUT", name, b"", x_symlink_target="bucket/a"),
            await swift.ask("COPY", "bucket/large", destination=name),
            await swift.ask("DELETE", name),
            await swift.ask("DELETE", BUCKET),
            await swift.ask("POST", BUCKET, x_container_read=".r:*"),
            await swift.ask("PUT", BUCKET, x_container_meta_quota_bytes="1"),
            await swift.ask("PUT", BUCKET, x_versions_enabled="false"),
            await swift.ask("PUT", BUCKET, x_container_sync_key="k"),
            await swift.ask("PUT", "plain", x_versions_location=BUCKET),
        ]
        for index, answer in enumerate(answers):
            assert (answer.status, b"has a database's backups" in answer.body) == (403, True), (index, answer.body)
        await swift.ask("DELETE", "bucket/large?multipart-manifest=delete")
        await swift.ask("POST", "/v1/AUTH_main?bulk-delete", name.encode())
        assert (await it.store.head_container("AUTH_main", BUCKET.encode())).metadata == before
        assert (await member("GET", path)).headers["x-amz-version-id"] == version

        reader = await it.user("reader", role=ProjectRole.READER)
        assert [(await reader("GET", target)).status for target in (f"/{BUCKET}", path)] == [200, 403]
        stranger = await it.world.other("PUT", path, b"2")
        assert (stranger.status, b"backups" in stranger.body) == (403, False)
        admin = await it.user("root", "other", admin=True)
        assert (await admin("DELETE", path, query=f"versionId={version}")).status == 204
