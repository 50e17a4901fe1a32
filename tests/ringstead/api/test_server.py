"""The port of the HTTP service, with small ASGI applications and raw clients."""

from __future__ import annotations

import math
import ssl
from contextlib import asynccontextmanager, nullcontext, suppress

import httpx
import pytest
import trio
import trio.testing
import trustme
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from structlog.testing import capture_logs
from wsproto import ConnectionType, WSConnection, events

from proxy.http.limits import HttpLimits
from proxy.http.listeners import open_listeners
from ringstead.api.core import server, unread_body
from ringstead.settings.config import ProxyConfig

GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
LAST_GET = b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"
PUT = b"PUT / HTTP/1.1\r\nHost: h\r\n%b\r\n\r\n"
LARGE_PUT = PUT % b"%bConnection: close\r\nContent-Length: 16777216"
TO_HYPERCORN = b"Upgrade: h2c\r\n"


@asynccontextmanager
async def connection_to(app, *, secure=False):
    """A connection to a server of this application. The server gets its certificate while it runs, and stops first."""
    sockets, served = open_listeners("127.0.0.1", 0), server.Server(app, ProxyConfig())
    async with await trio.open_tcp_stream(*sockets[0].getsockname()) as stream, trio.open_nursery() as nursery:
        nursery.start_soon(served.run, sockets)
        await trio.testing.wait_all_tasks_blocked()
        if secure:
            authority, trusting = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            served.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            authority.issue_cert("h").configure_cert(served.tls)
            authority.configure_trust(trusting)
        yield trio.SSLStream(stream, trusting, server_hostname="h") if secure else stream
        nursery.cancel_scope.cancel()


async def rest_of(stream):
    return b"".join([piece async for piece in stream])


async def answers(app, sent, **options):
    """The status and the raw body of each response, until the server closes."""
    async with connection_to(app, **options) as stream:
        await stream.send_all(sent)
        received = await rest_of(stream)
    return [(int(each[:3]), each.partition(b"\r\n\r\n")[2]) for each in received.split(b"HTTP/1.1 ")[1:]]


async def echo(scope, receive, send):
    if scope["type"] == "http":
        await Response(await Request(scope, receive).body() or scope["scheme"])(scope, receive, send)
        return
    await receive()
    await send({"type": "websocket.accept"})
    await send({"type": "websocket.send", "text": scope["scheme"] + (await receive())["text"]})


def streaming(*pieces, headers=None):
    async def source():
        for piece in pieces:
            if isinstance(piece, Exception):
                raise piece
            yield piece

    return lambda *asgi: StreamingResponse(source(), headers=headers)(*asgi)


@pytest.mark.parametrize("secure", [False, True])
async def test_pipelined_requests_are_answered_in_order(secure):
    """Their bodies may be large or chunked, and HEAD gets none."""
    sent = PUT % b"Transfer-Encoding: chunked" + b"1\r\na\r\n1\r\nb\r\n0\r\n\r\n" + GET.replace(b"GET", b"HEAD")
    sent += PUT % b"Content-Length: 3000000" + bytes(3_000_000) + LAST_GET
    bodies = (b"ab", b"", bytes(3_000_000), b"https" if secure else b"http")
    assert await answers(echo, sent, secure=secure) == [(200, body) for body in bodies]


async def test_only_a_body_that_is_read_is_asked_for():
    """A refusal comes without 100 Continue, and the server has no limit of its own for an image's size."""
    assert await answers(Response(None, 401), PUT % b"Expect: 100-continue\r\nContent-Length: 99000111222") == [
        (401, b"")
    ]
    async with connection_to(echo) as stream:
        await stream.send_all(PUT % b"Expect: 100-continue\r\nContent-Length: 2")
        assert await stream.receive_some() == b"HTTP/1.1 100 Continue\r\n\r\n"
        await stream.send_all(b"ab")
        assert (await stream.receive_some()).endswith(b"\r\n\r\nab")


async def test_a_body_is_never_taken_for_a_request():
    """An unread one is skipped, and a malformed one ends the connection."""
    assert len(await answers(Response(), PUT % (b"Content-Length: %d" % len(GET)) + GET + LAST_GET)) == 2
    [(status, _)] = await answers(echo, PUT % b"Transfer-Encoding: chunked" + GET)
    assert status == 400


async def test_repeated_headers_stay_apart():
    """A comma does not separate cookies."""

    async def app(scope, receive, send):
        await Response("|".join(Request(scope).headers.getlist("cookie")))(scope, receive, send)

    assert await answers(app, PUT % b"Cookie: a=1\r\nCookie: b=2\r\nConnection: close") == [(200, b"a=1|b=2")]


async def test_a_stream_is_framed_for_its_client():
    """HTTP/1.1 gets chunks, HTTP/1.0 the connection's end, and an empty piece ends nothing."""
    found = await answers(streaming(b"a", b"", b"b"), GET + b"GET / HTTP/1.0\r\n\r\n")
    assert found == [(200, b"1\r\na\r\n1\r\nb\r\n0\r\n\r\n"), (200, b"ab")]


async def test_a_broken_response_does_not_look_whole():
    """The connection ends short of the announced end. Before the first byte, the answer is a 500."""
    with capture_logs():  # rendering the tracebacks would take seconds
        assert await answers(streaming(b"a", OSError()), GET * 2) == [(200, b"1\r\na\r\n")]
        for pieces in ([b"a"], [b"a", b"bc"]):
            assert await answers(streaming(*pieces, headers={"content-length": "2"}), GET * 2) == [(200, b"a")]
        for app in (streaming(OSError()), Response(headers={"a": "b\r\nc: d"})):
            assert [status for status, _ in await answers(app, GET + LAST_GET)] == [500, 500]


