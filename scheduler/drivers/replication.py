"""Disks that the pool itself keeps on several hosts: where their copies are, and how they stand. Plain values."""

from __future__ import annotations

import uuid
from dataclasses import dataclass
from enum import Enum
from typing import Final

RING: Final = "ring"
"""The name and the type of the storage whose disks have copies."""
RING_SR: Final = str(uuid.uuid5(uuid.NAMESPACE_URL, "ringstead:disks-on-the-ring"))
"""Its uuid."""
COPIES: Final = 3


class CopyState(Enum):
    """Of one copy of a disk."""

    CURRENT = "current"
    """It has every flushed write, and its host answers."""
    BEHIND = "behind"
    """Its host answers, and it is being repaired or waits for that."""
    AWAY = "away"
    """Its host or its directory does not answer."""
    FAILED = "failed"
    """Its file system is full, or returns errors."""


@dataclass(frozen=True, slots=True)
class CopyFacts:
    """One copy. `sr` is the uuid of the host's storage directory that it lies in."""

    sr: str
    state: CopyState
    progress: float | None = None
    """How much of its repair is done, 0..1. None while no repair runs."""
    problem: str = ""
    used_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Replication:
    """The copies of one disk. A disk and its snapshots usually share them."""

    group: str
    """The same for all disks and snapshots that share these copies."""
    copies: tuple[CopyFacts, ...]
    incoming: CopyFacts | None = None
    """A further copy that is being filled. It then takes the place of the one in `outgoing`."""
    outgoing: str = ""
    damage: str = ""
    """What the last scrub found and could not repair."""
    scrubbed_s: float = 0.0
    """When the last scrub ended, in seconds since 1970."""

    @property
    def current(self) -> tuple[CopyFacts, ...]:
        """The copies that have every flushed write and answer."""
        return tuple(copy for copy in self.copies if copy.state is CopyState.CURRENT)
