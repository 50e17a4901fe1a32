"""Finding, removing and escaping characters that would break a line, a header, a terminal or an XML document.

There are two notions. *Unprintable* is all that `str.isprintable` refuses: control characters, every space but U+0020,
invisible formatting such as a change of direction, surrogates and unassigned code points. Use it for text that others wrote
and people will read. To detect it, call `str.isprintable`. *Control* is one of the narrower sets below, for where a protocol
or a stored format says which characters it refuses.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NewType

CharacterSet = NewType("CharacterSet", str)
"""A character class of a regular expression. It is compiled on its first use, which keeps the import cheap."""

C0: Final = CharacterSet(r"[\x00-\x1f]")
"""All below the space."""
ASCII_CONTROLS: Final = CharacterSet(r"[\x00-\x1f\x7f]")
"""C0 and DEL."""
UNICODE_CONTROLS: Final = CharacterSet(r"[\x00-\x1f\x7f-\x9f]")
"""C0, DEL and C1: Unicode's category Cc. Terminals act on these."""
NOT_IN_HEADER: Final = CharacterSet(r"[\x00-\x08\x0a-\x1f\x7f]")
"""What the value of an HTTP header cannot have: the ASCII controls, except the tab."""
NOT_IN_XML: Final = CharacterSet(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
"""What XML 1.0 cannot carry, not even as a character reference."""


def has_control(text: str, controls: CharacterSet, *, allowed: str = "") -> bool:
    """Return whether the text has one of `controls`, other than those in `allowed`."""
    return any(found[0] not in allowed for found in re.finditer(controls, text))


def replace_control(text: str, controls: CharacterSet, replacement: str | Callable[[str], str]) -> str:
    """Replace each of `controls` in the text by `replacement`, or by what that function returns for the character."""
    if isinstance(replacement, str):
        return re.sub(controls, lambda _: replacement, text)
    return re.sub(controls, lambda found: replacement(found[0]), text)


def replace_unprintable(text: str, replacement: str | Callable[[str], str], *, keep: str = "") -> str:
    """Replace each unprintable character by `replacement`, or by what that function returns for it. Those in `keep` stay."""
    if text.isprintable():
        return text
    pieces = []
    for character in text:
        if character.isprintable() or character in keep:
            pieces.append(character)
        elif isinstance(replacement, str):
            pieces.append(replacement)
        else:
            pieces.append(replacement(character))
    return "".join(pieces)


def remove_unprintable(text: str, *, keep: str = "") -> str:
    """Return the text without its unprintable characters, except those in `keep`."""
    return replace_unprintable(text, "", keep=keep)


def escape_unprintable(text: str) -> str:
    r"""Write each unprintable character as Python does: `\n`, `\x1b`, `\u202e`. Backslashes stay as they are."""
    return replace_unprintable(text, lambda character: ascii(character)[1:-1])
