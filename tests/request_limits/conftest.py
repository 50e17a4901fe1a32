"""The fixtures of the tests of requests at their limits."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator

import pytest

from scheduler.parsing.parser_pool import open_parser_pool
from tests.request_limits.stopwatch import Stopwatch, running_stopwatch


@pytest.fixture(autouse=True)
def no_other_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Generated values may look like addresses. Only what this process listens on can be reached."""
    listening, listen, connect, resolve = set(), socket.socket.listen, socket.socket.connect, socket.getaddrinfo

    def noted_listen(self: socket.socket, *backlog: int) -> None:
        listen(self, *backlog)
        listening.add(self.getsockname())

    def own_connect(self: socket.socket, address: object) -> None:
        if address not in listening:
            raise ConnectionRefusedError("this test reaches only its own servers")
        connect(self, address)

    def numeric_resolve(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 (its name in `socket`)
        return resolve(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket.socket, "listen", noted_listen)
    monkeypatch.setattr(socket.socket, "connect", own_connect)
    monkeypatch.setattr(socket, "getaddrinfo", numeric_resolve)


@pytest.fixture
async def parser_pool() -> AsyncIterator[None]:
    """Worker processes, as in the controller."""
    async with open_parser_pool():
        yield


@pytest.fixture
async def stopwatch(parser_pool: None, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Stopwatch]:
    """The test ends with its `check`."""
    with running_stopwatch(monkeypatch) as running:
        yield running
