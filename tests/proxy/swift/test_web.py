"""Pages, forms and host names beside S3, and across proxies. tests/differential has what Swift shows as well."""

from __future__ import annotations

from dataclasses import replace

import orjson
import pytest

from proxy.http.message import Request, Response
from proxy.monitoring.metrics import Metrics
from proxy.server import ProxyServer
from proxy.store.store import ObjectStore
from proxy.store.streams import EMPTY_BODY
from proxy.swift.app import SwiftApp
from proxy.swift.web.domains import StorageDomains
from proxy.swift.web.forms import FIELD_COUNT_MAX, FIELDS_BYTES_MAX, HEAD_BYTES_MAX
from proxy.website import Websites
from tests.proxy.s3.client import s3_world
from tests.proxy.swift.conftest import SETTINGS, Body, Cloud
from tests.support.forms import CONTENT_TYPE, field, file, form, signed_fields

PUBLIC = ".r:*,.rlistings"
RULES = (
    "<RoutingRules><RoutingRule><Redirect><ReplaceKeyWith>x</ReplaceKeyWith></Redirect></RoutingRule></RoutingRules>"
)


def request(target: str, method: str = "GET", **headers: str) -> Request:
    sent = {name.replace("_", "-").encode(): value.encode() for name, value in headers.items()}
    return Request(method, target.encode(), sent, EMPTY_BODY, "127.0.0.1:4000", "tx1")


async def deny(cloud: Cloud, action: str, resource: str) -> None:
    denial = {"Effect": "Deny", "Principal": "*", "Action": action, "Resource": f"arn:aws:s3:::{resource}"}
    await cloud.store.update_container(
        "AUTH_science", b"c", {"sys:policy": orjson.dumps({"Statement": [denial]}).decode()}
    )


async def test_both_dialects_show_and_serve_one_website() -> None:
    """Each sees what the other set, and keeps what only the other knows."""
    async with s3_world() as world:
        app, container = SwiftApp(world.store, world.identity), f"/v1/{world.main.user.account}/bucket"
        token, _ = world.identity.issue_token(world.main.user)

        async def set_by_swift(**headers: str) -> None:
            assert (await app.handle(request(container, "POST", x_auth_token=token, **headers))).status == 204

        async def shown() -> tuple[list[bytes], list[str]]:
            headers = (await app.handle(request(container, "HEAD", x_auth_token=token))).headers
            site = await world.main("GET", "/bucket", query="website")
            paths = ("IndexDocument/Suffix", "ErrorDocument/Key", "RoutingRules/RoutingRule/Redirect/ReplaceKeyWith")
            of_s3 = [text for path in paths for text in site.texts(path)]
            return [value for name, value in sorted(headers) if b"-Web-" in name], of_s3

        async def set_by_s3(error: str) -> None:
            pages = (
                f"<IndexDocument><Suffix>s3</Suffix></IndexDocument><ErrorDocument><Key>{error}</Key></ErrorDocument>"
            )
            document = f"<WebsiteConfiguration>{pages}{RULES}</WebsiteConfiguration>"
            assert (await world.main("PUT", "/bucket", document.encode(), query="website")).status == 200

        await world.main("PUT", "/bucket/home", b"home")
        await set_by_swift(
            x_container_read=PUBLIC, x_container_meta_web_index="home", x_container_meta_web_error=".html"
        )
        assert await shown() == ([b".html", b"home"], ["home", "404.html"])
        page = await Websites(world.store, world.app.handle, ["web"]).handle(request("/", host="bucket.web"))
        assert (page.status, page.body) == (200, b"home")
        await set_by_s3("404e")
        assert await shown() == ([b"e", b"s3"], ["s3", "404e", "x"])
        assert (await app.handle(request(container))).status == 301
        assert (await app.handle(request(f"{container}?format=plain"))).body == b"home\n"
        await set_by_swift(x_container_meta_web_error="")
        assert await shown() == ([b"s3"], ["s3", "x"])
        await set_by_s3("oops")
        await set_by_swift(x_container_meta_web_index="home", x_container_meta_web_listings="true")
        assert await shown() == ([b"home", b"true"], ["home", "oops", "x"])
        await set_by_swift(x_container_meta_web_index="a/b")
        assert await shown() == ([b"a/b", b"true"], [])
        await world.main("DELETE", "/bucket", query="website")
        assert await shown() == ([b"true"], [])


async def test_a_website_is_served_at_once_by_another_proxy(cloud: Cloud) -> None:
    """Although that one has the container's earlier settings in its cache."""
    await cloud.put("c/news/index.html", b"news")
    for path, status in (("c", 301), ("c/news/", 200)):
        await cloud.ask("POST", "c", x_container_read=PUBLIC, x_container_meta_web_index="")
        other = SwiftApp(ObjectStore(cloud.cluster.cluster), cloud.identity, SETTINGS, cloud.time)
        assert (await other.handle(request("/v1/AUTH_science/c/news/index.html"))).status == 200
        await cloud.ask("POST", "c", x_container_meta_web_index="index.html")
        assert (await other.handle(request(f"/v1/AUTH_science/{path}"))).status == status


