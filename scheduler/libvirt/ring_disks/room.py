"""How much room a store has left for guests' data, and the ballast that lets it delete when none is left.

Problem: a store often shares its file system with the controller's database, the logs and the object store. And equal copies
fill at the same moment, so a full disk cannot lean on another host.

Idea: guests' new blocks are refused while only the reserve is free. Merges, maps and elections may still use the reserve. If
other programs have taken that too, a file of ballast is deleted, which pays for one step of a merge.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from scheduler.drivers.replication import reserve_bytes
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.geometry import Geometry

NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_BALLAST_PAGES: Final = 4
_MEASURE_PAGES: Final = 8
"""The file system is asked again after so much was written, since other programs write there too."""
_MARGIN_PAGES: Final = 32
"""How much must be free beyond the reserve before a full store takes data again; less on a small file system."""
_CHECKS_AFTER_FAILURE: Final = 3
"""After a write has failed although space seems free, as under a quota, writes are tried again after so many checks."""


class NoRoom(OSError):
    """A write was refused before it changed anything."""

    def __init__(self) -> None:
        super().__init__(errno.ENOSPC, "only the reserve is free")


class Room:
    """The free space of one store.

    Methods block. Any thread may call them; a race only makes the estimate a little wrong.
    """

    def __init__(self, folder: Folder, geometry: Geometry, changed: Callable[[], None]) -> None:
        """Begin with a store that is not full. `changed` is called whenever `is_full` changes."""
        self._folder = folder
        self._page_bytes = geometry.page_bytes
        self._changed = changed
        self.is_full = False
        self.process_count = 1
        """How many processes may write to the store. Each books only its share of the room."""
        self._credit_bytes = 0
        """What may be written before the next measurement."""
        self._wanted_bytes = 0
        """The size of the last write that was refused."""
        self._free_at_failure = 0
        self._checks_left = 0

    def measure(self) -> int:
        """Set `is_full`, and return the bytes that are free beyond the reserve. Raises OSError."""
        free_bytes, total_bytes = self._folder.space()
        reserve = reserve_bytes(total_bytes)
        room_bytes = free_bytes - reserve
        margin_bytes = min(_MARGIN_PAGES * self._page_bytes, reserve // 8)
        needed_bytes = max(margin_bytes, self._wanted_bytes) if self.is_full else 1
        self._credit_bytes = min(room_bytes // self.process_count, _MEASURE_PAGES * self._page_bytes)
        if free_bytes >= self._free_at_failure + self._page_bytes:
            self._checks_left = 0
        self._set_full(room_bytes < needed_bytes or self._checks_left > 0)
        return room_bytes

    def _set_full(self, is_full: bool) -> None:
        """Set `is_full`, and tell the store if that has changed."""
        if is_full != self.is_full:
            self.is_full = is_full
            self._changed()

    def take(self, size_bytes: int) -> bool:
        """Book room for a write. Return False if it does not fit beside the reserve. Raises OSError."""
        if size_bytes > self._credit_bytes and size_bytes > self.measure():
            return False
        self._credit_bytes -= size_bytes
        return True

    def refuse(self, size_bytes: int) -> None:
        """Count as full until a write of that size fits."""
        self._wanted_bytes = size_bytes
        self._set_full(True)

    def note_failure(self) -> None:
        """Count as full after the file system has refused a write, until more is free or some time has passed."""
        with suppress(OSError):
            self._free_at_failure = self._folder.space()[0]
        self._checks_left = _CHECKS_AFTER_FAILURE
        self._set_full(True)

    def maintain(self) -> None:
        """Measure, and make the ballast if there is ample room for it. Raises nothing."""
        size_bytes = _BALLAST_PAGES * self._page_bytes
        self._checks_left = max(0, self._checks_left - 1)
        with suppress(OSError):
            if self.measure() > 4 * size_bytes and not self.is_full:
                self._folder.keep_ballast(size_bytes)

    def drop_ballast(self) -> bool:
        """Free the ballast, for work that must go on. False if there is none. Raises nothing."""
        try:
            return self._folder.drop_ballast()
        except OSError:
            return False
