"""The HTTP client, against servers that answer in odd ways."""

import ssl
from contextlib import aclosing, suppress
from functools import partial

import pytest
import trio
import trustme

from proxy.migration.sources import SourceBucket
from proxy.sites.errors import RemoteError
from proxy.sites.transport import HttpTransport

EMPTY = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"


async def ask(nursery, answer, body=b"", tls=None, ca=""):
    async def serve(stream):
        with suppress(trio.BrokenResourceError):
            stream = stream if tls is None else trio.SSLStream(stream, tls, server_side=True)
            await stream.receive_some()
            await stream.send_all(answer)

    (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
    url = f"{'https' if tls else 'http'}://127.0.0.1:{listener.socket.getsockname()[1]}"
    async with aclosing(HttpTransport(SourceBucket(url, "b", "a", "s", ca=ca))) as transport:
        return await transport.send("PUT", "/b", {"host": "h"}, body)


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n",
        b"HTTP/1.0 200 OK\r\n\r\nab",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nab",
    ],
)
async def test_each_framing_gives_the_body(nursery, answer):
    """Chunks, the end of the connection, and a length after an interim response."""
    reply = await ask(nursery, answer)
    assert (reply.status, reply.body) == (200, b"ab")


@pytest.mark.parametrize(
    ("answer", "reason"),
    [(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nab", "closed"), (b"", "closed"), (b"SSH-2.0\r\n", "in HTTP")],
)
async def test_a_broken_answer_confirms_nothing(nursery, answer, reason):
    """It is an error with a reason."""
    with pytest.raises(RemoteError, match=reason):
        await ask(nursery, answer)


async def test_a_refusal_costs_no_transfer(nursery):
    """The body is not even read."""
    reply = await ask(nursery, EMPTY.replace(b"200", b"412"), body=partial(pytest.fail, "the body was read"))
    assert reply.status == 412


async def test_an_answer_has_a_limit(nursery, monkeypatch):
    """A remote can't fill the daemon's memory."""
    monkeypatch.setattr("proxy.sites.transport.DOCUMENT_BYTES_MAX", 100)
    with pytest.raises(RemoteError, match="the remote sends an answer of more than 100 bytes"):
        await ask(nursery, b"HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n" + b"x" * 99)


async def test_certificates_are_verified(nursery):
    """A private CA must be given."""
    authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    assert (await ask(nursery, EMPTY, tls=tls, ca=authority.cert_pem.bytes().decode())).status == 200
    with pytest.raises(RemoteError, match="not trusted"):
        await ask(nursery, EMPTY, tls=tls)
