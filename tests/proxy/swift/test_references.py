"""What a request reaches besides the object in its path: through links, archives, versions and a website's pages."""

from __future__ import annotations

import hmac
import json
from dataclasses import replace

import pytest

from proxy.store.bucket_settings.settings import POLICY, WEBSITE
from proxy.swift.app import SwiftApp
from tests.proxy.swift.conftest import SETTINGS, Cloud
from tests.proxy.swift.test_large_objects import WHOLE, put_manifest, segments

ACCOUNT = "AUTH_science"


async def deny(cloud: Cloud, action: str) -> None:
    denial = {"Effect": "Deny", "Principal": "*", "Action": action, "Resource": "arn:aws:s3:::c/*"}
    await cloud.store.update_container(ACCOUNT, b"c", {POLICY: json.dumps({"Statement": [denial]})})


@pytest.mark.parametrize("query", ["", "&async=yes"])
async def test_deleting_a_link_with_segments_stays_in_its_account(cloud: Cloud, query: str) -> None:
    """Clients delete so whatever HEAD shows as a large object, and an administrator may delete everywhere."""
    await put_manifest(cloud, await segments(cloud))
    link = "/v1/AUTH_art/own/link"
    await cloud.ask("PUT", "/v1/AUTH_art/own", by="bob")
    await cloud.put(link, b"", by="bob", x_symlink_target="c/big", x_symlink_target_account=ACCOUNT)
    assert (await cloud.ask("DELETE", f"{link}?multipart-manifest=delete{query}", by="root")).status < 300
    assert (await cloud.ask("GET", f"{link}?symlink=get", by="bob")).status == 404
    assert (await cloud.ask("GET", "c/big")).body == WHOLE


@pytest.mark.parametrize("header", ["x_versions_location", "x_history_location"])
async def test_an_archive_is_no_way_to_read_a_container(cloud: Cloud, header: str) -> None:
    """An overwrite would copy the object to where its writer can read it."""
    await cloud.ask("PUT", "old")
    await deny(cloud, "s3:GetObject")
    assert (await cloud.ask("POST", "c", **{header: "old"})).status == 403


@pytest.mark.parametrize("guarded", ["c", "old"])
async def test_an_archive_is_no_way_around_a_policy_for_a_prefix(cloud: Cloud, guarded: str) -> None:
    """Only who could remove the policy may send objects past it."""
    await cloud.ask("PUT", "old")
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": f"arn:aws:s3:::{guarded}/*secret*"}
    grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:*"}
    for name in ("c", "old"):
        statements = [{**grant, "Resource": [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]}]
        policy = json.dumps({"Statement": statements + [denial] * (name == guarded)})
        await cloud.store.update_container(ACCOUNT, name.encode(), {POLICY: policy})
    await cloud.ask("POST", "", x_account_access_control=json.dumps({"read-write": ["art:bob"]}))
    assert (await cloud.ask("POST", f"/v1/{ACCOUNT}/c", by="bob", x_container_meta_a="1")).status == 204
    assert (await cloud.ask("POST", f"/v1/{ACCOUNT}/c", by="bob", x_history_location="old")).status == 403
    assert (await cloud.ask("POST", "c", x_history_location="old")).status == 204


async def test_a_links_version_opens_no_expired_target(cloud: Cloud) -> None:
    """Reading by id passes the expiry of that version only. X-Open-Expired still opens the target."""
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, allow_open_expired=True), cloud.time)
    await cloud.put("c/o", x_delete_after="10")
    await cloud.ask("PUT", "v", x_versions_enabled="true")
    version = (await cloud.put("v/link", b"", x_symlink_target="c/o")).headers["x-object-version-id"]
    cloud.time.now_s += 10
    for method in ("GET", "HEAD"):
        assert (await cloud.ask(method, f"v/link?version-id={version}")).status == 404
        assert (await cloud.ask(method, f"v/link?version-id={version}", x_open_expired="true")).status == 200


async def test_an_s3_website_adds_nothing_to_a_signed_url(cloud: Cloud) -> None:
    """Release 0.2 gave its bearer one object, and no private index or error page."""
    site = {"IndexDocument": {"Suffix": "index"}, "ErrorDocument": {"Key": "404.html"}}
    await cloud.store.update_container(ACCOUNT, b"c", {WEBSITE: json.dumps(site), "meta:temp-url-key": "key"})
    for name in ("news/index", "404.html"):
        await cloud.put(f"c/{name}", b"private")
    for name in ("news/", "news", "missing"):
        path = f"/v1/{ACCOUNT}/c/{name}"
        signature = hmac.digest(b"key", f"GET\n4000000000\n{path}".encode(), "sha256").hex()
        answer = await cloud.ask("GET", f"{path}?temp_url_sig={signature}&temp_url_expires=4000000000", by=None)
        assert (answer.status, b"private" in answer.body) == (404, False)


async def test_an_import_needs_the_right_to_delete_a_null_version(cloud: Cloud) -> None:
    """As the same request does without the import's header."""
    await cloud.put("c/o")
    await cloud.ask("POST", "c", x_versions_enabled="true")
    await deny(cloud, "s3:DeleteObjectVersion")
    assert (await cloud.ask("DELETE", "c/o?version-id=null", x_ringstead_import="object")).status == 403
    assert (await cloud.ask("GET", "c/o")).status == 200


async def test_an_empty_source_makes_no_copy(cloud: Cloud) -> None:
    """The PUT is a plain one, so it keeps a covered null version while versioning is suspended."""
    await cloud.put("c/o", b"first")
    await cloud.ask("POST", "c", x_versions_enabled="true")
    await cloud.put("c/o", b"second")
    await cloud.ask("POST", "c", x_versions_enabled="false")
    await cloud.put("c/o", b"third", x_copy_from="")
    assert len((await cloud.ask("GET", "c?versions")).json()) == 3
