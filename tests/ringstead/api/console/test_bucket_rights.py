"""Whose rights the bucket pages use, and the parts of them that need no cluster of processes."""

from __future__ import annotations

import json
import re
from urllib.parse import parse_qsl, urlsplit

import pytest
from starlette.requests import Request

from proxy.access.authorization import Action, Resource, Who, may
from proxy.identity.profiles import ProjectRole
from proxy.identity.users import BadCredentials
from proxy.store.bucket_settings.settings import POLICY, ContainerSettings
from proxy.store.policies.policy import StoragePolicy
from ring.layouts import Layout
from ringstead.api.console.admin import bucket_users
from ringstead.api.console.buckets import browser, pages
from ringstead.api.console.buckets.bucket import client_of
from ringstead.api.console.buckets.copies import copy_object
from ringstead.api.console.buckets.multipart import PART_BYTES
from ringstead.api.console.buckets.previews import as_text
from ringstead.api.console.frame.visit import Visit
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api

ABOUT = {"bucket": "photos", "key": "a"}
_FORM = ABOUT | {"name": "photos", "confirm": "photos", "place": "photos", "to": "b", "version": "null", "life": "900"}
_FORM |= {"size": "0", "upload": "1", "parts": "a:b", "rule": "r", "AllowedMethod": "GET", "acl": "private"}
_FORM |= {"Event": "s3:ObjectCreated:*", "target": "hook"}


async def alices_client(api):
    """With her bucket `photos`."""
    scope = {"type": "http", "scheme": "http", "path": "/", "headers": [(b"host", b"localhost")]}
    visit = Visit(Request(scope), api.backend, {})
    visit.authenticated = await api.backend.identity.show_user("demo:alice")
    visit.session = visit.sessions.begin(visit.user, await visit.sessions.profiles.get(visit.user))
    s3 = client_of(visit, "photos")
    await s3.ask("PUT")
    return s3


@pytest.mark.slow
async def test_strangers_and_readers_get_what_s3_gives_them(tmp_path):
    """Every route refuses another project until it is granted access, and readers see no way to change anything."""
    async with served_api(tmp_path, with_cloud=False) as api:
        alice, stranger = await new_visitor(api), await new_visitor(api, "other", "eve")
        reader = await new_visitor(api, "demo", "rita", role=ProjectRole.READER)
        await (await alices_client(api)).ask("PUT", "a", body=b"secret text")
        harmless = ("/buckets", "/buckets/create", "/buckets/upload/begin", "/buckets/upload/sign")  # S3 decides later
        for route in (*pages.routes, *bucket_users.routes):
            send = stranger.get if route.kind == "page" else stranger.post
            assert route.path in harmless or (await send(route.path, **_FORM)).status_code == 403, route.path
            if route.kind != "page" and not route.path.endswith(("/share", "/open")):
                assert (await reader.post(route.path, **_FORM)).status_code == 403, route.path
        assert "secret text" in (await reader.get("/buckets/object", **ABOUT)).text
        assert "Upload files" not in (await reader.get("/buckets/browse", bucket="photos")).text

        await alice.do("/buckets/access/grant", **ABOUT, who="project", project="other", level="list")
        await stranger.do("/buckets/open", place="s3://photos/")
        page = (await stranger.get("/buckets/browse", bucket="photos")).text
        assert [word for word in ("Download", "Delete", "Upload files", "can read", "Create user") if word in page] == [
            "Download"
        ]


@pytest.mark.medium
async def test_conditions_hold_in_the_console(tmp_path):
    """A denied tag cannot be set there. A Deny for presigned URLs does not lock the console out."""
    conditions = {
        "s3:RequestObjectTag/public": "yes",
        "s3:authType": "REST-QUERY-STRING",
        "s3:x-amz-content-sha256": "UNSIGNED-PAYLOAD",
    }
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "*"}
    text = json.dumps(
        {"Statement": [denial | {"Condition": {"StringEquals": {key: conditions[key]}}} for key in conditions]}
    )
    async with served_api(tmp_path, with_cloud=False) as api:
        alice = await new_visitor(api)
        await (await alices_client(api)).ask("PUT", "a")
        await api.backend.store.update_container("AUTH_demo", b"photos", {POLICY: text})
        await alice.do("/buckets/object/tags", **ABOUT, tags="public=no")
        assert (await alice.post("/buckets/object/tags", **ABOUT, tags="public=yes")).status_code == 403


