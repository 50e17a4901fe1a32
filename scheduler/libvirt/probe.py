"""Whether a machine is there, although its agent may not be."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Final

import trio

from scheduler.libvirt.wire import UNIX, split_address

PROBE_S: Final = 4.0
"""Time for three SYN packets."""


async def machine_answers(address: str) -> bool:
    """Whether a kernel accepts or refuses a connection to an agent's address. A Unix socket tells nothing."""
    if address.startswith(UNIX):
        return False
    host, port = split_address(address)
    with (
        trio.move_on_after(PROBE_S),
        suppress(OSError),
        trio.socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe,
    ):
        with suppress(ConnectionRefusedError):
            await probe.connect((host, port))
        return True
    return False
