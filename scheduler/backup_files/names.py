r"""A guest's file names as text that is safe to show, and back.

Problem: a name is any bytes but `/` and NUL. It may hold a terminal's commands or a line break, and need not be UTF-8.

Idea: outside the file reader, a name is always *escaped*: each byte of what is not printable is written as `\xNN`, and a
backslash is doubled. Nothing is lost, so a user can copy a name from a listing into a command.
"""

from __future__ import annotations

import re
from typing import Final

from ringstead_common.control_characters import replace_unprintable

_ESCAPE: Final = re.compile(rb"\\(\\|x[0-9a-fA-F]{2})")


def escape(name: bytes) -> str:
    """Return a name, or a path, as printable text."""
    return printable(name.decode(errors="surrogateescape").replace("\\", "\\\\"))


def printable(text: str) -> str:
    """Escape only the unprintable characters of text that a user has typed. Its backslashes are escapes already."""

    def as_bytes(character: str) -> str:
        is_raw_byte = "\udc80" <= character <= "\udcff"
        encoded = character.encode(errors="surrogateescape" if is_raw_byte else "surrogatepass")
        return "".join(f"\\x{byte:02x}" for byte in encoded)

    return replace_unprintable(text, as_bytes)


def unescape(text: str) -> bytes:
    """Return the bytes of an escaped name. A backslash that begins no escape stands for itself."""

    def byte_of(found: re.Match[bytes]) -> bytes:
        return b"\\" if found[1] == b"\\" else bytes([int(found[1][1:], 16)])

    return _ESCAPE.sub(byte_of, printable(text).encode())


def last_name(path: str) -> bytes:
    """Return the name that the download of a user's path gets."""
    name = unescape(path).rstrip(b"/").rpartition(b"/")[2]
    return name if is_name(name) else b"files"


def is_name(name: bytes) -> bool:
    """Tell whether it names something inside a folder, and nothing else."""
    return name not in (b"", b".", b"..") and b"/" not in name and b"\0" not in name
