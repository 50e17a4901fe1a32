"""Symbolic links, as far as the differential test can't show them: S3's view, policies, rows, clocks and formats."""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncIterator

import pytest

from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.model import NO_CONDITIONS, ListQuery, SegmentMissing
from proxy.store.names import ObjectName
from proxy.swift.app import SwiftApp
from tests.proxy.s3.client import Answer, S3Client, s3_world
from tests.proxy.s3.objects.test_encryption import OWN
from tests.proxy.swift.conftest import Cloud, Time

DATA = b"0123456789"
ETAG = hashlib.md5(DATA).hexdigest()
ACCOUNT = "/v1/AUTH_main"


class Site:
    """Both APIs on one store. The project main has the buckets `bucket` and `data`, and `data/o`."""

    def __init__(self, swift: Cloud, main: S3Client, other: S3Client) -> None:
        self.swift, self.main, self.other = swift, main, other

    async def link(self, name: str, target: str, **headers: str) -> None:
        await self.swift.put(f"{ACCOUNT}/bucket/{name}", b"", x_symlink_target=target, **headers)

    async def policy(self, bucket: str, effect: str, keys: str) -> None:
        """Say whether everybody may read these keys."""
        statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{keys}"}
        document = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
        assert (await self.main("PUT", f"/{bucket}", document, query="policy")).status == 204


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with s3_world() as world:
        swift = Cloud(world.small, Time())
        swift.app = SwiftApp(world.store, world.identity)
        for name, client in {"ada": world.main, "bob": world.other}.items():
            swift.tokens[name], _ = world.identity.issue_token(client.user)
        await world.main("PUT", "/data")
        await world.main("PUT", "/data/o", DATA, {"x-amz-meta-of": "target"})
        yield Site(swift, world.main, world.other)


async def test_s3_reads_the_target_and_lists_the_link(site: Site) -> None:
    """Conditions and ranges are the target's, and a PUT replaces the link."""
    await site.link("l", "data/o", x_object_meta_of="link")
    s3 = site.main
    for method in ("GET", "HEAD"):
        answer = await s3(method, "/bucket/l", headers={"if-match": f'"{ETAG}"'})
        assert (answer.status, answer.headers["etag"], answer.headers["x-amz-meta-of"]) == (200, f'"{ETAG}"', "target")
        assert answer.headers["x-ringstead-symlink"] == f"{ACCOUNT}/data/o"
        assert (await s3(method, "/bucket/l", headers={"if-none-match": f'"{ETAG}"'})).status == 304
        assert (await s3(method, "/bucket/l", headers={"if-match": hashlib.md5().hexdigest()})).status == 412
    assert (await s3("GET", "/bucket/l", headers={"range": "bytes=2-3"})).body == b"23"
    attributes = await s3("GET", "/bucket/l", headers={"x-amz-object-attributes": "ObjectSize"}, query="attributes")
    assert attributes.text("ObjectSize") == "10"
    assert (await s3("GET", "/bucket")).texts("Contents/Size") == ["0"]
    await s3("PUT", "/bucket/l", b"plain")
    assert (await s3("GET", "/bucket/l")).body == b"plain"
    assert (await s3("GET", "/data/o")).body == DATA


async def test_an_s3_copy_has_the_targets_bytes(site: Site) -> None:
    """Also a copy onto the link itself, which must not leave an empty object."""
    await site.link("l", "data/o")
    for key in ("copy", "l"):
        headers = {"x-amz-copy-source": "bucket/l", "x-amz-metadata-directive": "REPLACE"}
        assert (await site.main("PUT", f"/bucket/{key}", headers=headers)).status == 200
        copied = await site.swift.ask("GET", f"{ACCOUNT}/bucket/{key}?symlink=get")
        assert (copied.body, copied.headers.get("x-symlink-target")) == (DATA, None)


async def test_s3_says_why_a_link_leads_nowhere(site: Site) -> None:
    """A missing target is a missing key, whatever part of its name is wrong."""
    await site.link("changed", "data/o", x_symlink_target_etag=ETAG)
    await site.main("PUT", "/data/o", b"other")
    await site.link("loop", "bucket/back")
    await site.link("back", "bucket/loop")
    for name in ("changed", "loop"):
        assert (await site.main("GET", f"/bucket/{name}")).code == "InvalidObjectState"
    for target in ("data/missing", "nowhere/o", "%00versions%00data/o", "data/%ff"):
        await site.link("l", target)
        assert (await site.main("GET", "/bucket/l")).code == "NoSuchKey"


