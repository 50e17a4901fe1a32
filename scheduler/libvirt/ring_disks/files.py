"""What copies need of a file system. Every method blocks, and may raise OSError."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from scheduler.libvirt.ring_disks.spans import Buffer, Span


class Files(Protocol):
    """The sparse files of one copy. A power cut keeps any sectors of what was not synced."""

    def sizes(self) -> dict[str, int]:
        """Return the sizes of all files, by name. Raises ESTALE if a layer's file was replaced by another."""
        ...

    def read(self, name: str, offset: int, length: int) -> bytes:
        """Return a range of a file. Holes, a missing file and what lies beyond the end read as zeros."""
        ...

    def read_many(self, reads: Sequence[tuple[str, int, int]]) -> list[bytes]:
        """Return the first of these ranges, as many as can be read at once. `read` tells the rest. Raises nothing."""
        ...

    def prefetch(self, name: str, offset: int, length: int) -> None:
        """Begin to read in the background. Raises nothing."""
        ...

    def write(self, name: str, offset: int, data: Buffer) -> None:
        """Write data at an offset, without a sync. It creates the file, even for no data."""
        ...

    def write_many(self, writes: Sequence[tuple[str, int, Buffer]]) -> int:
        """Make the first of these small writes, in order, and return how many. Raises nothing.

        The next one may have been made in part. Repeat it with `write`, which tells the error if there is one.
        """
        ...

    def zero(self, name: str, offset: int, length: int) -> None:
        """Make a range read as zeros, and free its space."""
        ...

    def grow(self, name: str, size_bytes: int) -> None:
        """Create a file or extend it with a hole, unless it has that size already. This takes no space."""
        ...

    def extents(self, name: str, start: int, end: int, count_max: int) -> list[Span]:
        """Return the first `count_max` parts of a range that are not holes."""
        ...

    def sync(self, name: str) -> None:
        """Make a file and its name durable. Does nothing for a missing one.

        Raises ESTALE if the name no longer leads to the file that was written, as after the directory was replaced.
        """
        ...

    def sync_concurrently(self, name: str) -> None:
        """Make the content of an existing file durable. Any thread may call it, also while others write that file."""
        ...

    def drop_cache(self) -> None:
        """Drop the cached data after a failed sync, so that reads show what is really on the disk. Raises nothing."""
        ...

    def remove(self, name: str) -> None:
        """Remove a file durably."""
        ...

    def identity(self) -> str:
        """Tell which files the copy's path leads to now.

        The first word changes when they are restored in place, and also with `chown`. The rest changes when they are
        replaced by other files.
        """
        ...

    def used_bytes(self) -> int:
        """Return the space that the files physically take."""
        ...

    def close(self) -> None:
        """Give up descriptors. Later calls open them again, and raise ESTALE if the path leads to another folder."""
        ...


class Folder(Protocol):
    """The copies in one storage directory, by the ids of their replica sets."""

    def check(self) -> None:
        """Raise unless the directory is there: an unmounted one must never look empty."""
        ...

    def groups(self) -> list[str]:
        """Return the ids of the replica sets that have a copy here."""
        ...

    def open(self, group: str) -> Files:
        """Return the files of a set's copy. It creates the copy's folder, durably, if that is missing."""
        ...

    def remove(self, group: str) -> None:
        """Delete a set's copy. After a crash the copy is whole, or gone."""
        ...

    def space(self) -> tuple[int, int]:
        """Return the free and the total bytes of the file system."""
        ...

    def keep_ballast(self, size_bytes: int) -> None:
        """Occupy that much space with a file that holds nothing, unless it does so already."""
        ...

    def drop_ballast(self) -> bool:
        """Delete the file of `keep_ballast`, to free its space. Return False if there was none."""
        ...
