"""What a driver remembers of its pool across restarts of the controller.

Notes are in the controller's database, which can go back in time. So no note may be the only guard of anybody's data.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol


class Notes(Protocol):
    """The notes of one pool. Raises TryAgain while the database does not answer."""

    async def read(self) -> Mapping[str, bytes]:
        """All notes, by key."""
        ...

    async def read_one(self, key: str) -> bytes | None: ...

    async def write(self, key: str, value: bytes | None) -> None:
        """Store a note, or remove it."""
        ...


@dataclass
class MemoryNotes:
    """Notes for a connection that need not remember anything."""

    values: dict[str, bytes] = field(default_factory=dict)

    async def read(self) -> Mapping[str, bytes]:
        return dict(self.values)

    async def read_one(self, key: str) -> bytes | None:
        return self.values.get(key)

    async def write(self, key: str, value: bytes | None) -> None:
        if value is None:
            self.values.pop(key, None)
        else:
            self.values[key] = value
