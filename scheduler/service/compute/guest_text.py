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

from ringstead_common.control_characters import remove_unprintable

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


def plain_text(data: bytes) -> str:
    """Return a guest's output as text with only printable characters, tabs and line feeds."""
    text = remove_unprintable(_SEQUENCE.sub("", data.decode(errors="replace")), keep="\t\r\n")
    return "\n".join(line.strip("\r").replace("\r", "\n") for line in text.split("\n"))


class TerminalFilter:
    """A filter for one stream, whose pieces may end anywhere."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._held = ""

    def feed(self, data: bytes) -> str:
        """Take the next piece of the stream, and return what may be written to a terminal now."""
        text = self._held + self._decoder.decode(data)
        unfinished = _UNFINISHED.search(text)
        end = unfinished.start() if unfinished else len(text)
        self._held = text[end:]
        safe = []
        for index, part in enumerate(re.split(f"({_SEQUENCE.pattern})", text[:end])):
            is_sequence = index % 2 == 1
            if not is_sequence:
                safe.append(remove_unprintable(part, keep="\a\b\t\n\r\x0e\x0f"))
            elif _HARMLESS.fullmatch(part):
                safe.append(part)
        return "".join(safe)