@pytest.mark.medium
async def test_a_share_link_needs_no_key_and_ends_with_the_password(tmp_path):
    """Its session stands for the login."""
    async with served_api(tmp_path, with_cloud=False) as api:
        alice, identity = await new_visitor(api), api.backend.identity
        await identity.remove_access_key("demo:alice", (await identity.show_user("demo:alice")).access_keys[0])
        await (await alices_client(api)).ask("PUT", "a")
        query = dict(parse_qsl(urlsplit((await alice.do("/buckets/object/share", **ABOUT, life="900"))["link"]).query))
        credentials = (query["X-Amz-Credential"].partition("/")[0], query["X-Amz-Security-Token"].encode())
        assert (await identity.by_access_key(*credentials))[0].full_name == "demo:alice"
        await identity.set_password("demo:alice", "another long password")
        with pytest.raises(BadCredentials):
            await identity.by_access_key(*credentials)


@pytest.mark.slow
async def test_a_large_object_is_copied_in_parts(tmp_path):
    """Beyond the limit of CopyObject, bytes, metadata and tags arrive all the same."""
    async with served_api(tmp_path, with_cloud=False) as api:
        await new_visitor(api)
        s3, data = await alices_client(api), bytes(PART_BYTES) + b"end"
        await s3.ask("PUT", "a", {"x-amz-meta-by": "ada", "x-amz-tagging": "k=v"}, data)
        await copy_object(s3, "a", "b", whole_bytes_max=1)
        head = (await s3.ask("HEAD", "b")).headers
        assert (head["etag"][-3:], head["x-amz-meta-by"], head["x-amz-tagging-count"]) == ('-2"', "ada", "1")
        assert b"".join([piece async for piece in s3.read("b", {})]) == data


@pytest.mark.medium
async def test_a_copy_keeps_the_storage_class(tmp_path):
    """Whole or in parts, for as long as a policy has the class."""
    async with served_api(tmp_path, with_cloud=False) as api:
        await new_visitor(api)
        s3, policies = await alices_client(api), api.backend.store.policies
        await policies.create(StoragePolicy("cold", Layout(2, 1)), "GLACIER_IR")
        await s3.ask("PUT", "a", {"x-amz-storage-class": "GLACIER_IR"}, b"data")

        async def class_of_copy(name: str, whole_bytes_max: int) -> str | None:
            await copy_object(s3, "a", name, whole_bytes_max=whole_bytes_max)
            return (await s3.ask("HEAD", name)).headers.get("x-amz-storage-class")

        assert [await class_of_copy("b", 4), await class_of_copy("c", 1)] == ["GLACIER_IR"] * 2
        await policies.delete("cold")
        assert [await class_of_copy("d", 4), await class_of_copy("e", 1)] == [None] * 2


@pytest.mark.medium
async def test_administrators_find_the_buckets_of_all_projects(tmp_path, monkeypatch):
    """Page by page; others get no hint, and no row acts on a namesake in another project."""
    async with served_api(tmp_path, with_cloud=False) as api:
        await new_visitor(api)
        await alices_client(api)
        root, eve = await new_visitor(api, "ops", "root", admin=True), await new_visitor(api, "other", "eve")
        await api.backend.store.create_container("AUTH_demo", b"swifts", {})
        assert "Other projects do" in await root.read("/buckets")
        assert not re.search("projects|photos", await eve.read("/buckets?all=1&marker=demo/"))
        for visitor in (root, eve):
            missing = await visitor.get("/buckets/browse", bucket="swifts")
            assert (missing.status_code, "project demo" in missing.text) == (404, visitor is root)
        assert (await root.post("/buckets/user", **ABOUT, name="app", level="read")).status_code == 409
        assert "photos demo not public" in await root.read("/buckets?all=1")

        await api.backend.store.create_container("AUTH_ops", b"photos", {})
        assert (await root.post("/buckets/delete", **ABOUT, owner="demo")).status_code == 409
        monkeypatch.setattr(browser, "PAGE_NAMES", 2)
        first = (await root.get("/buckets", all="1")).text
        assert (first.count("switch project to open"), "bucket=photos" in first) == (2, False)
        second = await root.read(f"/buckets?all=1&{re.search('marker=[%a-zA-Z0-9]+', first)[0]}")
        assert ("photos ops" in second, "demo" in second, "Next" in second) == (True, False, False)


