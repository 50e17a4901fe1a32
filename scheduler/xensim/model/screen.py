"""What a guest shows on its console, and what its keys do: a terminal with a login prompt. Pure.

A simulated guest runs no program, so there is nothing to show but what was typed: a prompt, an echo, another prompt after
Return. That is enough to see that a console works both ways. Characters are drawn from a font of three by five points, on a
grid, so that a picture is made of a few repeated pieces.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

COLUMNS: Final = 40
ROWS: Final = 16
CELL_WIDTH: Final = 8
CELL_HEIGHT: Final = 12
WIDTH: Final = COLUMNS * CELL_WIDTH
HEIGHT: Final = ROWS * CELL_HEIGHT
_DOT: Final = 2
"""Pixels of a point of the font, each way."""
TYPED_MAX: Final = 4096

_CHARACTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.:-_/>$#@=,'()!?+*"
_POINTS: Final = (
    "2575565656344436555674647746443455355755722271115255655444475775565555255526564425563656553421672222"
    "5555755552557755525555222712477555726227612476121655711746163475771122757577571600002020200070000007"
    "1124442124363635757525743070700002422000122214222422202612020272005250"
)
_FONT: Final = {character: _POINTS[5 * index : 5 * index + 5] for index, character in enumerate(_CHARACTERS)}
"""By character, its five rows of three points, each row an octal digit."""
_UNKNOWN: Final = "77777"

RETURN: Final = frozenset({0xFF0D, 0xFF8D})
BACKSPACE: Final = 0xFF08
UNICODE: Final = 0x01000000
"""Added to a character that is not Latin-1. Key symbols are those of X11, as RFB has them."""


class Screen:
    """The console of one VM, from its start to its end."""

    def __init__(self, name: str) -> None:
        self._prompt = f"{name} login: "
        self._lines = ["Simulated guest", "", self._prompt]
        self.typed = ""
        """All characters that came, Return as a line end."""
        self.version = 0
        """Grows with each change."""
        self.watchers: dict[object, Callable[[], None]] = {}
        """Called after each change, and when the guest has gone."""
        self.gone: set[object] = set()
        """Watchers that are cut off."""

    @property
    def lines(self) -> list[str]:
        """The text, as many lines as fit."""
        wrapped = [line[at : at + COLUMNS] for line in self._lines for at in range(0, max(len(line), 1), COLUMNS)]
        return wrapped[-ROWS:]

    def press(self, key: int) -> None:
        """Press a key. Those without a character, modifiers say, do nothing."""
        if key in RETURN:
            self.typed += "\n"
            self._lines = [*self._lines, self._prompt][-ROWS:]
        elif key == BACKSPACE:
            if len(self._lines[-1]) > len(self._prompt):
                self._lines[-1] = self._lines[-1][:-1]
        elif 0x20 <= key <= 0x7E or 0xA0 <= key <= 0xFF or UNICODE < key <= UNICODE + 0x10FFFF:
            character = chr(key % UNICODE)
            self.typed += character
            self._lines[-1] = (self._lines[-1] + character)[: COLUMNS * ROWS]
        else:
            return
        self.typed = self.typed[-TYPED_MAX:]
        self.version += 1
        self._tell()

    def hang_up(self) -> None:
        """Cut off who looks now: the guest has left its host."""
        self.gone |= set(self.watchers)
        self._tell()

    def _tell(self) -> None:
        for tell in list(self.watchers.values()):
            tell()


def draw(lines: list[str], paper: bytes, ink: bytes) -> list[bytes]:
    """The rows of pixels of a text, each pixel as given."""
    pieces = {
        digit: b"".join((ink if int(digit) >> (2 - point) & 1 else paper) * _DOT for point in range(3))
        + paper * (CELL_WIDTH - 3 * _DOT)
        for digit in "01234567"
    }
    blank, rows = pieces["0"] * COLUMNS, []
    for index in range(ROWS):
        line = lines[index] if index < len(lines) else ""
        glyphs = ["00000" if character == " " else _FONT.get(character.upper(), _UNKNOWN) for character in line]
        for point in range(5):
            drawn = b"".join(pieces[glyph[point]] for glyph in glyphs) + pieces["0"] * (COLUMNS - len(glyphs))
            rows += [drawn] * _DOT
        rows += [blank] * (CELL_HEIGHT - 5 * _DOT)
    return rows
