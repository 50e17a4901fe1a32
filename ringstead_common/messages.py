"""Long values in error messages. Pure.

Problem: a message quotes the value that it refuses. A file pasted in place of a name then hides the cause.

Idea: a long value keeps its start and its end. The command line, the console and the APIs pass every error through
`short_message`, which also covers the messages of libraries. Code whose message is logged or stored calls `short` itself.
"""

from __future__ import annotations

import re
from typing import Final

VALUE_CHARS_MAX: Final = 64
WORD_CHARS_MAX: Final = 255
"""`short_message` can't tell a bad value from a path or URL that the reader must copy, so it keeps this much whole."""
MESSAGE_CHARS_MAX: Final = 2000
_LONG_WORD: Final = rf"(?<!\S)\S{{{WORD_CHARS_MAX + 1},}}"
_QUOTED: Final = r"""(?<![\w\\])(?:'(?:[^'\\]++|\\.)*+'|"(?:[^"\\]++|\\.)*+")(?!\w)"""


def short(value: str, chars_max: int = VALUE_CHARS_MAX) -> str:
    """The value, with "..." in place of its middle if it is too long. The dots are ASCII, which headers can carry."""
    if len(value) <= chars_max:
        return value
    tail = chars_max // 4
    return f"{value[: chars_max - tail - 3]}...{value[-tail:]}"


def short_message(message: str) -> str:
    """The message with its long words and quoted values shortened, and at most MESSAGE_CHARS_MAX characters."""
    if len(message) <= WORD_CHARS_MAX:
        return message
    message = re.sub(_LONG_WORD, _shorten_match, message)
    message = re.sub(_QUOTED, _shorten_match, short(message, 32 * MESSAGE_CHARS_MAX))  # bounds the number of matches
    return short(message, MESSAGE_CHARS_MAX)


def _shorten_match(found: re.Match[str]) -> str:
    return short(found[0]) if len(found[0]) > WORD_CHARS_MAX else found[0]
