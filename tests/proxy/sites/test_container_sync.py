"""Swift's container sync between two sites."""

import json
from dataclasses import replace
from urllib.parse import quote

import pytest

from proxy.store.bucket_settings.settings import POLICY
from proxy.store.bucket_settings.site_rules import Link
from tests.proxy.sites.swift import Swift

TO = "//realm/far/AUTH_main/c"


async def joined(site, other):
    """The site's Swift API, with a container c, and `other` as the remote far."""
    swift = await Swift.of(site)
    await swift.do("PUT", "c")
    await site.sites.add_remote("far", other.server, ["main"])
    site.place = "AUTH_main", b"c"
    return swift


@pytest.fixture
async def pair(here, peer):
    return await joined(here, peer), await joined(peer, here)


def sync(to=TO, key="secret"):
    return {"x_container_sync_to": to, "x_container_sync_key": key}


async def shown(swift, **more):
    headers = await swift.head("c", **more)
    return headers.get("x-container-sync-to"), headers.get("x-container-sync-key")


async def test_both_directions(here, peer, pair):
    """Old and new objects, POSTs and deletions travel both ways, until the header is removed."""
    a, b = pair
    await a.put("c/old", b"1")
    for swift in pair:
        assert (await swift.ask("POST", "c", **sync())).status == 204
    await b.put("c/new", b"2")
    for site in (here, peer, here):
        await site.synced()
    assert (await b.read("c/old"), await a.read("c/new")) == (b"1", b"2")
    await b.do("DELETE", "c/old")
    await a.do("POST", "c/new", x_object_meta_color="red")
    for site in (here, peer, here, peer):
        await site.synced()
    assert await a.names("c") == await b.names("c") == ["new"]
    assert (await b.head("c/new"))["x-object-meta-color"] == "red"
    await a.do("POST", "c", x_remove_container_sync_to="x")
    await a.do("DELETE", "c/new")
    await here.replicate()
    assert (await shown(a), await b.names("c")) == ((None, "secret"), ["new"])


@pytest.mark.medium
async def test_an_assembled_copy_compares_as_the_same(here, peer, pair):
    """A static large object of small segments has another ETag at the target, and neither site calls that a difference."""
    a, b = pair
    for swift in pair:
        await swift.do("POST", "c", **sync())
    await a.put("c/1", b"ab")
    await a.put_manifest("c/large", "c/1", "c/1")
    for site in (here, peer):
        await site.synced()
        assert await site.differences() == []
    assert await b.read("c/large") == b"abab"


async def test_forms_and_names(here, peer, pair):
    """A PUT creates a synced container; the target is named by remote or address, and needs no name that S3 allows."""
    a, b = pair
    for index, (server, name) in enumerate((("//R/FAR", "Ünï cöde+?%"), (f"{peer.server.url}/v1", "_"))):
        await b.do("PUT", quote(name))
        to = f"{server}/AUTH_main/{quote(name)}/"
        assert [(await a.ask("PUT", f"n{index}", **sync(to))).status for _ in range(2)] == [201, 202]
        await a.put(f"n{index}/o")
        assert await here.replicate() == ""
        assert await b.names(quote(name)) == ["o"]
        assert (await a.head(f"n{index}"))["x-container-sync-to"] == to
    realms = (await a.do("GET", "/info", by=None)).json()["container_sync"]["realms"]
    assert realms == {"RINGSTEAD": {"clusters": {"far": {}}}}


async def test_a_refusal_changes_nothing(here, peer, pair):
    """A sync that could not work as written is 400 with its reason, and no container, item or link is stored."""
    a, b = pair
    await b.do("PUT", "keyed", x_container_sync_key="another")
    await here.sites.add_remote("closed", peer.server)
    await here.sites.add_remote("hosts", replace(peer.server, host_style=True), ["main"])
    before, url = await here.store.head_container(*here.place), peer.server.url
    for headers, reason in (
        (sync("//realm/far/c"), "format"),
        (sync("//realm/far//c"), "format"),
        (sync("//realm/far/AUTH_main/%ff"), "format"),
        (sync("//realm/far/AUTH_main/c%2Fd"), "without a slash"),
        (sync("//realm/far/AUTH_main/.."), "can't be a target"),
        (sync("//realm/hosts/AUTH_main/a%20b"), "host name"),
        (sync("//realm/closed/AUTH_main/c"), "No cluster endpoint"),
        (sync("//realm/far/AUTH_other/c"), "not in 'AUTH_other'"),
        (sync("//realm/far/-/c"), "not in '-'"),
        (sync("//realm/far/AUTH_main/none"), "create it there"),
        (sync("//realm/far/AUTH_main/keyed"), "another sync key"),
        (sync("far/c"), "Invalid scheme"),
        (sync(url), "Path required"),
        (sync(f"{url}/v1/AUTH_main/c?x"), "queries"),
        (sync(f"{url}/v1/AUTH_main/c"), "fits far and hosts"),
        (sync(f"{here.server.url}/v1/AUTH_main/c"), "Invalid host"),
        (sync(key=""), "without a key"),
        (sync(key="k" * 2049), "longer than"),
        (sync() | {"x_versions_enabled": "true"}, "versioning"),
        (sync() | {"x_container_meta_long": "x" * 300}, "longer than"),
    ):
        for method, name in (("POST", "c"), ("PUT", "c"), ("PUT", "new")):
            answer = await a.ask(method, name, x_container_meta_a="b", **headers)
            assert (answer.status, reason in answer.body.decode()) == (400, True), (headers, answer)
    assert await here.store.head_container(*here.place) == before
    assert (await a.ask("HEAD", "new")).status == 404
    assert not (await here.sites.registry.read()).links


