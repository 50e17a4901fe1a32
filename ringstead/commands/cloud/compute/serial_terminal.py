"""The user's terminal, joined to the WebSocket of a serial console.

Keys go to the guest as they are, Ctrl-C too. What the guest writes is filtered (`scheduler.service.compute.guest_text`).
"""

from __future__ import annotations

import os
import sys
import termios
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio
from trio_websocket import ConnectionClosed, ConnectionRejected, HandshakeError, WebSocketConnection, open_websocket_url

from ringstead.errors import RingsteadError
from scheduler.service.compute.guest_text import RESET, TerminalFilter

ESCAPE: Final = b"\x1d"
"""Ctrl-], as in telnet and virsh."""


async def attach(url: str, connected: Callable[[], None]) -> bool:
    """Join this terminal to the serial console at `url`, and call `connected` once it is. Raises RingsteadError.

    Returns True if the user has ended it with the escape key, and False if the console has closed.
    """
    try:
        async with open_websocket_url(url, disconnect_timeout=5) as console:
            connected()
            with _raw_terminal():
                return await _converse(console)
    except ConnectionRejected as error:
        raise RingsteadError((error.body or b"the console was refused").decode(errors="replace")) from None
    except HandshakeError:
        raise RingsteadError("the controller's console endpoint does not answer; try again") from None


async def _converse(console: WebSocketConnection) -> bool:
    """Copy keys to the console and its output to the terminal. Return whether the escape key has ended that."""
    escaped = False

    async def send_keys() -> None:
        """Send standard input to the console. After the end of piped input, the guest's answer is still shown."""
        nonlocal escaped
        while data := await trio.to_thread.run_sync(os.read, sys.stdin.fileno(), 4096, abandon_on_cancel=True):
            keys, escape, _ = data.partition(ESCAPE)
            with suppress(ConnectionClosed):
                await console.send_message(keys)
            if escape:
                escaped = True
                nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send_keys)
        shown = TerminalFilter()
        with suppress(ConnectionClosed, BrokenPipeError):
            while not isinstance(message := await console.get_message(), str):
                _write(shown.feed(message))
        nursery.cancel_scope.cancel()
    return escaped


def _write(text: str) -> None:
    sys.stdout.buffer.write(text.encode())
    sys.stdout.buffer.flush()


@contextmanager
def _raw_terminal() -> Iterator[None]:
    """Put the terminal into raw mode, and restore it afterwards.

    Input that nobody has read at the end is discarded, so that the shell does not get what was meant for the guest.
    """
    before = termios.tcgetattr(sys.stdin) if sys.stdin.isatty() else None
    try:
        if before is not None:
            tty.setraw(sys.stdin, termios.TCSANOW)
        yield
    finally:
        with suppress(OSError, termios.error):  # the terminal may be gone
            if sys.stdout.isatty():
                _write(RESET)
            if before is not None:
                termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, before)
