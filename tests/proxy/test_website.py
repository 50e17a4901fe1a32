"""Websites, as visitors see them."""

from copy import copy

import pytest

from proxy.website import Websites
from tests.proxy.s3.client import s3_world

INDEX = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
PUBLIC = {"x-amz-acl": "public-read"}


@pytest.fixture
async def world():
    """A bucket with some pages; `visitor` asks its website."""
    async with s3_world() as made:
        for key in ("index.html", "dö cs/index.html", "404.html"):
            await made.main("PUT", f"/bucket/{key}", key.encode(), PUBLIC)
        await made.main("PUT", "/bucket/private", b"secret")
        made.visitor = copy(made.main)
        made.visitor.app, made.visitor.host = Websites(made.store, made.app.handle, ["Web.test"]), "bucket.web.test:81"
        yield made


def configure(world, content):
    document = f"<WebsiteConfiguration>{content}</WebsiteConfiguration>"
    return world.main("PUT", "/bucket", document.encode(), query="website")


def rule(condition, redirect):
    content = f"<Condition>{condition}</Condition><Redirect>{redirect}</Redirect>"
    return f"{INDEX}<RoutingRules><RoutingRule>{content}</RoutingRule></RoutingRules>"


async def seen(world, path, **more):
    answer = await world.visitor("GET", path, **more)
    return answer.status, answer.headers.get("location") or answer.body.decode()


async def test_pages(world):
    """Folders show their index, ranges and caches work, and queries are not S3's."""
    assert "NoSuchWebsiteConfiguration" in (await seen(world, "/"))[1]
    await configure(world, INDEX)
    assert await seen(world, "/", query="acl") == (200, "index.html")
    assert await seen(world, "/dö cs/") == (200, "dö cs/index.html")
    assert await seen(world, "/dö cs", query="a=1") == (302, "http://bucket.web.test:81/d%C3%B6%20cs/?a=1")
    assert await seen(world, "/", headers={"range": "bytes=0-4"}) == (206, "index")
    assert await seen(world, "/", headers={"if-none-match": "*"}) == (304, "")
    assert (await world.visitor("DELETE", "/index.html")).status == 405
    await world.main("PUT", "/bucket/old", b"", PUBLIC | {"x-amz-website-redirect-location": "/new"})
    assert await seen(world, "/old") == (301, "/new")


async def test_errors(world):
    """Private objects stay private, also as error documents, and names in error pages are escaped."""
    await configure(world, f"{INDEX}<ErrorDocument><Key>private</Key></ErrorDocument>")
    assert "/&lt;b&gt; does not exist" in (await seen(world, "/<b>"))[1]
    await configure(world, f"{INDEX}<ErrorDocument><Key>404.html</Key></ErrorDocument>")
    assert await seen(world, "/private") == (404, "404.html")
    assert await seen(world, "/missing", headers={"range": "bytes=0-1"}) == (404, "404.html")


async def test_redirects(world):
    """Rules redirect by prefix or by status, and a whole site can move."""
    replaced = "<ReplaceKeyPrefixWith>#!/</ReplaceKeyPrefixWith><HttpRedirectCode>307</HttpRedirectCode>"
    await configure(world, rule("<KeyPrefixEquals>a/</KeyPrefixEquals>", replaced))
    assert await seen(world, "/a/x\r\n") == (307, "http://bucket.web.test:81/#!/x%0D%0A")
    await configure(
        world, rule("<HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals>", "<HostName>h</HostName>")
    )
    assert [await seen(world, path) for path in ("/", "/x")] == [(200, "index.html"), (301, "http://h/x")]
    await configure(
        world, "<RedirectAllRequestsTo><HostName>h</HostName><Protocol>https</Protocol></RedirectAllRequestsTo>"
    )
    assert await seen(world, "/x") == (301, "https://h/x")


async def test_bad_configurations(world):
    """A configuration that can't work is refused, and none is stored."""
    for content in ("", INDEX * 2, INDEX.replace("index.", "a/"), rule("", ""), rule("", "<HostName>a\nb</HostName>")):
        assert (await configure(world, content)).status == 400
    assert (await world.main("GET", "/bucket", query="website")).code == "NoSuchWebsiteConfiguration"
