"""Finds a proxy that takes a relayed connection: one of this machine, or else another node's."""

from __future__ import annotations

import random
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeAlias

import structlog
import trio

from scheduler.libvirt.wire import BROKEN, Frames
from storage_node.wire.sockets import unix_name
from storage_node.wire.store_relay import ACCEPTED, SOCKET_SUFFIX, greeting

Target: TypeAlias = Path | tuple[str, int]

ACCEPT_S_MAX: Final = 5.0
"""The timeout for each proxy."""
AVOID_S: Final = 60.0
"""For this long, a proxy that has failed is tried last."""
SILENCE_S_MAX: Final = 120
"""A connection to a node that acknowledges nothing for this long is closed."""

log = structlog.get_logger("scheduler.network")


class Proxies:
    """One for the host. `folder` has the sockets of its machine's proxies."""

    def __init__(self) -> None:
        self.folder = ""
        self._failed_s: dict[Target, float] = {}
        self._last_node: Target | None = None
        """Tried before other nodes, so that one clock orders a guest's writes."""
        self._is_cut_off = False

    async def connect(self, nodes: Sequence[tuple[str, int]], address: str) -> trio.SocketStream | None:
        """Connect to a proxy for a guest that has connected to `address`. None if no proxy accepts."""
        now_s = trio.current_time()
        self._failed_s = {target: at_s for target, at_s in self._failed_s.items() if at_s > now_s - AVOID_S}
        own = await trio.Path(self.folder).glob(f"*{SOCKET_SUFFIX}") if self.folder else ()
        targets: list[Target] = [*map(Path, own), *nodes]
        random.shuffle(targets)
        targets.sort(key=lambda each: (each in self._failed_s, not isinstance(each, Path), each != self._last_node))
        for target in targets:
            with suppress(*BROKEN), trio.fail_after(ACCEPT_S_MAX):
                stream = await _greet(target, address)
                self._failed_s.pop(target, None)
                if not isinstance(target, Path):
                    self._last_node = target
                self._is_cut_off = False
                return stream
            self._failed_s[target] = trio.current_time()
        if not self._is_cut_off:
            log.warning("no proxy takes the connections of databases", tried=len(targets))
        self._is_cut_off = True
        return None


async def _greet(target: Target, address: str) -> trio.SocketStream:
    """Connect to a proxy, and have it accept a relayed connection. Raises one of BROKEN."""
    if isinstance(target, Path):
        with unix_name(str(target)) as path:
            stream = await trio.open_unix_socket(path)
    else:
        stream = await trio.open_tcp_stream(*target)
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, SILENCE_S_MAX // 2)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_S_MAX * 1000)
    try:
        await stream.send_all(greeting(address))
        if await Frames(stream).read(len(ACCEPTED)) != ACCEPTED:
            raise trio.BrokenResourceError("it takes no relayed connections")
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    return stream
