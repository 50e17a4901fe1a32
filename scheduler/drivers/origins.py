"""Where a disk gets the content that it does not have yet. Plain values; see docs/decisions/lazy-disks-read-through.md."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Origin:
    """Content that never changes, and that hosts can read block by block.

    A disk service only stores it and passes it on. So a new `kind` needs no change of a disk's record.
    """

    kind: str
    address: str
    """What the reader of that kind needs to find the content."""
    size_bytes: int
    title: str
    """What people call it, such as `backup nightly`."""


@dataclass(frozen=True, slots=True)
class FetchFacts:
    """How far a disk is with fetching its origin. The disk needs the origin for as long as it reports this."""

    origin: Origin
    fetched_bytes: int = 0
    """How much was read from the origin. A block that was read twice counts twice."""
    left_bytes: int | None = None
    """How much of the origin's data the disk lacks. None until a host has listed the origin's blocks."""
    is_paused: bool = False
    """Whether only the blocks that are read are fetched."""
    problem: str = ""
    """Why the last attempt to read the origin has failed."""

    @property
    def progress(self) -> float:
        """How much is done, 0..1."""
        if self.left_bytes is None:
            return 0.0
        return self.fetched_bytes / (self.fetched_bytes + self.left_bytes) if self.left_bytes else 1.0