async def test_the_targets_policy_decides_in_both_apis(site: Site) -> None:
    """For reads, copies and segments. A denial holds for the owner too."""
    await site.main("PUT", "/data/public", DATA)
    await site.link("secret", "data/o")
    await site.link("missing", "data/missing")
    await site.link("public", "data/public")
    await site.swift.put(f"{ACCOUNT}/bucket/slo?multipart-manifest=put", b'[{"path": "bucket/public"}]')
    await site.policy("bucket", "Allow", "bucket/*")
    await site.policy("data", "Allow", "data/public")
    await site.other("PUT", "/theirs")

    async def statuses(key: str) -> list[int]:
        return [
            (await site.other("GET", f"/bucket/{key}")).status,
            (await site.other("HEAD", f"/bucket/{key}")).status,
            (await site.other("PUT", "/theirs/copy", headers={"x-amz-copy-source": f"bucket/{key}"})).status,
            (await site.swift.ask("GET", f"{ACCOUNT}/bucket/{key}", by="bob")).status,
        ]

    assert await statuses("public") == await statuses("slo") == [200] * 4
    assert await statuses("secret") == await statuses("missing") == [403] * 4
    await site.link("public", "data/o")  # the same bytes, in a place that is not public
    assert await statuses("slo") == [403, 200, 403, 409]
    assert (await site.main("GET", "/bucket/slo")).body == DATA
    await site.policy("data", "Deny", "data/o")
    assert (await site.main("GET", "/bucket/secret")).status == 403
    assert (await site.swift.ask("GET", f"{ACCOUNT}/bucket/secret")).status == 403


async def test_a_link_to_a_large_object_needs_the_right_to_its_segments(site: Site) -> None:
    """Also where the link is a segment itself."""
    await site.swift.put(f"{ACCOUNT}/bucket/inner?multipart-manifest=put", b'[{"path": "data/o"}]')
    await site.link("l", "bucket/inner")
    await site.swift.put(f"{ACCOUNT}/bucket/outer?multipart-manifest=put", b'[{"path": "bucket/l"}]')
    await site.policy("bucket", "Allow", "bucket/*")
    for key in ("l", "outer"):
        assert (await site.main("GET", f"/bucket/{key}")).body == DATA
        assert (await site.other("GET", f"/bucket/{key}")).status == 403
        assert (await site.swift.ask("GET", f"{ACCOUNT}/bucket/{key}", by="bob")).status == 409


async def test_the_store_follows_no_link_by_itself(site: Site) -> None:
    """A daemon has no reader whose rights could decide."""
    await site.link("l", "data/o")
    await site.swift.put(f"{ACCOUNT}/bucket/slo?multipart-manifest=put", b'[{"path": "bucket/l"}]')
    assert (await site.swift.store.read_object("AUTH_main", b"bucket", b"l"))[1] == b""
    with pytest.raises(SegmentMissing):
        await site.swift.store.read_object("AUTH_main", b"bucket", b"slo")


async def test_a_customers_key_is_needed_through_a_link(site: Site) -> None:
    """S3 passes it on to the target. Swift has none."""

    async def over_tls(method: str, path: str, body: bytes = b"") -> Answer:
        request = site.main.request(method, path, body, OWN)
        request.scheme = "https"
        return await site.main.send(request)

    assert (await over_tls("PUT", "/data/o", DATA)).status == 200
    await site.link("l", "data/o")
    assert (await over_tls("GET", "/bucket/l")).body == DATA
    assert (await over_tls("HEAD", "/bucket/l")).status == 200
    assert (await site.main("GET", "/bucket/l")).status == 400
    assert (await site.swift.ask("GET", f"{ACCOUNT}/bucket/l")).status == 403


async def test_s3_shows_the_links_version(site: Site) -> None:
    """The id works with the key that was asked for."""
    await site.swift.store.update_container("AUTH_main", b"bucket", {VERSIONING: ENABLED})
    await site.link("l", "data/o")
    version = (await site.main("HEAD", "/bucket/l")).headers["x-amz-version-id"]
    await site.main("PUT", "/bucket/l", b"plain")
    assert (await site.main("GET", "/bucket/l", query=f"versionId={version}")).body == DATA


