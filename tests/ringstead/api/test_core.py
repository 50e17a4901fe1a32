"""What all APIs share, through a small API of the test's own."""

from __future__ import annotations

import math
import ssl
from contextlib import asynccontextmanager, nullcontext, suppress

import httpx
import pytest
import trio
import trio.testing
import trustme
from starlette.responses import PlainTextResponse
from starlette.routing import Router
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request, TextMessage

from proxy.http.limits import HttpLimits
from proxy.http.listeners import open_listeners
from ringstead.api.core import server, unread_body
from ringstead.api.core.call import BODY_BYTES_MAX
from ringstead.api.core.errors import fault_body
from ringstead.api.core.lists import filtered, listing, ordered
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.core.server import Server
from ringstead.settings.config import ProxyConfig
from tests.ringstead.api.support import served_api

THINGS = [{"id": f"t {number}&", "size": number % 4 * 5, "odd": bool(number % 2)} for number in range(9)]
LARGE_PUT = b"PUT / HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % (16 << 20) + bytes(
    16 << 20
)
routes = Routes()


@routes.get("/things", Rule.READER)
async def _list(call):
    return listing(call, "things", ordered(call, filtered(call, THINGS, "odd")))


@routes.post("/things", Rule.MEMBER, 201)
async def _create(call):
    return {"share": 1 / (await call.body("thing")).only("size").integer("size")}


@routes.get("/where", Rule.READER, since=(2, 9))
async def _where(call):
    return {"url": call.url, "client": call.request.client.host}


@asynccontextmanager
async def client_of(folder, tls=None, **rules):
    """Logged in to that API."""
    async with served_api(folder, with_cloud=False) as api, trio.open_nursery() as nursery:
        app = Router(list(Api("compute", [routes], fault_body, ((2, 1), (2, 10))).mounted(api.backend)))
        sockets = open_listeners("127.0.0.1", 0)
        client = await api.user()
        client.base_url = f"http://127.0.0.1:{sockets[0].getsockname()[1]}/compute"
        client.headers["OpenStack-API-Version"] = "compute latest"
        nursery.start_soon(Server(app, ProxyConfig(**rules), tls).run, sockets)
        yield client
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def connection_to(app):
    """A TCP connection to a server of this application."""
    sockets = open_listeners("127.0.0.1", 0)
    async with trio.open_nursery() as nursery:
        address = sockets[0].getsockname()
        nursery.start_soon(Server(app, ProxyConfig()).run, sockets)
        async with await trio.open_tcp_stream(*address) as stream:
            yield stream
        nursery.cancel_scope.cancel()


async def test_pages_give_every_item_once(tmp_path):
    """The links keep filter and order, and numbers sort as numbers."""
    async with client_of(tmp_path) as client:
        found, links = [], [{"href": "/things?limit=2&odd=False&sort=size:desc,id:asc"}]
        while links:
            page = (await client.get(links[0]["href"])).json()
            found, links = found + page["things"], page.get("things_links")
        assert found == [THINGS[number] for number in (2, 6, 0, 4, 8)]
        for query in ("marker=x", "limit=-1", "limit=1e3", "sort_key=colour", "sort=id:up"):
            assert (await client.get(f"/things?{query}")).status_code == 400


async def test_microversions_are_compared_as_numbers(tmp_path):
    """One that is not offered is a 406, and a route does not exist before its own."""
    async with client_of(tmp_path) as client:
        for asked, status in (("2.10", 200), ("2.8", 404), ("2.11", 406), ("2.0", 406), ("two", 400)):
            answer = await client.get("/where", headers={"OpenStack-API-Version": f"volume 3.5, compute {asked}"})
            assert answer.status_code == status
        assert (await client.get("/where")).headers["OpenStack-API-Version"] == "compute 2.10"


async def test_bad_bodies_and_defects_get_one_line(tmp_path):
    """Each names its cause or its request ID, and the server goes on."""
    cases = (
        (b"[" * 100_000, 400, "not JSON"),
        (b"[]", 400, "must be a JSON object"),
        (b'{"thing": {"size": true}}', 400, "thing.size must be a whole number"),
        (b'{"thing": {"size": 1, "colour": 1}}', 400, "thing.colour is not supported"),
        (b'{"thing": {"size": 0}}', 500, "under req-"),
        (bytes(BODY_BYTES_MAX + 1), 413, "longer than"),
    )
    async with client_of(tmp_path) as client:
        for body, status, words in cases:
            answer = await client.post("/things", content=body, headers={"Connection": "close"})
            [fault] = answer.json().values()
            assert (answer.status_code, fault["code"], words in fault["message"]) == (status, status, True)
        assert (await client.post("/things", json={"thing": {"size": "2"}})).json() == {"share": 0.5}
        assert (await client.delete("/things")).headers["Allow"] == "GET, POST"


