r"""A guest's file names as text that is safe to show, and back.

Problem: a name is any bytes but `/` and NUL. It may hold a terminal's commands or a line break, and need not be UTF-8.

Idea: outside the file reader, a name is always *escaped*: each byte of what is not printable is written as `\xNN`, and a
backslash is doubled. Nothing is lost, so a user can copy a name from a listing into a command.

Rejected: a call for each character, as in `replace_unprintable`. A guest chooses the names, and they are converted on the
event loops of the agent and the controller.
"""

from __future__ import annotations

import re
from typing import Final

_BACKSLASH: Final = re.compile(rb"\\(?!x[0-9a-fA-F]{2})\\?")
"""One that stands for itself, doubled or not."""


def escape(name: bytes) -> str:
    """Return a name, or a path, as printable text."""
    return printable(name.decode(errors="surrogateescape").replace("\\", "\\\\"))


def printable(text: str) -> str:
    """Escape only the unprintable characters of text that a user has typed. Its backslashes are escapes already."""
    if text.isprintable():
        return text
    return text.translate({ord(each): _as_bytes(each) for each in set(text) if not each.isprintable()})


def _as_bytes(character: str) -> str:
    is_raw_byte = "\udc80" <= character <= "\udcff"
    encoded = character.encode(errors="surrogateescape" if is_raw_byte else "surrogatepass")
    return "\\x" + encoded.hex(" ").replace(" ", "\\x")


def unescape(text: str) -> bytes:
    """Return the bytes of an escaped name. A backslash that begins no escape stands for itself."""
    literal = _BACKSLASH.sub(rb"\\\\", printable(text).encode())
    return literal.decode("unicode_escape").encode("latin-1")  # that codec takes other bytes as Latin-1


def last_name(path: str) -> bytes:
    """Return the name that the download of a user's path gets."""
    name = unescape(path).rstrip(b"/").rpartition(b"/")[2]
    return name if is_name(name) else b"files"


def is_name(name: bytes) -> bool:
    """Tell whether it names something inside a folder, and nothing else."""
    return name not in (b"", b".", b"..") and b"/" not in name and b"\0" not in name