@pytest.mark.medium
async def test_a_warning_on_a_key_reveals_no_bucket(tmp_path):
    """A member gets the same words for a missing bucket as for another project's, until that is shared."""
    async with served_api(tmp_path, with_cloud=False) as api:
        alice, eve = await new_visitor(api), await new_visitor(api, "other", "eve")
        root = await new_visitor(api, "ops", "root", admin=True)

        async def warnings(visitor) -> list[str]:
            done = await visitor.do("/access-keys/create", user="other:eve", project="other", buckets="photos")
            return re.findall("This key can[^<]+", done["html"])

        (missing,) = await warnings(eve)
        await alices_client(api)
        assert await warnings(eve) == [missing]
        assert "in project demo" in (await warnings(root))[0]
        await alice.do("/buckets/access/grant", **ABOUT, who="project", project="other", level="read")
        assert await warnings(eve) == []


@pytest.mark.medium
async def test_public_rights_are_named_everywhere(tmp_path):
    """The preview of each form says what the notice says afterwards, and the list has a badge for each right."""
    async with served_api(tmp_path, with_cloud=False) as api:
        alice = await new_visitor(api)
        await alices_client(api)
        for action, preview, form, text in (
            ("acl", "acl/preview", {"acl": "public-read"}, "Anyone can list all objects"),
            ("swift", "swift/preview", {"write": "*:*"}, "Every user of this cluster can write and delete"),
            ("grant", "preview", {"who": "anyone", "level": "write"}, "Anyone can read, list, write and delete"),
        ):
            assert text in (await alice.do(f"/buckets/access/{preview}", **ABOUT, **form))["html"]
            await alice.do(f"/buckets/access/{action}", **ABOUT, **form)
            assert text in await alice.read("/buckets/access?bucket=photos")
        assert "public read public list public write public delete 0" in await alice.read("/buckets")


@pytest.mark.medium
async def test_a_bucket_user_is_created_whole_or_not_at_all(tmp_path, monkeypatch):
    """A container's name is no wildcard in the policy, and a user who can't get a key is deleted again."""
    async with served_api(tmp_path, with_cloud=False) as api:
        alice, identity = await new_visitor(api), api.backend.identity
        await api.backend.store.create_container("AUTH_demo", b"p*", {})
        await alice.do("/buckets/user", bucket="p*", name="app", level="read")
        who = Who(await identity.show_user("demo:app"))
        places = [Resource(ContainerSettings("AUTH_demo", name)) for name in (b"p*", b"photos")]
        assert [may(who, Action.LIST_BUCKET, place).allowed for place in places] == [True, False]
        monkeypatch.setattr("proxy.iam.credentials.KEYS_MAX", 0)
        assert (await alice.post("/buckets/user", bucket="p*", name="half", level="read")).status_code == 409
        assert [user.name for user in await identity.list_users() if user.iam] == ["app"]


def test_text_is_previewed_as_it_was_saved():
    """Byte order marks, UTF-16 and a character that is cut off do no harm; binary data is no text."""
    assert {as_text("a\r\nü東".encode(encoding)[:-1]) for encoding in ("utf-8", "utf-8-sig", "utf-16")} == {"a\nü"}
    assert as_text(bytes(range(256))) is None
