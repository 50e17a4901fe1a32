"""What a guest writes to its serial port, made safe to show. Pure.

Problem: a terminal obeys what it is sent. A guest could set the clipboard or the window's title, or have the terminal type
text into the user's shell.

Idea: a log becomes plain text. A live console keeps the sequences on a list (cursor, erasing, colours), which editors need.

Invariant: every ESC that is passed on begins a whole sequence of that list.
"""

from __future__ import annotations

import codecs
import re
from typing import Final

_SEQUENCE: Final = re.compile(
    r"\x1b(?:\[[ -?]{0,64}[@-~]|[\]PX^_][^\x07\x1b\n]{0,512}(?:\x07|\x1b\\)|[ -/]{0,4}[0-Z\\-~])"
)
"""ECMA-48: a control sequence, a control string, or a short escape sequence."""
_UNFINISHED: Final = re.compile(r"\x1b(?:\[[ -?]{0,64}|[\]PX^_][^\x07\x1b\n]{0,512}\x1b?|[ -/]{0,4})\Z")
_HARMLESS: Final = re.compile(
    r"\x1b(?:\[[0-9;:]*[@A-HJ-MPSTXZ`dfmr]|\[[su]|\[6n|\[4[hl]|\[\?(?:1|7|25|47|1047|1049|2004)[hl]|[78=>DEM]|[()][0B])"
)
"""`[6n` asks for the cursor's position, by which shells learn the window's size. The answer holds only digits."""
RESET: Final = "\x1b[m\x1b(B\x0f\x1b>\x1b[4l\x1b[?1l\x1b[?7h\x1b[?25h\x1b[?1047l\x1b[?2004l\x1b7\x1b[r\x1b8"
"""Takes back the modes that harmless sequences can set, and leaves the cursor where it is."""


def _printable(text: str, controls: str) -> str:
    return text if text.isprintable() else "".join(each for each in text if each.isprintable() or each in controls)


def plain_text(data: bytes) -> str:
    """Printable characters, tabs and line feeds."""
    text = _printable(_SEQUENCE.sub("", data.decode(errors="replace")), "\t\r\n")
    return "\n".join(line.strip("\r").replace("\r", "\n") for line in text.split("\n"))


class TerminalFilter:
    """A filter for one stream, whose pieces may end anywhere."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._held = ""

    def feed(self, data: bytes) -> str:
        """What may be written to a terminal now."""
        text = self._held + self._decoder.decode(data)
        end = unfinished.start() if (unfinished := _UNFINISHED.search(text)) else len(text)
        self._held = text[end:]
        text = text[:end]
        parts = re.split(f"({_SEQUENCE.pattern})", text)
        return "".join(
            (part if _HARMLESS.fullmatch(part) else "") if index % 2 else _printable(part, "\a\b\t\n\r\x0e\x0f")
            for index, part in enumerate(parts)
        )
