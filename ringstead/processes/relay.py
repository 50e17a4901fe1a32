"""Connections that carry one request from any node to the active controller.

Problem: a sender must know whether its request may have run, and must tell a slow answer from a frozen controller.

Idea: only an active controller listens, and it greets first. The sender sends nothing before the greeting, so until then it
can safely try another node. While the controller works it sends heartbeats, so silence means failure. Messages are msgpack
behind their length; an empty map is a greeting or a heartbeat.

Invariant: a request that has begun runs to its end even if its sender goes away, as it does for a local client.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeAlias

import msgpack
import structlog
import trio

from ringstead.processes.life import one_failure
from ringstead.processes.sockets import listen

HEARTBEAT_S: Final = 1.0
SILENCE_S_MAX: Final = 10.0
DRAIN_S_MAX: Final = 6.0
"""How long a controller that stops waits for requests. Open consoles would keep it for ever."""
CLOSE_S_MAX: Final = 600.0
"""The timeout for the sender to pass the buffered end of an answer on to a slow client."""
_STREAM_ERRORS: Final = (trio.BrokenResourceError, trio.ClosedResourceError)

log = structlog.get_logger("ringstead.relay")

Message: TypeAlias = dict[str, Any]


class LinkBroken(Exception):
    """The other end has closed the connection, or is silent."""


def relay_path(socket_dir: Path) -> Path:
    """Return the socket at which this machine's controller listens while it is active."""
    return socket_dir / "controller-relay.sock"


class Link:
    """One end of a connection. A cancelled `send` or `receive` leaves it usable."""

    def __init__(self, stream: trio.abc.Stream, silence_s: float) -> None:
        self._stream = stream
        self._silence_s = silence_s
        self._buffer = bytearray()
        self._outbox, self._unsent = trio.open_memory_channel[bytes](0)

    async def send(self, message: Mapping[str, Any]) -> None:
        """Waits while the other end does not read. Only `receive` reports a broken connection."""
        with suppress(*_STREAM_ERRORS):
            await self._outbox.send(_frame(message))

    async def receive(self) -> Message:
        """The next message that is not a heartbeat. Raises LinkBroken."""
        while True:
            while len(self._buffer) < (end := 4 + int.from_bytes(self._buffer[:4])):
                piece: bytes | bytearray = b""
                with trio.move_on_after(self._silence_s), suppress(*_STREAM_ERRORS):
                    piece = await self._stream.receive_some()
                if not piece:
                    raise LinkBroken
                self._buffer += piece
            message: Message = msgpack.unpackb(self._buffer[4:end])
            del self._buffer[:end]
            if message:
                return message

    async def write(self) -> None:
        """Put sent messages on the wire, until cancelled or broken."""
        with self._unsent, suppress(*_STREAM_ERRORS):
            async for frame in self._unsent:
                await self._stream.send_all(frame)


def _frame(message: Mapping[str, Any]) -> bytes:
    data: bytes = msgpack.packb(message)
    return len(data).to_bytes(4) + data


@asynccontextmanager
async def open_link(stream: trio.abc.Stream, silence_s: float = SILENCE_S_MAX) -> AsyncIterator[Link]:
    """Messages on a stream, which is closed afterwards."""
    link = Link(stream, silence_s)
    try:
        with one_failure():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(link.write)
                yield link
                nursery.cancel_scope.cancel()
    finally:
        await trio.aclose_forcefully(stream)


class RelayServer:
    """The controller's end. The `kind` of a connection's first message chooses its handler."""

    def __init__(self, handlers: Mapping[str, Callable[[Message, Link], Awaitable[None]]]) -> None:
        self._handlers = handlers
        self._accepting = trio.CancelScope()
        self._ended = trio.Event()

    async def run(self, socket_dir: Path, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled or drained."""
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(listen(f"unix:{relay_path(socket_dir)}")))
        task_status.started()
        async with trio.open_nursery() as nursery:
            with self._accepting:
                await trio.serve_listeners(self.serve, [listener], handler_nursery=nursery)
        self._ended.set()

    async def drain(self) -> None:
        """Take no more requests, and let those that have begun finish."""
        self._accepting.cancel()
        with trio.move_on_after(DRAIN_S_MAX):
            await self._ended.wait()

    async def serve(self, stream: trio.abc.Stream) -> None:
        try:
            async with open_link(stream, math.inf) as link, trio.open_nursery() as nursery:
                with trio.fail_after(SILENCE_S_MAX):
                    await link.send({})
                    request = await link.receive()
                nursery.start_soon(_send_heartbeats, link)
                await self._handlers[request["kind"]](request, link)
                nursery.cancel_scope.relative_deadline = CLOSE_S_MAX
                while True:  # the sender closes first: closing with unread data could discard the answer
                    await link.receive()
        except (LinkBroken, trio.TooSlowError):
            pass
        except Exception:
            log.exception("a relayed request failed")


async def _send_heartbeats(link: Link) -> None:
    while True:
        await trio.sleep(HEARTBEAT_S)
        await link.send({})


async def tunnel(link: Link, stream: trio.abc.Stream) -> None:
    """Carry a stream's bytes as messages, in both directions, until either side ends."""

    async def send() -> None:
        with suppress(*_STREAM_ERRORS):
            async for data in stream:
                await link.send({"data": data})
        await link.send({"data": b""})
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        with suppress(LinkBroken, *_STREAM_ERRORS):
            while data := (await link.receive())["data"]:
                await stream.send_all(data)
        nursery.cancel_scope.cancel()


async def splice(one: trio.abc.Stream, other: trio.abc.Stream) -> None:
    """Copy bytes in both directions until either side ends."""

    async def copy(source: trio.abc.Stream, target: trio.abc.Stream) -> None:
        with suppress(*_STREAM_ERRORS):
            async for data in source:
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy, one, other)
        nursery.start_soon(copy, other, one)