async def test_bucket_policies_hold_for_pages_and_forms(cloud: Cloud) -> None:
    """For setting a website, for its index page, and for a form's file."""
    await cloud.put("c/index.html", b"secret")
    await cloud.ask("POST", "c", x_container_read=PUBLIC, x_container_meta_web_index="index.html")
    await cloud.ask("POST", "c", x_container_meta_temp_url_key="key")
    await deny(cloud, "s3:PutBucketWebsite", "c")
    assert (await cloud.ask("POST", "c", x_container_meta_web_listings="true")).status == 403
    await deny(cloud, "s3:*", "c/index.html")
    assert (await cloud.ask("GET", "c/", by=None)).status == 401
    body = form(*signed_fields("/v1/AUTH_science/c"), file("allowed"), file("index.html"))
    assert (await cloud.ask("POST", "c", body, by=None, content_type=CONTENT_TYPE)).status == 401
    assert await cloud.names("c") == ["allowed", "index.html"]


async def test_forms_that_store_nothing(cloud: Cloud) -> None:
    """Too long, cut off, expired by our clock, or with a line end where a header is made."""
    await cloud.put("c/o", b"before")
    await cloud.ask("POST", "c", x_container_meta_temp_url_key="key")
    path = "/v1/AUTH_science/c"
    fields, large = signed_fields(path), file("o", bytes(3 << 20))
    for body, status in (
        (form(*fields, *[field("a", "")] * FIELD_COUNT_MAX, file("o")), 400),
        (form(*fields, field("a", "x" * FIELDS_BYTES_MAX), file("o")), 400),
        (form(*fields, file("o", headers=f"A: {'x' * HEAD_BYTES_MAX}\r\n")), 400),
        (form(*fields, field("content-type", "a\r\nB: c"), file("o")), 400),
        (form(*signed_fields(path, redirect="/\r\nB: c"), file("o")), 400),
        (form(*signed_fields(path, max_file_size=str(2 << 20)), large), 400),
        (form(*fields, large)[:-30], 400),
        (Body(form(*fields, large)[:-30], torn=True), 499),
        (form(*signed_fields(path, expires=str(int(cloud.time()) - 1)), file("o")), 401),
    ):
        assert (await cloud.ask("POST", path, body, by=None, content_type=CONTENT_TYPE)).status == status
    assert (await cloud.ask("GET", "c/o")).body == b"before"
    body = form(*signed_fields(path, redirect='/"><b>'), large)
    answer = await cloud.ask("POST", path, body, by=None, content_type=CONTENT_TYPE)
    assert (answer.status, b"<b>" in answer.body) == (303, False)
    assert (await cloud.ask("GET", "c/o")).body == bytes(3 << 20)


async def test_the_cluster_quotes_etags_unless_told_otherwise(cloud: Cloud) -> None:
    """An account can opt out."""
    cloud.app = SwiftApp(cloud.store, cloud.identity, replace(SETTINGS, quoted_etags=True, settle_s=0), cloud.time)
    etag = (await cloud.put("c/o")).headers["etag"]
    assert etag[0] == etag[-1] == '"'
    await cloud.ask("POST", "/v1/AUTH_science", x_account_rfc_compliant_etags="false")
    assert (await cloud.ask("HEAD", "c/o")).headers["etag"] == etag[1:-1]


@pytest.mark.parametrize(
    ("host", "target", "answer"),
    [
        ("c.auth-a-b.example.com", "/o?x", "swift /v1/AUTH_a-b/c/o?x"),
        ("C.Auth_a.EXAMPLE.com.:80", "/", "swift /v1/AUTH_a/C/"),
        ("c.auth-a.example.com", "/o?AWSAccessKeyId=k", "s3 /o?AWSAccessKeyId=k"),
        ("a.dotted.bucket.example.com", "/o", "s3 /o"),
        ("auth.example.com", "/o", "s3 /o"),
        ("auth-a.web.example.com", "/o", "website /o"),
        ("example.com", "/v1/AUTH_a", "swift /v1/AUTH_a"),
        ("bucket.example.com", "/crossdomain.xml", "s3 /crossdomain.xml"),
    ],
)
async def test_who_answers_a_host(host: str, target: str, answer: str) -> None:
    """Swift's hosts share a domain with S3's buckets, and websites have one below it."""

    def handler(name: str):
        async def handle(request: Request) -> Response:
            return Response(200, [], b"%b %b" % (name.encode(), request.target))

        return handle

    server = ProxyServer(
        handler("swift"),
        handler("s3"),
        Metrics("test"),
        websites=(lambda request: b"bucket" * (b".web." in request.headers[b"host"]), handler("website")),
        storage_domains=StorageDomains(handler("swift"), ["example.com"], ["example.com", "web.example.com"]),
        cross_domain_policy="<policy/>",
    )
    assert (await server.handle(request(target, host=host))).body == answer.encode()
