"""An HTTP exchange on an open connection: every way in which an answer ends, and what is no answer."""

from __future__ import annotations

import http.client
import socket

import pytest

from scheduler.xen.api.exchange import exchange
from storage_node.http_client import Exchange, TooLong

OK = b"HTTP/1.1 200 OK\r\n"


async def answered(data: bytes) -> Exchange:
    """The exchange with a host that sends this and hangs up."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(data)
        theirs.shutdown(socket.SHUT_WR)
        answer = await exchange(ours, b"request", 1000)
        assert theirs.recv(100) == b"request"
        return answer


@pytest.mark.parametrize(
    ("data", "keeps_connection"),
    [
        (OK + b"content-length: 5\r\nconnection: keep-alive\r\n\r\nhello", True),
        (OK + b"Content-Length: 5\r\nConnection: close\r\n\r\nhello", False),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n", True),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 5\r\n\r\nhello", True),
        (b"HTTP/1.0 200 OK\r\n\r\nhello", False),
    ],
)
async def test_an_answer_is_read_to_its_end(data: bytes, keeps_connection: bool) -> None:
    """By its length, its last chunk or the end of the connection."""
    answer = await answered(data)
    assert (answer.status, b"".join(answer.pieces), answer.keeps_connection) == (200, b"hello", keeps_connection)


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"", http.client.RemoteDisconnected),
        (OK + b"Content-Length: 50\r\n\r\nhello", http.client.IncompleteRead),
        (b"SSH-2.0-OpenSSH_9.6\r\n", http.client.BadStatusLine),
        ((OK + b"Content-Length: 1\r\n\r\nx") * 2, http.client.BadStatusLine),
        (OK + b"\r\n" + b"x" * 2000, TooLong),
        (OK + b"X-Long: " + b"x" * 70_000, TooLong),
    ],
    ids=range(6),
)
async def test_a_broken_answer_is_an_error(data: bytes, error: type[Exception]) -> None:
    """Nothing that is cut off, doubled or endless is taken for the result of a call."""
    with pytest.raises(error):
        await answered(data)
