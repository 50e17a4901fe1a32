"""Replication of what only Swift's clients write."""

import json
import time
from unittest.mock import patch

import pytest

from proxy.store.bucket_settings.settings import POLICY
from proxy.store.bucket_settings.site_rules import Link
from tests.proxy.sites.swift import Swift, failures


async def linked(here, peer, *, versions=False, **rule):
    """Both Swift APIs, and the name of the container at both sites."""
    peer.name = here.name
    a, b = await Swift.of(here), await Swift.of(peer)
    await a.do("PUT", here.name, x_versions_enabled=str(versions))
    await here.link(peer, **rule)
    return a, b, here.name


@pytest.mark.parametrize("versions", [False, True])
async def test_links_and_dynamic_large_objects(here, peer, versions):
    """They arrive as they are, also when they dangle, and open nothing that their reader there may not read."""
    a, b, c = await linked(here, peer, versions=versions)
    await b.do("PUT", "/v1/AUTH_other/private", by="bob")
    await b.put("/v1/AUTH_other/private/o", by="bob")
    etag = (await a.put(f"{c}/part/1", b"one")).headers["etag"]
    await a.put(f"{c}/part/2", b"two")
    await a.put(f"{c}/large", b"own", x_object_manifest=f"{c}/part/")
    await a.put(f"{c}/static", b"", x_symlink_target=f"{c}/part/1", x_symlink_target_etag=etag)
    await a.put(f"{c}/dangling", b"", x_symlink_target=f"{c}/n%C3%B6%252F")
    await a.put(f"{c}/foreign", b"", x_symlink_target="private/o", x_symlink_target_account="AUTH_other")
    await here.synced()
    assert (await b.read(f"{c}/large"), await b.read(f"{c}/static")) == (b"onetwo", b"one")
    assert [(await b.ask("GET", f"{c}/{name}")).status for name in ("dangling", "foreign")] == [404, 403]
    assert await here.differences() == []
    await a.do("POST", f"{c}/large")
    await a.ask("POST", f"{c}/static", x_object_meta_a="b")
    await here.synced()
    assert (await b.read(f"{c}/large"), await b.read(f"{c}/static")) == (b"own", b"one")
    assert await here.differences() == []


@pytest.mark.parametrize("versions", [False, True])
async def test_metadata(here, peer, versions):
    """Names and sizes beyond S3's arrive, a POST replaces them in place, and the comparison sees them."""
    a, b, c = await linked(here, peer, versions=versions)
    many = {f"x-object-meta-n{index}": "ü" * 120 for index in range(16)}
    many |= {"x-object-meta-größe": "1", "x-robots-tag": "noindex"}
    await a.put(f"{c}/o", **many)
    await a.put_manifest(f"{c}/slo", f"{c}/o", **many)
    await here.synced()
    for name in ("o", "slo"):
        assert many.items() <= (await b.head(f"{c}/{name}")).items()
    await a.do("POST", f"{c}/o", content_type="text/new", x_object_meta_ö="2")
    assert await here.differences() == [("o", "other metadata")]
    await here.synced()
    headers = await b.head(f"{c}/o")
    assert (headers["x-object-meta-ö"], many.keys() & headers.keys()) == ("2", set())
    assert (await b.do("GET", f"{c}?format=json")).json()[0]["content_type"] == "text/new"
    assert await here.differences() == []


async def test_expiry_stays_at_the_source(here, peer):
    """A copy has no X-Delete-At, and a version that Swift keeps after its time is still copied."""
    a, b, c = await linked(here, peer, versions=True)
    await a.put(f"{c}/o", x_delete_after="100")
    with patch.object(here.store.reads, "_now_us", lambda: int(time.time() + 200) * 10**6):
        assert (await a.ask("GET", f"{c}/o")).status == 404
        await here.synced()
    assert "x-delete-at" not in await b.head(f"{c}/o")


async def test_versions(here, there):
    """Restoring a version and deleting the current one leave the target with the source's current object."""
    a, c = await Swift.of(here), here.name
    await a.do("PUT", c)
    await a.put(f"{c}/o", b"0")
    await a.do("POST", c, x_versions_enabled="true")
    await here.link(there, delete_markers=True, deletions=True)
    await here.synced()
    first = (await a.put(f"{c}/o", b"1")).headers["x-object-version-id"]
    await a.put(f"{c}/o", b"2")
    await a.do("PUT", f"{c}/o?version-id={first}", b"")
    await here.synced()
    assert await there.read("o") == b"1"
    await a.do("DELETE", f"{c}/o?version-id={first}")
    await here.synced()
    assert await there.history("o") == await here.history("o")


async def test_static_large_objects(here, there):
    """They arrive assembled, but never with bytes that the manifest's writer could not read."""
    a, c = await Swift.of(here), here.name
    await a.do("PUT", c, x_container_read="other:bob", x_container_write="other:bob")
    await a.do("PUT", "open", x_container_read="other:bob")
    await a.do("PUT", "private")
    await here.link(there)
    for path in ("open/1", "open/2", "private/1", f"{c}/1"):
        await a.put(path, b"0123")
    entries = [{"path": "open/1", "range": "1-2"}, {"data": "eHk="}, {"path": f"{c}/inner"}]
    await a.put_manifest(f"{c}/inner", f"{c}/1")
    await a.put(f"{c}/mixed?multipart-manifest=put", json.dumps(entries).encode())
    await here.synced()
    assert (await there.read("mixed"), await here.differences()) == (b"12xy0123", [])
    await a.put_manifest("open/inner", "private/1")
    await a.put_manifest(f"{c}/nested", "open/inner", by="bob")
    assert (await a.ask("GET", f"{c}/nested", by="bob")).status == 409
    await a.put_manifest(f"{c}/linked", "open/2", by="bob")
    await a.put("open/2", b"", x_symlink_target="private/1")
    failed = await failures(here)
    assert ("does not copy" in failed["nested"], "symbolic link" in failed["linked"]) == (True, True)
    assert await there.history("nested") == await there.history("linked") == []


@pytest.mark.parametrize(("owner", "policy"), [(True, False), (True, True), (False, False)])
async def test_segments_need_the_right_of_the_rules_author(here, peer, owner, policy):
    """Segments in another container go out only for an owner whom no policy can deny, and stay encrypted."""
    a = await Swift.of(here)
    await here.create()
    await here.sites.add_remote("far", peer.server, ["main"])
    await here.sites.put_link(*here.place, Link("far", peer.name), admin=False, owner=owner, create=True)
    await here.world.main("PUT", "/bucket/1", body=b"data", headers={"x-amz-server-side-encryption": "AES256"})
    await a.put_manifest(f"{here.name}/o", "bucket/1")
    if policy:
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}
        await here.store.update_container("AUTH_main", b"bucket", {POLICY: json.dumps({"Statement": [denial]})})
    if owner and not policy:
        await here.synced()
        assert (await peer.head_object(Key="o"))["ServerSideEncryption"] == "AES256"
    else:
        assert "right to read its segments" in (await failures(here))["o"]
        assert await peer.history("o") == []


@pytest.mark.slow
async def test_what_a_plain_server_cannot_store(here, plain):
    """Links, dynamic large objects and SSE-C fail there with a reason."""
    a, c = await Swift.of(here), here.name
    await here.create()
    await here.link(plain)
    await a.put(f"{c}/link", b"", x_symlink_target="c/o")
    await a.put(f"{c}/large", b"", x_object_manifest="c/o")
    await here.put("sealed", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    assert ["only a Ringstead target" in reason for reason in (await failures(here)).values()] == [True] * 3
