"""What a file reader and its host say to each other over a virtio port.

The reader sends `BOOTED`, and gets the program: its size as a line, and a tar archive. The program sends `STARTED`. Then
each question is a line of JSON. Each reply is a `HEAD` with two lengths, that much JSON, and that much of files' content.
"""

import struct
from collections.abc import Mapping
from typing import Final

BOOTED: Final = b"booted\n"
STARTED: Final = b"started\n"
HEAD: Final = struct.Struct(">II")
JSON_BYTES_MAX: Final = 4 << 20
TEXT_CHARS_MAX: Final = JSON_BYTES_MAX // 24
"""The sum of all text in a reply, which the host has to escape. JSON takes up to 12 bytes for a character."""
DATA_BYTES_MAX: Final = 2 << 20
ENTRIES_MAX: Final = 500
"""In one reply. It also limits the file systems of a backup."""
PATH_BYTES_MAX: Final = 4096
DEPTH_MAX: Final = 128
"""How many folders a download has inside each other. Its writer keeps each of them open."""
TOP: Final = "."
"""In a download, the name of the file or folder that was asked for."""
SERIAL_PREFIX: Final = "disk"
"""A disk's serial number is this, and its place in the backup, counted from 1."""


def text_chars(fields: Mapping[str, object]) -> int:
    """Return how much of TEXT_CHARS_MAX one JSON object takes, without the objects inside it."""
    values = map(fields.get, ("path", "name", "kind", "label", "target", "problem", "warning"))
    return sum(len(value) for value in values if isinstance(value, str))