@pytest.mark.parametrize(("sent", "waits"), [(GET, True), (GET, False), (GET * 2, False)])
async def test_a_stream_ends_when_its_client_leaves(sent, waits):
    """It may be waiting for its source, or for room to send."""
    ended = trio.Event()

    async def source():
        while True:
            yield bytes(1 if waits else 1 << 20)
            if waits:
                await trio.sleep_forever()

    async def app(*asgi):
        pieces = source()
        await StreamingResponse(pieces)(*asgi)
        await pieces.aclose()
        ended.set()

    async with connection_to(app) as stream:
        await stream.send_all(sent)
        await stream.receive_some()
        await stream.aclose()
        await ended.wait()


async def test_a_cut_upload_does_not_look_whole():
    """The application is told of a disconnect, not of the body's end."""
    seen = []

    async def app(scope, receive, send):
        seen.extend([await receive(), await receive()])

    async with connection_to(app) as stream:
        await stream.send_all(PUT % b"Content-Length: 2" + b"a")
        await stream.send_eof()
        assert await rest_of(stream) == b""
    assert seen == [{"type": "http.request", "body": b"a", "more_body": True}, {"type": "http.disconnect"}]


@pytest.mark.parametrize("more", [b"", TO_HYPERCORN])
async def test_a_client_that_does_not_read_does_not_delay_the_stop(more):
    """The server ends while its send is blocked."""
    async with connection_to(Response(bytes(32 << 20))) as stream:
        await stream.send_all(PUT % (more + b"Content-Length: 0"))
        await stream.receive_some()
        await trio.testing.wait_all_tasks_blocked()


@pytest.mark.parametrize("secure", [False, True])
async def test_a_used_connection_becomes_a_websocket(secure):
    """Large messages pass both ways, and the application learns whether they are encrypted."""
    client, text, echoed = WSConnection(ConnectionType.CLIENT), "x" * 300_000, ""
    async with connection_to(echo, secure=secure) as stream:
        await stream.send_all(GET)
        await stream.receive_some()
        if secure:
            await stream.receive_some()  # the body has a TLS record of its own
        await stream.send_all(client.send(events.Request("h", "/")))
        async for piece in stream:
            client.receive_data(bytes(piece))
            for event in client.events():
                if isinstance(event, events.AcceptConnection):
                    await stream.send_all(client.send(events.TextMessage(text)))
                elif isinstance(event, events.TextMessage):
                    echoed += event.data
    assert echoed == ("wss" if secure else "ws") + text


async def test_http2_without_tls():
    """A client may begin with it, or ask for it."""
    async with connection_to(echo) as stream:
        async with httpx.AsyncClient(http1=False, http2=True, trust_env=False, verify=False, timeout=120) as client:
            answer = await client.put(f"http://127.0.0.1:{stream.socket.getpeername()[1]}", content=b"ab")
        assert (answer.http_version, answer.text) == ("HTTP/2", "ab")
        await stream.send_all(PUT % (TO_HYPERCORN + b"HTTP2-Settings: "))
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 101")


@pytest.mark.parametrize("status", [404, 500])
@pytest.mark.parametrize("more", [b"", TO_HYPERCORN])
async def test_a_refused_large_body_does_not_hang(status, more, monkeypatch):
    """A client that sends all before it reads gets the answer of a handler that refused, and an end from one that failed."""
    monkeypatch.setattr(unread_body, "LIMITS", HttpLimits(linger_s=math.inf))

    async def app(scope, receive, send):
        await trio.testing.wait_all_tasks_blocked()  # Hypercorn's queue is full
        if status == 500:
            raise RuntimeError("a defect")
        await PlainTextResponse("no", status)(scope, receive, send)

    async with connection_to(app) as stream:
        with suppress(trio.BrokenResourceError) if status == 500 else nullcontext():
            await stream.send_all(LARGE_PUT % more + bytes(16 << 20))
            assert (await rest_of(stream)).startswith(b"HTTP/1.1 %d" % status)


@pytest.mark.parametrize("limits", [HttpLimits(linger_s=0.001), HttpLimits(linger_s=math.inf, linger_bytes_max=1)])
async def test_the_rest_of_a_refused_body_is_not_awaited_for_ever(limits, monkeypatch):
    """The connection closes at the limit of time or of bytes."""
    monkeypatch.setattr(unread_body, "LIMITS", limits)
    async with connection_to(PlainTextResponse("no", 404)) as stream:
        await stream.send_all(LARGE_PUT % TO_HYPERCORN + bytes(1000))
        assert (await rest_of(stream)).startswith(b"HTTP/1.1 404")


async def test_closed_connections_do_not_count_against_the_limit(monkeypatch):
    """Clients that connect for each request are served, however many came before them."""
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 4)
    async with connection_to(PlainTextResponse("hello")) as first:
        for _ in range(12):
            async with await trio.open_tcp_stream(*first.socket.getpeername()) as stream:
                await stream.send_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
            await trio.testing.wait_all_tasks_blocked()


async def test_an_idle_connection_is_closed(mock_clock):
    """But not while its request is being answered, however long that takes."""
    mock_clock.autojump_threshold = 0.001

    async def slow(scope, receive, send):
        await trio.sleep(server.IDLE_S + 5)
        await PlainTextResponse("hello")(scope, receive, send)

    async with connection_to(slow) as stream:
        await stream.send_all(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        assert (await rest_of(stream)).endswith(b"hello")
