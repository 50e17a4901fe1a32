"""The copies in one storage directory. Methods block, and any thread may call them.

Invariant: a copy whose directory was away, or whose path leads to other files, is loaded anew before it votes or serves.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Final

from scheduler.libvirt.ring_disks.copy import Copy, StoreContext
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.record import Status
from scheduler.libvirt.ring_disks.room import Room

_LOCK_S_MAX: Final = 1.0
"""How long a check waits for a busy copy. That one notices other files at its next sync."""


class LocalStore:
    """It answers nothing until `check` has read it."""

    def __init__(
        self, sr: str, folder: Folder, boot: str, random: Random, geometry: Geometry, changed: Callable[[], None]
    ) -> None:
        """Does no I/O. `changed` is called, in any thread, when `problem`, the room or a copy's status has changed."""
        self.sr = sr
        self._folder = folder
        self._changed = changed
        self.room = Room(folder, geometry, changed)
        self._context = StoreContext(sr, boot, random, geometry, self.room, changed)
        self.problem = "it has not been read yet"
        self.was_checked = self._is_retired = False
        self._lock = threading.Lock()
        self._copies: dict[str, Copy] = {}
        self._unreadable: dict[str, Status] = {}
        self._were_away: set[str] = set()
        """The copies that were dropped while it ran. Their drive may have lost what was not synced."""

    @property
    def statuses(self) -> list[Status]:
        """The statuses of all copies, each once. Does not block."""
        unreadable, copies = self._unreadable.copy(), self._copies.copy()
        others = (status for group, status in unreadable.items() if group not in copies)
        return [*(copy.status for copy in copies.values()), *others]

    def check(self) -> None:
        """Set `problem`, and read the copies that have not been read or were replaced. Raises nothing."""
        try:
            self._folder.check()
            with self._lock:
                self._read_copies(set(self._folder.groups()))
        except OSError as error:
            self._set_problem(str(error.strerror or error))
            with self._lock:
                self._forget_all()
        else:
            self._set_problem("")
            self.room.maintain()

    def _set_problem(self, problem: str) -> None:
        if problem != self.problem and not self._is_retired:
            self.problem = problem
            self.was_checked = True
            self._changed()

    def _read_copies(self, groups: set[str]) -> None:
        for group, copy in list(self._copies.items()):
            if group not in groups or not _has_same_files(copy):
                self._were_away.add(group)
                self._forget(copy)
        self._were_away &= groups
        self._unreadable = {group: each for group, each in self._unreadable.items() if group in groups}
        for group in sorted(groups - self._copies.keys()):
            self._try_to_open(group)

    def _try_to_open(self, group: str) -> None:
        try:
            self._open(group)
        except OSError as error:
            self._unreadable[group] = Status(self.sr, group, problem=f"it cannot be read: {error.strerror or error}")

    def _open(self, group: str) -> Copy:
        if self._is_retired:
            raise OSError(errno.ENOENT, self.problem)
        files = self._folder.open(group)
        try:
            copy = Copy(group, files, self._context)
            if group in self._were_away:
                copy.forget_cache()
        finally:
            files.close()
        self._copies[group] = copy
        self._were_away.discard(group)
        self._unreadable.pop(group, None)
        self._changed()
        return copy

    def _forget(self, copy: Copy) -> None:
        with copy.lock:
            copy.is_removed, copy.session = True, None
            copy.files.close()
        del self._copies[copy.group]
        self._changed()

    def _forget_all(self) -> None:
        self._were_away.update(self._copies)
        for copy in list(self._copies.values()):
            self._forget(copy)

    def retire(self) -> None:
        """Stop all work on its files for good, so that another object may read them."""
        with self._lock:
            self._is_retired, self.problem = True, "its host no longer uses that directory"
            self._forget_all()

    def status(self, group: str) -> Status:
        """The status of that copy, or of none. Does not block."""
        copy = self._copies.get(group)
        return copy.status if copy is not None else self._unreadable.get(group, Status(self.sr, group))

    def greeting(self, group: str) -> Status:
        """Like `status`, for a writer."""
        copy = self._copies.get(group)
        return self.status(group) if copy is None else copy.greeting()

    def copy(self, group: str) -> Copy:
        """That copy, or a new and empty one. Raises OSError."""
        if (copy := self._copies.get(group)) is not None and not copy.is_replaced:
            return copy
        self._folder.check()
        with self._lock:
            if (copy := self._copies.get(group)) is not None and copy.is_replaced:
                self._were_away.add(group)
                self._forget(copy)
            return self._copies.get(group) or self._open(group)

    def remove(self, seen: Status) -> bool:
        """Delete a copy, unless it has promised or stored anything since it was seen. Raises OSError."""
        with self._lock:
            if self._unreadable.get(seen.group) == seen:
                self._folder.remove(seen.group)
                del self._unreadable[seen.group]
                self._changed()
                return True
            if (copy := self._copies.get(seen.group)) is None or not _has_same_files(copy):
                return False
            with copy.lock:
                if _state(copy.status) != _state(seen):
                    return False
                copy.is_removed, copy.session = True, None
            self._forget(copy)
            self._folder.remove(seen.group)
        return True

    def clean_regions(self, *, everything: bool = False) -> None:
        """Store the stamps of idle regions, or of all, and sync the checksums. Raises nothing."""
        for copy in list(self._copies.values()):
            if (copy.is_dirty or everything) and not self.problem and _has_same_files(copy):
                try:
                    _clean_regions(copy, everything=everything)
                except OSError as error:
                    with copy.lock:
                        if not copy.is_removed:
                            copy.fail(error)
                _close_if_unused(copy)


def _clean_regions(copy: Copy, *, everything: bool) -> None:
    with copy.lock:
        if copy.is_removed or not copy.is_dirty:
            return
        idle, names = copy.begin_cleaning(everything=everything)
    for name in names:
        with suppress(FileNotFoundError):  # its layer has just been removed
            copy.files.sync_concurrently(name)
    with copy.lock:
        if not copy.is_removed:
            copy.finish_cleaning(idle)


def _close_if_unused(copy: Copy) -> None:
    with copy.lock:
        if copy.session is None:
            copy.files.close()


def _has_same_files(copy: Copy) -> bool:
    """Check a copy against its path. False if it must be loaded anew."""
    if not copy.lock.acquire(timeout=_LOCK_S_MAX):
        return not copy.is_replaced
    try:
        if not (copy.is_removed or copy.is_replaced):
            copy.require_same_files()
    except OSError as error:
        copy.fail(error)
    finally:
        if copy.session is None:
            copy.files.close()
        copy.lock.release()
    return not copy.is_replaced


def _state(status: Status) -> tuple[int, int, int]:
    return status.promised, status.joined, -1 if status.record is None else status.record.version
