"""`Vary: Origin` and the cluster's default for CORS, through S3, Swift and websites."""

import pytest

from proxy.monitoring.metrics import Metrics
from proxy.server import ProxyServer
from proxy.store.bucket_settings.cors import S3_METHODS, Rule, rules_changes
from proxy.store.bucket_settings.settings import READ_ACL, ContainerSettings
from proxy.swift.app import SwiftApp
from proxy.website import Websites
from tests.proxy.http.serving import serving
from tests.proxy.s3.client import s3_world
from tests.proxy.test_cors import PAGE, Front

SITE = {"Host": "bucket.web.test"}
SWIFT = "/v1/AUTH_main/bucket"
ALLOWED = "access-control-allow-origin"
WEBSITE = b"""<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument><RoutingRules><RoutingRule>
<Condition><KeyPrefixEquals>old/</KeyPrefixEquals></Condition><Redirect><ReplaceKeyWith>key</ReplaceKeyWith></Redirect>
</RoutingRule></RoutingRules></WebsiteConfiguration>"""
READS = [
    *(
        (f"{start}/{key}", host | headers, status)
        for start, host in (("/bucket", {}), (SWIFT, {}), ("", SITE))
        for key, headers, status in (
            ("key", {}, 200),
            ("key", {"Range": "bytes=0-1"}, 206),
            ("key", {"If-None-Match": "*"}, 304),
            ("missing", {}, 404),
        )
    ),
    ("/bucket", {}, 200),
    (f"{SWIFT}/folder", {}, 301),
    ("/folder", SITE, 302),
    ("/old/page", SITE, 301),
    ("/moved", SITE, 301),
]


@pytest.fixture
async def front():
    """A public bucket that is a website."""
    async with s3_world() as world:
        await world.store.update_container("AUTH_main", b"bucket", {READ_ACL: ".r:*,.rlistings"})
        await world.main("PUT", "/bucket", WEBSITE, query="website")
        await world.main("PUT", "/bucket/moved", headers={"x-amz-website-redirect-location": "/key"})
        for key in ("key", "folder/index.html"):
            await world.main("PUT", f"/bucket/{key}", b"data")
        sites, swift = Websites(world.store, world.app.handle, ["web.test"]), SwiftApp(world.store, world.identity)
        server = ProxyServer(swift.handle, world.app.handle, Metrics("test"), websites=(sites.bucket_of, sites.handle))
        async with serving(server.handle) as served:
            yield Front(world, served.address[1])


async def answers(front, origin=None):
    """The different pairs of Vary and allowed origin among all reads."""
    found = {}
    for method in ("GET", "HEAD"):
        for path, sent, expected in READS:
            asked = sent | ({"Origin": origin} if origin else {})
            status, headers, _ = await front.http.request(method, path, headers=asked)
            assert status == expected or (method, expected) == ("HEAD", 206), (method, path)
            found[headers.get("vary"), headers.get(ALLOWED)] = path
    return set(found)


@pytest.mark.parametrize("origin", [PAGE, "*"])
@pytest.mark.parametrize("setter", ["s3", "swift", "default"])
async def test_every_read_varies_by_origin_while_there_are_rules(front, setter, origin):
    """Objects, listings, 304, 404 and redirects vary with and without an Origin, and stop when the rules are gone."""
    store, rules = front.world.store, (Rule((origin,), S3_METHODS),)
    if setter == "s3":
        await store.update_container("AUTH_main", b"bucket", rules_changes(rules))
    elif setter == "swift":
        await front.swift.request("POST", SWIFT, headers={"X-Container-Meta-Access-Control-Allow-Origin": origin})
    else:
        await store.default_cors.write(rules)
    assert await answers(front) == {("Origin", None)}
    assert await answers(front, PAGE) == {("Origin", origin)}
    assert await answers(front, "https://else") == {("Origin", "*" if origin == "*" else None)}
    assert (await front.swift.request("GET", SWIFT))[1]["vary"] == "Accept, Origin"
    await store.default_cors.write(())
    await front.world.main("DELETE", "/bucket", query="cors")
    assert await answers(front) == {(None, None)}


async def test_a_link_varies_by_the_rules_of_its_target(front):
    """In Swift the target's rules decide, so a link in a container without rules varies too."""
    await front.world.store.update_container("AUTH_main", b"bucket", rules_changes((Rule((PAGE,), ("GET",)),)))
    await front.swift.request("PUT", f"{SWIFT}2")
    await front.swift.request("PUT", f"{SWIFT}2/link", headers={"X-Symlink-Target": "bucket/key"})
    for sent, expected in (({}, 200), ({"If-None-Match": "*"}, 304)):
        status, headers, _ = await front.swift.request("GET", f"{SWIFT}2/link", headers=sent)
        assert (status, headers.get("vary")) == (expected, "Origin")


async def test_own_rules_replace_the_default(front):
    """The default allows uploads and shows the ETag, but grants no access, and yields to own or unknown rules."""
    default = front.world.store.default_cors
    await default.write((Rule((PAGE,), S3_METHODS, ("*",)),))
    for path in ("/bucket/key", f"{SWIFT}/key", "/new-bucket", "/"):
        assert (await front.preflight(path, "PUT", "authorization"))[1][ALLOWED] == PAGE
    stored = await front.world.main("PUT", "/bucket/new", b"x", {"origin": PAGE})
    assert "etag" in stored.headers["access-control-expose-headers"]
    assert (await front.http.request("PUT", "/bucket/new", headers={"Origin": PAGE}))[0] == 403
    assert await front.rules() == []
    await front.set_rules({"AllowedOrigins": ["https://own"], "AllowedMethods": ["GET"]})
    assert [(await front.preflight(f"{start}/key", "PUT"))[0] for start in ("/bucket", SWIFT)] == [403, 401]
    assert await answers(front, PAGE) == {("Origin", None)}
    assert default.rules_for(ContainerSettings("AUTH_main", b"unreadable")) == ()