async def test_keys(here, pair):
    """Nothing is copied while the keys differ or one was removed, and all of it once they agree again."""
    a, b = pair
    await b.do("POST", "c", x_container_sync_key="secret")
    await a.do("POST", "c", **sync())
    for index, (swift, key, state) in enumerate(((b, "", "blocked"), (a, "new", "blocked"), (a, "", "paused"))):
        await swift.do("POST", "c", x_container_sync_key=key)
        await a.put(f"c/{index}")
        await here.replicate()
        assert ((await here.status()).state, len(await b.names("c"))) == (state, index)
        await swift.do("POST", "c", x_container_sync_key="secret")
        await here.synced()
        assert len(await b.names("c")) == index + 1


async def test_rights(here, pair):
    """Only owners see the headers, and setting them needs what PutBucketReplication needs."""
    a, _ = pair
    for action in ("PutReplicationConfiguration", "GetObject"):
        resources = ["arn:aws:s3:::c", "arn:aws:s3:::c/*"]
        denial = {"Effect": "Deny", "Principal": "*", "Action": f"s3:{action}", "Resource": resources}
        await here.store.update_container(*here.place, {POLICY: json.dumps({"Statement": [denial]})})
        assert [(await a.ask(method, "c", **sync())).status for method in ("PUT", "POST")] == [403, 403], action
    await here.store.update_container(*here.place, {POLICY: ""})
    await a.do("POST", "c", x_container_read=".r:*,.rlistings", **sync())
    assert (await a.ask("POST", "c", by="bob", **sync(""))).status == 403
    await a.do("POST", "/v1/AUTH_main", x_account_access_control='{"read-write":["other:bob"]}')
    await a.do("POST", "c", by="bob", **sync("", ""))
    assert [await shown(a, by=by) for by in ("ada", "bob", None)] == [(TO, "secret"), (None, None), (None, None)]
    assert (await a.ask("POST", "c", x_versions_enabled="true")).status == 400


async def test_other_links_stay(here, pair):
    """A link of the command line is neither taken over nor removed."""
    a, _ = pair
    await here.sites.put_link(*here.place, Link("far", "bucket"), admin=True)
    (own,) = (await here.store.settings(*here.place)).links
    assert (await a.ask("POST", "c", **sync("//realm/far/AUTH_main/bucket"))).status == 409
    for to, count in ((TO, 2), ("", 1)):
        await a.do("POST", "c", **sync(to))
        links = (await here.store.settings(*here.place)).links
        assert (links[0], len(links)) == (own, count)


@pytest.mark.medium
async def test_archives(here, peer, pair):
    """Each site archives what it replaces, and a deletion that comes back adds no second marker."""
    a, b = pair
    for swift in pair:
        await swift.do("PUT", "old")
        await swift.do("POST", "c", x_history_location="old", **sync())
    for method, body in (("PUT", b"1"), ("PUT", b"2"), ("DELETE", None)):
        await a.do(method, "c/o", body)
        for site in (here, peer, here):
            await site.synced(compare=True)
    for swift in pair:
        assert [await swift.read(f"old/{name}") for name in await swift.names("old")] == [b"1", b"2", b""]
    await a.do("POST", "c", x_versions_location="old")
    await a.do("DELETE", "c/o")
    await here.synced()
    assert await b.read("c/o") == b"2"


@pytest.mark.slow
async def test_plain_server(here, plain):
    """MinIO has no accounts, so the header must name none."""
    await plain.create(versions=False)
    a = await joined(here, plain)
    assert b"write - as" in (await a.ask("POST", "c", **sync(f"//r/far/AUTH_main/{plain.name}"))).body
    await a.do("POST", "c", **sync(f"//r/far/-/{plain.name}"))
    await a.put("c/o", b"1")
    await here.synced()
    assert await plain.read("o") == b"1"
    await a.do("DELETE", "c/o")
    await here.synced()
    assert await plain.history("o") == []
