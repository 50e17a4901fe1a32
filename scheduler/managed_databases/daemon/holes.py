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
    """An open hole has a `last_s` of 0."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._known: tuple[Hole, ...] | None = None

    def closed(self) -> tuple[Hole, ...]:
        return tuple(each for each in self._all() if each.last_s)

    def open(self, first_s: float, reason: str) -> None:
        """Begin a hole, unless one is open."""
        if all(each.last_s for each in self._all()):
            self._store((*self._all()[1 - COUNT_MAX :], Hole(first_s, 0.0, reason)))

    def close(self, last_s: float) -> None:
        """End the open hole, if there is one. The clock may have stepped back since it began."""
        holes = self._all()
        if holes and not holes[-1].last_s:
            first_s = min(holes[-1].first_s, last_s)
            self._store((*holes[:-1], replace(holes[-1], first_s=first_s, last_s=last_s)))

    def _all(self) -> tuple[Hole, ...]:
        if self._known is None:
            stored = json.loads(self._file.read_bytes()) if self._file.exists() else []
            self._known = tuple(wire.decode(Hole, each) for each in stored)
        return self._known

    def _store(self, holes: tuple[Hole, ...]) -> None:
        self._known = holes
        with suppress(OSError):  # a full disk must not stop the repair
            replace_file(self._file, wire.encode(holes))