async def test_a_static_link_tells_multipart_uploads_apart(site: Site) -> None:
    """They all have the same empty manifest, so the ETag of their content decides."""

    async def upload(data: bytes) -> None:
        query = "uploadId=" + (await site.main("POST", "/data/m", query="uploads")).text("UploadId")
        etag = (await site.main("PUT", "/data/m", data, query=f"partNumber=1&{query}")).headers["etag"]
        parts = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        assert (await site.main("POST", "/data/m", body, query=query)).status == 200

    await upload(DATA)
    etag = (await site.swift.ask("HEAD", f"{ACCOUNT}/data/m")).headers["x-manifest-etag"]
    await site.link("l", "data/m", x_symlink_target_etag=etag)
    assert (await site.swift.ask("GET", f"{ACCOUNT}/bucket/l")).body == DATA
    await upload(b"other")
    assert (await site.swift.ask("GET", f"{ACCOUNT}/bucket/l")).status == 409


async def test_a_link_and_its_target_expire_separately(cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each is 404 from its own second on."""
    await cloud.put("c/brief", x_delete_after="10")
    await cloud.put("c/o")
    await cloud.put("c/to-brief", b"", x_symlink_target="c/brief")
    await cloud.put("c/brief-link", b"", x_symlink_target="c/o", x_delete_after="10")
    await cloud.put("c/to-brief-link", b"", x_symlink_target="c/brief-link")
    etag = hashlib.md5(b"data").hexdigest()
    cloud.time.now_s += 10
    monkeypatch.setattr(cloud.store.reads, "_now_us", lambda: int(cloud.time() * 1e6))
    for name in ("to-brief", "brief-link", "to-brief-link", "brief-link?symlink=get"):
        for method in ("GET", "HEAD"):
            assert (await cloud.ask(method, f"c/{name}")).status == 404, name
    assert (await cloud.ask("GET", "c/to-brief?symlink=get")).status == 200
    assert (await cloud.ask("PUT", "c/s", b"", x_symlink_target="c/brief", x_symlink_target_etag=etag)).status == 409


async def test_a_rebuilt_row_says_the_same(site: Site) -> None:
    """After a POST, after S3 has set tags, and when the auditor writes a lost row."""
    await site.link("l", "data/o", x_symlink_target_etag=ETAG)
    await site.swift.put(f"{ACCOUNT}/bucket/slo?multipart-manifest=put", b'[{"path": "data/o"}]')
    store = site.swift.store

    async def rows() -> list[dict[str, object]]:
        listing = (await site.swift.ask("GET", f"{ACCOUNT}/bucket?format=json")).json()
        return [row | {"last_modified": ""} for row in listing]

    first = await rows()
    assert (first[0]["symlink_bytes"], first[1]["bytes"], "slo_etag" in first[1]) == (10, 10, True)
    for name in ("l", "slo"):
        await site.swift.ask("POST", f"{ACCOUNT}/bucket/{name}", x_object_meta_a="1")
        await site.main("PUT", f"/bucket/{name}", b"<Tagging><TagSet/></Tagging>", query="tagging")
    assert await rows() == first
    for name in (b"l", b"slo"):
        # As if a proxy had died between a write and its row.
        target = ObjectName("AUTH_main", b"bucket", name)
        found = await store.find(target)
        entry = found.entry
        await store.commits.put_bytes(target, found.data, entry.meta, NO_CONDITIONS, manifest=entry.manifest)
        await store.put_row(*target, entry.meta_timestamp + 1, 0, 0, b"", deleted=True)
    assert await rows() == []
    for name in (b"l", b"slo"):
        assert await store.list_again(ObjectName("AUTH_main", b"bucket", name).key)
    assert await rows() == first


async def test_nothing_is_stored_that_release_0_2_would_misread(cloud: Cloud) -> None:
    """While a device has format 2, a link is refused and a manifest's row stays short."""
    await cloud.put("c/o")
    cloud.store.cluster.replicas[1].client.version = 3
    refused = await cloud.ask("PUT", "c/l", b"", x_symlink_target="c/o")
    assert (refused.status, b"upgrade finish" in refused.body) == (400, True)
    await cloud.put("c/slo?multipart-manifest=put", b'[{"path": "c/o"}]')
    listing = await cloud.store.list_objects("AUTH_science", b"c", ListQuery())
    assert [(row.name, row.metadata) for row in listing.items] == [(b"o", {}), (b"slo", {})]
