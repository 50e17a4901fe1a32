"""The parts of a multipart/form-data body, read as they arrive. Both dialects take uploads from web forms.

Problem: a part may be a file too large for memory, and its end is a boundary that may lie across any two pieces of the body.

Idea: give a part's bytes as they come, and hold back only as many as could be the beginning of the boundary.

Source: RFC 7578 and RFC 2046, section 5.1.

Invariants:
- No more is held than one piece of the body and the limit that the caller gives.
- A part ends only at a boundary: a body that stops before it raises `Truncated`.
"""

from __future__ import annotations

from typing import Final, Protocol

_LINE_END: Final = b"\r\n"


class Pieces(Protocol):
    """A body that is read piece by piece."""

    async def read(self) -> bytes:
        """The next piece; b"" at the end."""


class Truncated(Exception):
    """The body ends before its closing boundary. The client's fault."""


class TooLong(Exception):
    """What has to be held in memory is longer than it may be. The client's fault."""


class Parts:
    """A form being read: `content` for what precedes the first part, then `head` and `content` or `read` for each."""

    def __init__(self, body: Pieces, boundary: bytes) -> None:
        self._body = body
        self._delimiter = b"\r\n--" + boundary
        # With a line end before it, the first boundary looks like the others.
        self._buffer = bytearray(_LINE_END)
        self._part_ended = False

    async def head(self, bytes_max: int) -> bytes | None:
        """The header lines of the next part; None after the last part. Raises Truncated, TooLong."""
        if await self._begins_with(b"--"):
            return None
        head = await self._until(2 * _LINE_END, bytes_max)
        if await self._begins_with(self._delimiter[2:]):  # no content: the empty line's end belongs to the boundary
            self._buffer[:0] = _LINE_END
        self._part_ended = False
        return head

    async def content(self, bytes_max: int) -> bytes:
        """All of a short part. Raises Truncated, TooLong."""
        content = await self._until(self._delimiter, bytes_max)
        self._part_ended = True
        return content

    async def read(self) -> bytes:
        """The next piece of this part; b"" at its end. Raises Truncated."""
        hold_bytes = len(self._delimiter) - 1
        while not self._part_ended:
            at = self._buffer.find(self._delimiter)
            if at >= 0:
                self._part_ended = True
                return self._take(at, len(self._delimiter))
            if len(self._buffer) > hold_bytes:
                return self._take(len(self._buffer) - hold_bytes, 0)
            await self._more()
        return b""

    async def _until(self, mark: bytes, bytes_max: int) -> bytes:
        """What comes before `mark`, which is consumed as well."""
        searched = 0
        while (at := self._buffer.find(mark, searched, bytes_max + len(mark))) < 0:
            if len(self._buffer) >= bytes_max + len(mark):
                raise TooLong
            searched = max(0, len(self._buffer) - len(mark) + 1)
            await self._more()
        return self._take(at, len(mark))

    def _take(self, size_bytes: int, dropped_bytes: int) -> bytes:
        with memoryview(self._buffer) as view:
            taken = bytes(view[:size_bytes])
        del self._buffer[: size_bytes + dropped_bytes]
        return taken

    async def _begins_with(self, mark: bytes) -> bool:
        while len(self._buffer) < len(mark) and mark.startswith(self._buffer):
            await self._more()
        return self._buffer.startswith(mark)

    async def _more(self) -> None:
        piece = await self._body.read()
        if not piece:
            raise Truncated
        self._buffer += piece
