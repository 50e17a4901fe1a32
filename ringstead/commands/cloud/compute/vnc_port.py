"""A local port for VNC viewers, in front of the console's WebSocket.

Problem: a pool's console asks for no password, and every user of this machine can connect to a local port.

Idea: the port does the RFB handshake itself and asks for a random password. Only then does it fetch a token and do
the handshake with the console. All that follows is the same in every version of the protocol, and is passed on.

Source: RFC 6143, sections 7.1, 7.2 and appendix A.
"""

from __future__ import annotations

import hmac
import secrets
import struct
from collections.abc import Callable
from typing import Final

import trio
from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
from cryptography.hazmat.primitives.ciphers import Cipher, modes
from trio_websocket import ConnectionClosed, ConnectionRejected, HandshakeError, WebSocketConnection, open_websocket_url

from ringstead.errors import RingsteadError
from ringstead.services.controller.websocket_relay import relay

PASSWORD_S_MAX: Final = 300.0
"""A viewer asks its user for the password after it has connected."""
CONSOLE_S_MAX: Final = 30.0
_NO_PASSWORD: Final = 1
_PASSWORD: Final = 2
_VERSION_3: Final = b"RFB 003.003\n"
_VERSION_7: Final = b"RFB 003.007\n"
_VERSION_8: Final = b"RFB 003.008\n"


class VncPort:
    """A local TCP port that lets VNC viewers with `password` through to a server's console.

    `new_url` blocks, and returns the console's URL with a fresh token. `tell` prints a line for the user.
    """

    def __init__(self, new_url: Callable[[], str], tell: Callable[[str], None]) -> None:
        self._new_url = new_url
        self._tell = tell
        self.password = secrets.token_urlsafe(6)
        """Eight characters: the protocol takes no more."""

    async def run(self, port: int, ready: Callable[[int], None]) -> None:
        """Serve until cancelled. Raises RingsteadError."""
        try:
            listeners = await trio.open_tcp_listeners(port, host="127.0.0.1")
        except OSError as error:
            raise RingsteadError(
                f"cannot listen at port {port}: {error.strerror}; --port 0 takes a free one"
            ) from error
        ready(listeners[0].socket.getsockname()[1])
        await trio.serve_listeners(self._serve, listeners)

    async def _serve(self, viewer: trio.SocketStream) -> None:
        """Authenticate one viewer, and relay between it and the console. Failures are told, not raised."""
        try:
            with trio.fail_after(PASSWORD_S_MAX):
                await self._authenticate(viewer)
            url = await trio.to_thread.run_sync(self._new_url, abandon_on_cancel=True)
            async with open_websocket_url(url, disconnect_timeout=5) as console:
                with trio.fail_after(CONSOLE_S_MAX):
                    await _greet(console)
                await viewer.send_all(bytes(4))
                self._tell("viewer connected")
                await relay(console, viewer)
            self._tell("viewer disconnected")
        except ConnectionRejected as error:
            self._tell(f"no console: {(error.body or b'').decode(errors='replace')}")
        except RingsteadError as error:
            self._tell(f"no console: {error}")
        except (HandshakeError, ConnectionClosed, EOFError, trio.BrokenResourceError, trio.TooSlowError):
            self._tell("a connection was interrupted")

    async def _authenticate(self, viewer: trio.SocketStream) -> None:
        """Do the server's side of the RFB handshake with a password. Raises RingsteadError if that is wrong."""
        await viewer.send_all(_VERSION_8)
        version = await _receive(viewer, len(_VERSION_8))
        if not version.startswith(b"RFB "):
            raise RingsteadError("the client is not a VNC viewer")
        if version >= _VERSION_7:
            await viewer.send_all(bytes([1, _PASSWORD]))
            await _receive(viewer, 1)
        else:
            await viewer.send_all(struct.pack(">I", _PASSWORD))
        challenge = secrets.token_bytes(16)
        await viewer.send_all(challenge)
        key = bytes(int(f"{byte:08b}"[::-1], 2) for byte in self.password.encode())  # VNC mirrors each byte
        expected = Cipher(TripleDES(key * 3), modes.ECB()).encryptor().update(challenge)
        if not hmac.compare_digest(await _receive(viewer, 16), expected):
            reason = b"wrong password"
            refusal = struct.pack(">II", 1, len(reason)) + reason
            await viewer.send_all(refusal if version >= _VERSION_8 else refusal[:4])
            raise RingsteadError("the viewer gave a wrong password")


async def _greet(console: WebSocketConnection) -> None:
    """Do the client's side of the RFB handshake with the console, in version 3.3, which every server speaks.

    The console sends nothing more until the viewer has spoken.
    """

    async def receive(length: int) -> bytes:
        data = b""
        while len(data) < length and not isinstance(message := await console.get_message(), str):
            data += message
        return data

    await receive(len(_VERSION_3))
    await console.send_message(_VERSION_3)
    if await receive(4) != struct.pack(">I", _NO_PASSWORD):
        raise RingsteadError("the server's console does not speak RFB without a password")


async def _receive(stream: trio.SocketStream, length: int) -> bytes:
    """Read exactly `length` bytes. Raises EOFError."""
    data = b""
    while len(data) < length:
        if not (piece := await stream.receive_some(length - len(data))):
            raise EOFError
        data += piece
    return data
