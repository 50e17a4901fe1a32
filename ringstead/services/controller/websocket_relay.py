"""Bytes between a WebSocket and a stream, as binary messages: what noVNC expects of websockify."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio
from trio_websocket import ConnectionClosed, WebSocketConnection


async def relay(websocket: WebSocketConnection, stream: trio.abc.Stream) -> None:
    """Run until either side ends, or a text message comes. A slow reader slows the other side down."""

    async def to_stream() -> None:
        while not isinstance(message := await websocket.get_message(), str):
            await stream.send_all(message)

    async def to_websocket() -> None:
        async for data in stream:
            await websocket.send_message(bytes(data))

    async def run(copy: Callable[[], Awaitable[None]]) -> None:
        with suppress(ConnectionClosed, trio.BrokenResourceError):
            await copy()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, to_stream)
        nursery.start_soon(run, to_websocket)
