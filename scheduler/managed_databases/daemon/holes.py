"""The moments that can't be restored although they lie within the range, kept in a file on the volume.

A hole opens after the last moment that was sound, and closes with the base backup that repairs the repository.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from scheduler.managed_databases.daemon import wire
from scheduler.managed_databases.daemon.machine import replace_file
from scheduler.managed_databases.guest_protocol import Hole

COUNT_MAX: Final = 20


class Holes:
    """The latest spans of time that can't be restored. An open hole has a `last_s` of 0."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._known: tuple[Hole, ...] | None = None

    def closed(self) -> tuple[Hole, ...]:
        """Return the holes that have ended, oldest first."""
        return tuple(each for each in self._all() if each.last_s)

    def open(self, first_s: float, reason: str) -> None:
        """Begin a hole, unless one is open."""
        holes = self._all()
        if all(each.last_s for each in holes):
            kept = holes[-(COUNT_MAX - 1) :]
            self._store((*kept, Hole(first_s, 0.0, reason)))

    def close(self, last_s: float) -> None:
        """End the open hole, if there is one. The clock may have stepped back since it began."""
        holes = self._all()
        if holes and not holes[-1].last_s:
            *earlier, newest = holes
            ended = replace(newest, first_s=min(newest.first_s, last_s), last_s=last_s)
            self._store((*earlier, ended))

    def _all(self) -> tuple[Hole, ...]:
        """Return all holes, oldest first. The first call reads the file."""
        if self._known is None:
            stored = json.loads(self._file.read_bytes()) if self._file.exists() else []
            self._known = tuple(wire.decode(Hole, each) for each in stored)
        return self._known

    def _store(self, holes: tuple[Hole, ...]) -> None:
        """Replace the holes in memory, and in the file if that can be written."""
        self._known = holes
        with suppress(OSError):  # a full disk must not stop the repair
            replace_file(self._file, wire.encode(holes))
