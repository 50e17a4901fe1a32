"""Requests that come through a reverse proxy."""

from __future__ import annotations

from pathlib import Path

import pytest
from botocore.auth import HmacV1Auth, S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest

from proxy.forwarding import TrustedProxies, other_ports
from proxy.http.message import Request, Response
from proxy.identity.user_store import BytesBody
from proxy.monitoring.metrics import Metrics
from proxy.monitoring.node_metrics import GAUGE, SERVERS_SUFFIX, Family, leave
from proxy.server import ProxyServer
from tests.proxy.s3.client import S3World, s3_world

PROXY = "127.0.0.1:41000"
STRANGER = "10.0.0.5:41000"


def restored(client: str = PROXY, **headers: str) -> Request:
    """What a request with these headers is taken for."""
    named = {name.replace("_", "-").encode(): value.encode() for name, value in headers.items()}
    request = Request("GET", b"/", named, BytesBody(b""), client, "tx1")
    TrustedProxies(("127.0.0.1", "10.9.0.0/16")).restore(request)
    return request


@pytest.mark.parametrize(
    ("headers", "scheme", "host"),
    [
        ({"x_forwarded_proto": "https"}, "https", b"inner:8080"),
        ({"x_forwarded_host": "store.example.com"}, "http", b"store.example.com"),
        ({"x_forwarded_proto": "HTTPS, http", "x_forwarded_host": "a.example, b.example"}, "https", b"a.example"),
        ({"x_forwarded_proto": "https", "x_forwarded_host": "a.example:443"}, "https", b"a.example"),
        ({"x_forwarded_proto": "https", "x_forwarded_host": "a.example:8443"}, "https", b"a.example:8443"),
        ({"x_forwarded_host": "inner"}, "http", b"inner:8080"),
        ({"x_forwarded_host": "[2001:db8::1]:81"}, "http", b"[2001:db8::1]:81"),
        ({"x_forwarded_proto": "gopher", "x_forwarded_host": "a/../b"}, "http", b"inner:8080"),
    ],
)
def test_scheme_and_host_are_the_clients(headers: dict[str, str], scheme: str, host: bytes) -> None:
    """A trusted proxy says what the client used; what makes no sense is passed over."""
    request = restored(host="inner:8080", **headers)
    assert (request.scheme, request.headers[b"host"]) == (scheme, host)


