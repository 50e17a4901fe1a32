"""The UDP socket for lease messages. Sending never waits, and a failure counts as a lost message."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any, Final

import trio

from scheduler.drivers.network_plan import version_of

BUFFER_BYTES: Final = 4 << 20
"""Messages to a dead host wait in the send buffer until ARP gives up, and must leave room for the others."""
BURST_COUNT: Final = 512
_SO_SNDBUFFORCE: Final = 32
_SO_RCVBUFFORCE: Final = 33


class Datagrams:
    """The UDP socket for lease messages. It does nothing until it is bound."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._address: tuple[str, int] | None = None

    def bind(self, address: tuple[str, int] | None) -> None:
        """Move to that address, or close. Raises OSError."""
        if address == self._address:
            return
        if self._socket is not None:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()
        self._socket = self._address = None
        if address is not None:
            made = socket.socket(socket.AF_INET6 if version_of(address[0]) == 6 else socket.AF_INET, socket.SOCK_DGRAM)
            try:
                made.bind(address)
            except OSError:
                made.close()
                raise
            made.setblocking(False)
            with suppress(PermissionError):  # root of a container
                made.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, BUFFER_BYTES)
                made.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, BUFFER_BYTES)
            self._socket = made
            self._address = address

    def send(self, datagram: bytes, address: Any) -> None:
        """A datagram that can't be sent is dropped."""
        if self._socket is not None:
            with suppress(OSError):
                self._socket.sendto(datagram, address)

    async def receive(self, timeout_s: float) -> list[tuple[bytes, Any]]:
        """The datagrams that have come, each with its source. Empty after the timeout."""
        found: list[tuple[bytes, Any]] = []
        with trio.move_on_after(max(timeout_s, 0)), suppress(OSError, trio.ClosedResourceError):
            if (bound := self._socket) is None:
                await trio.sleep_forever()
            else:
                await trio.lowlevel.wait_readable(bound)
                while len(found) < BURST_COUNT:
                    found.append(bound.recvfrom(1 << 16))
        return found
