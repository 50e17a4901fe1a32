"""Suspects: damaged data that reads have found, noted in a file for the auditor of that device.

Problem: bytes that do not have their checksum are met by whoever reads: the device's own process, or a proxy on the same
machine that reads the disk directly. The client gets another replica's; but somebody must mend this one, soon, and that is
neither the proxy's business nor the device's alone.

Idea: one line appended to the file `suspects` in the device's directory, by the process that met it: an append of a few
bytes in one write, no message, no daemon that has to be up. The auditor takes the file (renames it, reads it, removes it
when what it names has been looked at) and finds out for itself whether it is true: a line is a hint, never a verdict.

What the disk itself refused to read (EIO) is written down in the same way, in `disk-errors`, for the device's own process,
whoever met it: that process takes its device out of service for writing (`take_disk_error`).

Beside that there is a file of the same form for another question, `last-writes`: the objects that a client wrote before its
connection was lost, or that were at the log's end when the device was opened after a crash. Whoever wrote them may have
died before the container's row was written; the auditor looks within seconds instead of with the next scrub.

A third, `released-bodies`, names bodies whose record was replaced or deleted here, so that they are freed within seconds.

Invariants: noting never fails a read; the file never outgrows FILE_BYTES_MAX; a line that is not whole is passed over.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from storage_node.fragments import is_fragment
from storage_node.wire.operations import HASH_BYTES

if TYPE_CHECKING:
    from storage_node.device.files.disk import Disk

FILE_NAME: Final = "suspects"
WRITES_NAME: Final = "last-writes"
RELEASED_NAME: Final = "released-bodies"
WRITES_MAX: Final = 1024
"""Writes of a client that are remembered: more than it has under way at once."""
ERRORS_NAME: Final = "disk-errors"
ERRORS_BYTES_MAX: Final = 64 * 1024
FILE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Some ten thousand names: with more, the whole device is suspect, and the scrub finds the rest."""
NOTED_MAX: Final = 1024
"""Names that one process remembers to have noted, so that a hot rotten object is not noted a thousand times."""


class Suspect(NamedTuple):
    """An object that could not be read right."""

    hash: bytes
    key: bytes


class Suspects:
    """Writes suspects down, for one device and one process."""

    __slots__ = ("_disk", "_errors_path", "_noted", "_path")

    def __init__(self, disk: Disk, root: str) -> None:
        self._disk = disk
        self._path = f"{root}/{FILE_NAME}"
        self._errors_path = f"{root}/{ERRORS_NAME}"
        self._noted: set[bytes] = set()

    def note(self, hash_: bytes, key: bytes) -> None:
        """Note an object. From any thread; never raises."""
        if hash_ in self._noted:
            return
        if len(self._noted) >= NOTED_MAX:
            self._noted.clear()
        self._noted.add(hash_)
        with suppress(OSError):
            self._disk.append(self._path, f"{hash_.hex()} {key.hex()}\n".encode(), FILE_BYTES_MAX)

    def note_disk_error(self, reason: str) -> None:
        """Note that the disk failed a read. From any thread; never raises."""
        with suppress(OSError):
            self._disk.append(self._errors_path, f"{reason}\n".encode(), ERRORS_BYTES_MAX)


def take_disk_error(root: str) -> str:
    """The first error of the disk that was noted since the last time; "" if none was. Raises OSError."""
    path = f"{root}/{ERRORS_NAME}"
    try:
        with open(path, "rb") as file:
            lines = file.read(ERRORS_BYTES_MAX).decode("utf-8", "replace").splitlines()
    except FileNotFoundError:
        return ""
    os.unlink(path)
    return lines[0] if lines else "an error that could not be recorded"


def note_last_writes(disk: Disk, root: str, writes: Iterable[tuple[bytes, bytes]]) -> None:
    """Note (hash, key) of objects whose rows may be missing. Never raises."""
    _note_all(disk, f"{root}/{WRITES_NAME}", [write for write in writes if not is_fragment(write[1])])


def note_released(disk: Disk, root: str, bodies: Iterable[tuple[bytes, bytes]]) -> None:
    """Note bodies that a record no longer names: the hash of the first fragment, and the record's key. Never raises."""
    _note_all(disk, f"{root}/{RELEASED_NAME}", bodies)


def _note_all(disk: Disk, path: str, names: Iterable[tuple[bytes, bytes]]) -> None:
    lines = "".join([f"{hash_.hex()} {key.hex()}\n" for hash_, key in dict.fromkeys(names)])
    if lines:
        with suppress(OSError):
            disk.append(path, lines.encode(), FILE_BYTES_MAX)


def has_last_writes(root: str) -> bool:
    """Whether any wait to be looked at."""
    return os.path.exists(f"{root}/{WRITES_NAME}") or os.path.exists(f"{root}/{WRITES_NAME}.taken")


def take_suspects(root: str, name: str = FILE_NAME) -> list[Suspect]:
    """What was noted since the last time, and what was taken then and not `forget_suspects`. Raises OSError."""
    taken = f"{root}/{name}.taken"
    with suppress(FileNotFoundError):
        os.rename(f"{root}/{name}", taken if not os.path.exists(taken) else f"{taken}.2")
    found: dict[bytes, Suspect] = {}
    for path in (taken, f"{taken}.2"):
        with suppress(FileNotFoundError), open(path, "rb") as file:
            for line in file.read(2 * FILE_BYTES_MAX).splitlines():
                suspect = _parse(line)
                if suspect is not None:
                    found[suspect.hash] = suspect
    return list(found.values())


def has_overflowed(root: str, name: str) -> bool:
    """Whether a file that was taken had reached its limit, so that later notes were dropped."""
    for path in (f"{root}/{name}.taken", f"{root}/{name}.taken.2"):
        with suppress(OSError):
            if os.stat(path).st_size > FILE_BYTES_MAX:
                return True
    return False


def forget_suspects(root: str, name: str = FILE_NAME) -> None:
    """All that was taken has been looked at. Raises OSError."""
    for path in (f"{root}/{name}.taken", f"{root}/{name}.taken.2"):
        with suppress(FileNotFoundError):
            os.unlink(path)


def _parse(line: bytes) -> Suspect | None:
    try:
        hash_, key = (bytes.fromhex(part.decode("ascii")) for part in line.split(b" "))
    except ValueError:
        return None
    return Suspect(hash_, key) if len(hash_) == HASH_BYTES and key else None
