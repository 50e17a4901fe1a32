"""Unix sockets at which the agent listens."""

from __future__ import annotations

import socket
from pathlib import Path

import trio

from storage_node.wire.sockets import unix_name


async def listen_at(path: Path) -> trio.SocketListener:
    """Listen at a Unix socket, replacing an old one at that path."""
    await trio.Path(path).unlink(missing_ok=True)
    listening = trio.socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with unix_name(str(path)) as address:
            await listening.bind(address)
        listening.listen()
    except BaseException:
        listening.close()
        raise
    return trio.SocketListener(listening)
