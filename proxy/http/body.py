"""Request bodies: what `Request.body` is.

Problem: a body must be read at the speed of the socket, must end exactly where its framing says, and may be left unread
by the handler at any point.

Idea: three small classes behind `BodyReader`. A body with a Content-Length is read from the socket straight into the
pieces that the handler gets; a chunked one goes through the decoder only where there is framing.

Between calls of `read`, a thread may take what has come with `try_read`. Timeouts and 100 Continue are left to `read`.

Invariants:
- A body never takes a byte beyond its end: what was read ahead goes back to the connection's buffer.
- After an error, or when it was left unread, `can_be_drained` tells whether the connection may be used again.
"""

from __future__ import annotations

from typing import Final

from proxy.http.chunked_coding import ChunkedDecoder
from proxy.http.client_socket import ClientGone, ClientSocket, TooSlow
from proxy.http.message import BodyError, BodyTimeout, ClientDisconnected
from proxy.http.responses import CONTINUE
from proxy.http.timeouts import Wait

PIECE_BYTES_MAX: Final = 1024 * 1024
FRAMED_READ_BYTES: Final = 64 * 1024


class NoBody:
    """The body of a request that has none."""

    __slots__ = ()

    @property
    def length(self) -> int | None:
        return 0

    async def read(self) -> bytes:
        return b""

    @property
    def finished(self) -> bool:
        return True

    def can_be_drained(self, bytes_max: int) -> bool:
        return True

    async def drain(self, bytes_max: int) -> bool:
        return True


NO_BODY: Final = NoBody()


class _Body:
    """What both kinds of body share: the wire, 100 Continue, and how they fail."""

    __slots__ = ("_broken", "_must_continue", "_wire")

    def __init__(self, wire: ClientSocket, expects_continue: bool) -> None:
        self._wire = wire
        self._must_continue = expects_continue
        self._broken = False

    @property
    def awaits_invitation(self) -> bool:
        """The client waits for 100 Continue."""
        return self._must_continue and not self._wire.buffer

    async def invite(self) -> None:
        """Send 100 Continue and park until the body begins.

        This costs less than waiting in `read`, but is allowed only where `stages.enter` is. Raises as `read`.
        """
        self._must_continue = False
        try:
            await self._wire.send(CONTINUE)
            await self._wire.park_for_body()
        except (TooSlow, ClientGone) as error:
            raise self._break(error) from error

    async def _receive(self, size_max: int) -> bytes:
        """Return between one and `size_max` bytes, first from what was read ahead."""
        wire = self._wire
        if wire.buffer:
            data = wire.buffer[:size_max]
            wire.buffer = wire.buffer[size_max:]
            self._must_continue = False
            return data
        try:
            if self._must_continue:
                self._must_continue = False
                await wire.send(CONTINUE)
            data = await wire.receive(size_max, Wait.BODY)
        except (TooSlow, ClientGone) as error:
            raise self._break(error) from error
        if not data:
            self._broken = True
            raise ClientDisconnected("the connection ended before the body did")
        return data

    def _try_receive(self, size_max: int) -> bytes | None:
        """`_receive` without waiting. None: nothing has come. b"": call `_receive`."""
        wire = self._wire
        if self._must_continue or self._broken or wire.expired:
            return b""
        if wire.buffer:
            data = wire.buffer[:size_max]
            wire.buffer = wire.buffer[size_max:]
            return data
        try:
            return wire.take(size_max)
        except BlockingIOError:
            return None
        except ClientGone as error:
            raise self._break(error) from error

    def _break(self, error: TooSlow | ClientGone) -> BodyError:
        self._broken = True
        if isinstance(error, TooSlow):
            return BodyTimeout("the body did not arrive in time")
        return ClientDisconnected("the connection broke before the body's end")

    def fileno(self) -> int:
        """What to wait for when `try_read` gives None."""
        return self._wire.socket.fileno()


class LengthBody(_Body):
    """A body whose Content-Length is given and not 0."""

    __slots__ = ("_left", "length")

    def __init__(self, wire: ClientSocket, length: int, expects_continue: bool) -> None:
        super().__init__(wire, expects_continue)
        self.length: int | None = length
        self._left = length

    async def read(self) -> bytes:
        """See `BodyReader`."""
        left = self._left
        if not left:
            return b""
        wire = self._wire
        if len(wire.buffer) == left:  # a small body has come with its head
            data = wire.buffer
            wire.buffer = b""
            self._left = 0
            return data
        data = await self._receive(left if left < PIECE_BYTES_MAX else PIECE_BYTES_MAX)
        self._left = left - len(data)
        return data

    def try_read(self) -> bytes | None:
        """The next piece, in any thread. None: nothing has come. b"": only `read` can go on."""
        data = self._try_receive(min(self._left, PIECE_BYTES_MAX)) if self._left else b""
        self._left -= len(data or b"")
        return data

    @property
    def finished(self) -> bool:
        """Whether the whole body was read."""
        return not self._left

    def can_be_drained(self, bytes_max: int) -> bool:
        """What is left is little enough, and the client does not wait to be told to send it."""
        return not self._left or (self._left <= bytes_max and not self._must_continue and not self._broken)

    async def drain(self, bytes_max: int) -> bool:
        """Read and drop the rest. True: the connection stands where the next request begins."""
        try:
            while self._left and not self._broken:
                await self.read()
        except BodyError:
            return False
        return not self._left


class ChunkedBody(_Body):
    """A body in chunked transfer coding."""

    __slots__ = ("_decoder",)

    def __init__(self, wire: ClientSocket, bytes_max: int, expects_continue: bool) -> None:
        super().__init__(wire, expects_continue)
        self._decoder = ChunkedDecoder(bytes_max)

    @property
    def length(self) -> int | None:
        return None

    async def read(self) -> bytes:
        """See `BodyReader`."""
        decoder = self._decoder
        while not decoder.done:
            if data := self._decode(await self._receive(self._wanted_bytes)):
                return data
        return b""

    def try_read(self) -> bytes | None:
        """See `LengthBody`."""
        while not self._decoder.done:
            if not (received := self._try_receive(self._wanted_bytes)):
                return received
            if data := self._decode(received):
                return data
        return b""

    @property
    def _wanted_bytes(self) -> int:
        return min(self._decoder.payload_left, PIECE_BYTES_MAX) or FRAMED_READ_BYTES

    def _decode(self, received: bytes) -> bytes:
        """The payload in at most `_wanted_bytes`."""
        decoder = self._decoder
        if decoder.payload_left:
            decoder.skip(len(received))
            return received
        try:
            data = decoder.feed(received)
        except BodyError:
            self._broken = True
            raise
        # Framing is worked on in Python: a body of tiny chunks must not keep everybody else waiting.
        self._wire.budget -= 4 * len(received)
        if decoder.done:
            self._wire.buffer = decoder.rest + self._wire.buffer
        return data

    @property
    def finished(self) -> bool:
        """Whether the whole body was read."""
        return self._decoder.done

    def can_be_drained(self, bytes_max: int) -> bool:
        """Perhaps: its end is not known, so it is tried."""
        return self._decoder.done or not (self._must_continue or self._broken)

    async def drain(self, bytes_max: int) -> bool:
        """Read and drop the rest, if it is not too much. True: the connection stands where the next request begins."""
        try:
            while not self._decoder.done and not self._broken and bytes_max > 0:
                bytes_max -= len(await self.read()) + 64
        except BodyError:
            return False
        return self._decoder.done
