"""Sockets on which the agent itself listens inside a namespace."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from scheduler.libvirt.network.namespaces import Namespace

PAUSE_S: Final = 0.1
"""After a listening socket has failed, as it does while the process has no free file descriptor."""


def bound_socket(namespace: Namespace, kind: socket.SocketKind, address: tuple[str, int]) -> trio.socket.SocketType:
    """A TCP socket also listens. At `::` it takes IPv4 too. Raises OSError."""
    with namespace.entered():
        made = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, kind)
    try:
        if made.family == socket.AF_INET6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        if kind == socket.SOCK_STREAM:
            made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(address)
        if kind == socket.SOCK_STREAM:
            made.listen()
    except OSError:
        made.close()
        raise
    return trio.socket.from_stdlib_socket(made)


async def accept_all(
    listener: trio.socket.SocketType, serve: Callable[[trio.SocketStream, str], Awaitable[None]]
) -> None:
    """Give each connection and its source address to `serve`, and then close it. A broken one ends only its own task."""

    async def one(connection: trio.socket.SocketType, source: str) -> None:
        with connection:
            try:
                await serve(trio.SocketStream(connection), source)
            except (OSError, trio.BrokenResourceError):
                return

    with listener:
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    connection, peer = await listener.accept()
                except OSError:
                    await trio.sleep(PAUSE_S)
                else:
                    nursery.start_soon(one, connection, peer[0].removeprefix("::ffff:") if "." in peer[0] else peer[0])