async def test_the_media_type_counts_only_if_the_body_is_not_json(tmp_path):
    """XML gets a 415, and JSON passes with the type that curl gives it."""
    async with client_of(tmp_path) as client:
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        assert (await client.post("/things", content=b'{"thing": {"size": 1}}', headers=form)).status_code == 201
        answer = await client.post("/things", content=b"<thing/>", headers={"Content-Type": "application/xml"})
        assert answer.json() == {"badMediaType": {"code": 415, "message": "the body must be JSON, not application/xml"}}
        assert answer.headers["X-Compute-Request-ID"] == answer.headers["X-OpenStack-Request-ID"]
        assert answer.headers["Vary"] == "OpenStack-API-Version, X-OpenStack-Nova-API-Version"


@pytest.mark.parametrize("trusted", [True, False])
async def test_only_trusted_proxies_name_the_client(tmp_path, trusted):
    """Links and rate limits go by what they say."""
    async with client_of(tmp_path, trusted_proxies=("127.0.0.1",) if trusted else ()) as client:
        told = {"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "cloud.example"}
        seen = (await client.get("/where", headers=told)).json()
        assert (seen["url"] == "https://cloud.example", seen["client"] == "192.0.2.7") == (trusted, trusted)


async def test_https_at_the_same_port(tmp_path):
    """Plain HTTP is refused outside its networks, and a failed handshake ends only its connection."""
    authority, tls, trusting = (
        trustme.CA(),
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
    )
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    async with client_of(tmp_path, tls, plain_http_networks=()) as client:
        assert "use https://" in (await client.get("/where")).text
        url = f"https://127.0.0.1:{client.base_url.port}"
        async with httpx.AsyncClient(verify=trusting, headers=client.headers, timeout=120, trust_env=False) as secure:
            with pytest.raises(httpx.ConnectError):
                await secure.get(url)
            authority.configure_trust(trusting)
            assert (await secure.get(f"{url}/compute/where")).json()["url"] == url


@pytest.mark.parametrize("status", [404, 500])
async def test_a_refused_large_body_does_not_hang(status, monkeypatch):
    """A client that sends all before it reads gets the answer of a handler that refused, and an end from one that failed."""
    monkeypatch.setattr(unread_body, "LIMITS", HttpLimits(linger_s=math.inf))

    async def app(scope, receive, send):
        await trio.testing.wait_all_tasks_blocked()  # Hypercorn's queue is full
        if status == 500:
            raise RuntimeError("a defect")
        await PlainTextResponse("no", status)(scope, receive, send)

    async with connection_to(app) as stream:
        with suppress(trio.BrokenResourceError) if status == 500 else nullcontext():
            await stream.send_all(LARGE_PUT)
            assert b"".join([piece async for piece in stream]).startswith(b"HTTP/1.1 %d" % status)


@pytest.mark.parametrize("limits", [HttpLimits(linger_s=0.001), HttpLimits(linger_s=math.inf, linger_bytes_max=1)])
async def test_the_rest_of_a_refused_body_is_not_awaited_for_ever(limits, monkeypatch):
    """The connection closes at the limit of time or of bytes."""
    monkeypatch.setattr(unread_body, "LIMITS", limits)
    async with connection_to(PlainTextResponse("no", 404)) as stream:
        await stream.send_all(LARGE_PUT[:1000])
        assert b"".join([piece async for piece in stream]).startswith(b"HTTP/1.1 404")


async def test_a_websocket_keeps_its_messages():
    """Only what a handler has left unread is discarded."""

    async def echo(scope, receive, send):
        await receive()
        await send({"type": "websocket.accept"})
        await send({"type": "websocket.send", "text": (await receive())["text"]})

    client = WSConnection(ConnectionType.CLIENT)
    async with connection_to(echo) as stream:
        await stream.send_all(client.send(Request("h", "/")))
        async for piece in stream:
            client.receive_data(piece)
            for event in client.events():
                if isinstance(event, AcceptConnection):
                    await stream.send_all(client.send(TextMessage("hello")))
                elif isinstance(event, TextMessage):
                    assert event.data == "hello"
                    return
    pytest.fail("no echo")


async def test_closed_connections_do_not_count_against_the_limit(monkeypatch):
    """Clients that connect for each request are served, however many came before them."""
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 4)
    async with connection_to(PlainTextResponse("hello")) as first:
        for _ in range(12):
            async with await trio.open_tcp_stream(*first.socket.getpeername()) as stream:
                await stream.send_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
            await trio.testing.wait_all_tasks_blocked()


@pytest.mark.slow
async def test_an_idle_connection_is_closed(monkeypatch):
    """But not while its request is being answered, however long that takes."""
    monkeypatch.setattr(server, "IDLE_S", 1.0)

    async def slow(scope, receive, send):
        assert trio.current_effective_deadline() == math.inf
        await PlainTextResponse("hello")(scope, receive, send)

    async with connection_to(slow) as stream:
        await stream.send_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        with trio.fail_after(30):
            assert b"".join([piece async for piece in stream]).endswith(b"hello")
