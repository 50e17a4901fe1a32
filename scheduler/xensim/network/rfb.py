"""The console as VNC clients speak it: RFB 3.3, 3.7 and 3.8 (RFC 6143), without I/O.

Bytes in, bytes out: `receive` takes what the client sent and returns what it is answered; `update` returns the next picture
when the client waits for one and the screen has changed. No password is asked for, since the pool has asked for a session
already. Pictures are sent raw, in whatever format of pixels the client asked for; every client can read that.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from scheduler.xensim.model.screen import HEIGHT, WIDTH, Screen, draw

PAPER, INK = (16, 24, 32), (208, 224, 216)
NAME: Final = b"Simulated console"
TEXT_MAX_BYTES: Final = 1 << 20
"""The size of a clipboard that a client sends."""


class BadClient(ValueError):
    """What came is no RFB, or nothing that this server said it could do."""


@dataclass(frozen=True, slots=True)
class Pixels:
    bits: int = 32
    depth: int = 24
    big_endian: int = 0
    true_colour: int = 1
    red_max: int = 255
    green_max: int = 255
    blue_max: int = 255
    red_shift: int = 16
    green_shift: int = 8
    blue_shift: int = 0

    LAYOUT = struct.Struct(">BBBBHHHBBB3x")

    def packed(self) -> bytes:
        maxima = (self.red_max, self.green_max, self.blue_max)
        shifts = (self.red_shift, self.green_shift, self.blue_shift)
        return self.LAYOUT.pack(self.bits, self.depth, self.big_endian, self.true_colour, *maxima, *shifts)

    def pixel(self, colour: tuple[int, int, int], index: int) -> bytes:
        """A colour; where the client has a table of colours, its place in that."""
        value = index
        if self.true_colour:
            red, green, blue = colour
            value = red * self.red_max // 255 << self.red_shift
            value |= green * self.green_max // 255 << self.green_shift
            value |= blue * self.blue_max // 255 << self.blue_shift
        size = self.bits // 8
        return (value & (1 << self.bits) - 1).to_bytes(size, "big" if self.big_endian else "little")


class RfbServer:
    """One client at one screen."""

    def __init__(self, screen: Screen) -> None:
        self._screen = screen
        self._pixels = Pixels()
        self._buffer = bytearray()
        self._version = 8
        self._wanted: tuple[int, int, int, int] | None = None
        self._shown = -1
        self._expects: Callable[[], bytes | None] = self._take_version

    @staticmethod
    def greeting() -> bytes:
        """What is said before the client says anything."""
        return b"RFB 003.008\n"

    def receive(self, data: bytes) -> bytes:
        """Take in what the client sent; what it is answered. Raises BadClient."""
        self._buffer += data
        answers = []
        while (answer := self._expects()) is not None:
            answers.append(answer)
        return b"".join(answers)

    def update(self) -> bytes:
        """The picture that the client waits for; nothing if it does not, or has it already."""
        if self._wanted is None or self._shown == self._screen.version:
            return b""
        x, y, width, height = self._wanted
        self._wanted = None
        self._shown = self._screen.version
        paper, ink = self._pixels.pixel(PAPER, 0), self._pixels.pixel(INK, 1)
        rows = draw(self._screen.lines, paper, ink)[y : y + height]
        head = struct.pack(">BxH4Hi", 0, 1, x, y, width, height, 0)
        return head + b"".join(row[x * len(ink) : (x + width) * len(ink)] for row in rows)

    def _take(self, size: int) -> bytes | None:
        """The next bytes, once there are so many."""
        if len(self._buffer) < size:
            return None
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    def _take_version(self) -> bytes | None:
        if (said := self._take(12)) is None:
            return None
        if said[:8] != b"RFB 003." or not said[8:11].isdigit():
            raise BadClient(f"no version of RFB but {said!r}")
        minor = int(said[8:11])
        self._version = 8 if minor >= 8 else 7 if minor == 7 else 3
        if self._version == 3:
            self._expects = self._take_init
            return struct.pack(">I", 1)
        self._expects = self._take_security
        return b"\x01\x01"

    def _take_security(self) -> bytes | None:
        if (kind := self._take(1)) is None:
            return None
        if kind != b"\x01":
            raise BadClient(f"security type {kind[0]} was not offered")
        self._expects = self._take_init
        return struct.pack(">I", 0) if self._version == 8 else b""

    def _take_init(self) -> bytes | None:
        if self._take(1) is None:
            return None
        self._expects = self._take_message
        return struct.pack(">HH", WIDTH, HEIGHT) + self._pixels.packed() + struct.pack(">I", len(NAME)) + NAME

    def _take_message(self) -> bytes | None:
        if not self._buffer:
            return None
        kind, size = self._buffer[0], {0: 20, 2: 4, 3: 10, 4: 8, 5: 6, 6: 8}.get(self._buffer[0])
        if size is None:
            raise BadClient(f"message {kind} is none of RFB 3.8")
        if len(self._buffer) < size:
            return None
        if kind == 2:
            size += 4 * int.from_bytes(self._buffer[2:4])
        elif kind == 6:
            size += int.from_bytes(self._buffer[4:8])
        if size > TEXT_MAX_BYTES:
            raise BadClient(f"a message of {size} bytes")
        message = self._take(size)
        return None if message is None else self._carry_out(kind, message)

    def _carry_out(self, kind: int, message: bytes) -> bytes:
        if kind == 0:
            self._pixels = Pixels(*Pixels.LAYOUT.unpack(message[4:]))
            if self._pixels.bits not in (8, 16, 32):
                raise BadClient(f"pixels of {self._pixels.bits} bits")
            self._shown = -1
            return b"" if self._pixels.true_colour else self._colours()
        if kind == 3:
            incremental, x, y, width, height = struct.unpack(">B4H", message[1:])
            x, y = min(x, WIDTH - 1), min(y, HEIGHT - 1)
            self._wanted = (x, y, min(width, WIDTH - x), min(height, HEIGHT - y))
            if not incremental:
                self._shown = -1
        elif kind == 4:
            down, key = struct.unpack(">B2xI", message[1:])
            if down:
                self._screen.press(key)
        return b""

    def _colours(self) -> bytes:
        """The two entries that are used of the client's table of colours."""
        table = b"".join(struct.pack(">3H", *(part * 257 for part in colour)) for colour in (PAPER, INK))
        return struct.pack(">BxHH", 1, 0, 2) + table