@pytest.mark.parametrize(
    ("chain", "client"),
    [
        ("203.0.113.7", "203.0.113.7"),
        ("8.8.8.8, 203.0.113.7", "203.0.113.7"),
        ("203.0.113.7, 10.9.1.1", "203.0.113.7"),
        ("203.0.113.7:5000", "203.0.113.7"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("127.0.0.1", "127.0.0.1"),
        ("", f"unknown, through {PROXY} (without X-Forwarded-For)"),
    ],
)
def test_the_client_is_the_last_who_is_no_proxy_of_ours(chain: str, client: str) -> None:
    """What a client writes before it deceives nobody."""
    assert restored(x_forwarded_for=chain).client == client


def test_strangers_are_not_believed() -> None:
    """From an address that is not trusted nothing counts, and the log says so."""
    request = restored(STRANGER, host="h", x_forwarded_host="e", x_forwarded_proto="https", x_forwarded_for="127.0.0.1")
    assert (request.scheme, request.headers[b"host"]) == ("http", b"h")
    assert request.client == f"unknown, through {STRANGER} (not among trusted_proxies)"


def test_ports_that_a_proxy_may_have_changed() -> None:
    """Without one, and the one that the proxy listens at."""
    assert other_ports({b"host": b"h"}) == []
    assert other_ports({b"host": b"h:1", b"x-forwarded-port": b"8443"}) == [b"h", b"h:8443"]
    assert other_ports({b"host": b"[::1]"}) == []


async def nobody(request: Request) -> Response:
    """Stands where the Swift dialect stands."""
    raise AssertionError(request.target)


def signed(world: S3World, kind: str, host: str, path: str) -> tuple[bytes, dict[bytes, bytes]]:
    """Target and headers of a GET as a client signs it."""
    request = AWSRequest("GET", f"https://{host}{path}", {"host": host})
    credentials = world.main.credentials
    signer = {
        "v4": lambda: S3SigV4Auth(credentials, "s3", "us-east-1"),
        "presigned": lambda: S3SigV4QueryAuth(credentials, "s3", "us-east-1", expires=60),
        "v2": lambda: HmacV1Auth(credentials),
    }[kind]()
    if kind == "v2":
        request.auth_path = "/bucket/"
    signer.add_auth(request)
    target = request.url.partition(host)[2]
    return target.encode(), {name.lower().encode(): str(value).encode() for name, value in request.headers.items()}


@pytest.mark.parametrize("kind", ["v4", "presigned", "v2"])
async def test_signatures_are_for_the_host_that_the_client_used(kind: str) -> None:
    """A proxy that replaces Host may say the client's in X-Forwarded-Host, if it is trusted; else the error helps."""
    async with s3_world() as world:
        server = ProxyServer(nobody, world.app.handle, Metrics("w1"))

        async def ask(client: str, **changed: bytes) -> tuple[int, bytes]:
            target, headers = signed(world, kind, "bucket.localhost:8443", "/")
            headers |= {name.replace("_", "-").encode(): value for name, value in changed.items()}
            response = await server.handle(Request("GET", target, headers, BytesBody(b""), client, "tx1"))
            assert isinstance(response.body, bytes)
            return response.status, response.body

        assert (await ask(PROXY))[0] == 200
        assert (await ask(PROXY, host=b"inner:8080", x_forwarded_host=b"bucket.localhost:8443"))[0] == 200
        assert (await ask(PROXY, host=b"bucket.localhost", x_forwarded_port=b"8443"))[0] == 200
        status, body = await ask(STRANGER, host=b"inner:8080", x_forwarded_host=b"bucket.localhost:8443")
        assert status == 403
        assert b"checked for the host 'inner:8080'" in body
        assert b"must keep Host" in body
        assert b"trusted_proxies" in body


@pytest.mark.parametrize(
    ("client", "headers", "status"),
    [
        ("10.1.1.1:5", {}, 200),
        ("10.2.1.1:5", {}, 403),
        (PROXY, {}, 403),
        (PROXY, {b"x-forwarded-for": b"10.1.1.1"}, 200),
        (PROXY, {b"x-forwarded-for": b"10.1.1.1, 8.8.8.8"}, 403),
        (PROXY, {b"x-forwarded-proto": b"https"}, 403),
        ("10.1.1.1:5", {b"x-forwarded-for": b"10.1.1.1"}, 403),
        ("10.1.1.1:5", {b"via": b"1.1 cache"}, 403),
    ],
)
async def test_metrics_are_for_the_configured_networks(client: str, headers: dict[bytes, bytes], status: int) -> None:
    """Behind a proxy it is the client's own address that counts; where that is not known, nothing is shown."""
    server = ProxyServer(nobody, nobody, Metrics("w1"), metrics_networks=("10.1.0.0/16",))
    request = Request("GET", b"/metrics?x=y", dict(headers), BytesBody(b""), client, "tx1")
    assert (await server.handle(request)).status == status


@pytest.mark.parametrize(
    ("client", "headers", "shown"),
    [
        ("127.0.0.1:5", {}, True),
        ("10.1.2.3:5", {}, False),
        ("127.0.0.1:5", {b"x-forwarded-for": b"10.1.2.3"}, False),
    ],
)
async def test_series_of_servers_are_not_for_all_private_networks(
    client: str, headers: dict[bytes, bytes], shown: bool, tmp_path: Path
) -> None:
    """Guests live there. They get the page without those series."""
    family = Family("ringstead_server_cpus", "vCPUs.", GAUGE, [({"project": "secret"}, 1)])
    leave(tmp_path, "controller", [family], 0, suffix=SERVERS_SUFFIX)
    metrics = Metrics("w1", tmp_path, lambda: 0)
    server = ProxyServer(nobody, nobody, metrics, proxies=TrustedProxies(("127.0.0.1",)))
    response = await server.handle(Request("GET", b"/metrics", dict(headers), BytesBody(b""), client, "tx1"))
    assert (response.status, b"secret" in response.body) == (200, shown)
