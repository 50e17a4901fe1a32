"""The copies in one storage directory. Methods block, and any thread may call them.

Invariants:
- A copy whose directory was away, or whose path leads to other files, is loaded anew before it votes or serves.
- A copy that another process has is neither loaded nor removed, and never looks missing.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable, Container
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

from scheduler.libvirt.ring_disks.checked_files import file_number
from scheduler.libvirt.ring_disks.copy import Copy, StoreContext
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.record import Status
from scheduler.libvirt.ring_disks.room import Room

_LOCK_S_MAX: Final = 1.0
"""How long a check waits for a busy copy. That one notices other files at its next sync."""

_ELSEWHERE: Final = "another process has it"


class LocalStore:
    """The loaded copies of one of this host's storage directories. It answers nothing until `check` has read it."""

    def __init__(
        self,
        sr: str,
        folder: Folder,
        boot: str,
        random: Random,
        geometry: Geometry,
        changed: Callable[[], None],
        lent: Container[str] = (),
    ) -> None:
        """Begin without reading anything.

        `changed` is called, in any thread, when `problem`, the room or a copy's status has changed. `lent` has
        the sets whose copies another process may have, and changes as they move.
        """
        self.sr = sr
        self._folder = folder
        self._lent = lent
        self._changed = changed
        self.room = Room(folder, geometry, changed)
        self._context = StoreContext(sr, boot, random, geometry, self.room, changed)
        self.problem = "it has not been read yet"
        self.was_checked = False
        self._is_retired = False
        self._lock = threading.Lock()
        self._copies: dict[str, Copy] = {}
        self._unreadable: dict[str, Status] = {}
        self._elsewhere: dict[str, Status | None] = {}
        """What is known of the copies that another process has. None if it has no copy here."""
        self._were_away: set[str] = set()
        """The copies that were dropped while it ran. Their drive may have lost what was not synced."""

    @property
    def statuses(self) -> list[Status]:
        """The statuses of all copies, each once. Does not block."""
        before = self._unreadable | self._elsewhere
        copies = self._copies.copy()
        unloaded = before | self._elsewhere  # a copy that moves is in one of the three
        others = (status for group, status in unloaded.items() if status is not None and group not in copies)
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
        """Set why the store cannot be used, or "" if it can, and report a change. A retired store keeps its problem."""
        if problem != self.problem and not self._is_retired:
            self.problem = problem
            self.was_checked = True
            self._changed()

    def _read_copies(self, groups: set[str]) -> None:
        """Match the loaded copies to the directory's sets: drop those that are gone or replaced, and load the others."""
        for group, copy in list(self._copies.items()):
            if group not in groups or not _has_same_files(copy):
                self._were_away.add(group)
                self._forget(copy)
        self._were_away &= groups
        self._unreadable = {group: each for group, each in self._unreadable.items() if group in groups}
        for group in sorted(groups - self._copies.keys()):
            self._try_to_open(group)
        for group in self._elsewhere.copy():
            if group not in self._lent:
                self._elsewhere.pop(group, None)

    def _try_to_open(self, group: str) -> None:
        """Load a set's copy. If that fails, list it as unreadable."""
        try:
            self._open(group)
        except OSError as error:
            self._unreadable[group] = Status(self.sr, group, problem=f"it cannot be read: {error.strerror or error}")

    def _open(self, group: str) -> Copy:
        """Load a set's copy from its files, or create an empty one, and return it. Raises OSError."""
        if self._is_retired:
            raise OSError(errno.ENOENT, self.problem)
        if group in self._lent:
            raise OSError(errno.EBUSY, _ELSEWHERE)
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
        self._elsewhere.pop(group, None)
        self._changed()
        return copy

    def _forget(self, copy: Copy) -> None:
        """Unload a copy, so that it obeys no writer any more. Its files stay."""
        with copy.lock:
            copy.is_removed = True
            copy.session = None
            copy.files.close()
        del self._copies[copy.group]
        self._changed()

    def _forget_all(self) -> None:
        """Unload all copies, and note that they may have lost what was not synced."""
        self._were_away.update(self._copies, self._elsewhere.copy())
        for copy in list(self._copies.values()):
            self._forget(copy)

    def retire(self) -> None:
        """Stop all work on its files for good, so that another object may read them."""
        with self._lock:
            self._is_retired = True
            self.problem = "its host no longer uses that directory"
            self._forget_all()

    def status(self, group: str) -> Status:
        """Return the status of a set's copy, which is an empty one if there is no copy. Does not block."""
        copy = self._copies.get(group)
        if copy is not None:
            return copy.status
        is_elsewhere = group in self._lent or group in self._elsewhere
        return self._unreadable.get(group, Status(self.sr, group, problem=_ELSEWHERE if is_elsewhere else ""))

    def greeting(self, group: str) -> Status:
        """Return the status of a set's copy for a writer. Unlike `status`, it says whether the copy lacks room."""
        copy = self._copies.get(group)
        return self.status(group) if copy is None else copy.greeting()

    def copy(self, group: str) -> Copy:
        """Return a set's copy. A missing one is created, and a replaced one is loaded anew. Raises OSError."""
        copy = self._copies.get(group)
        if copy is not None and not copy.is_replaced:
            return copy
        self._folder.check()
        with self._lock:
            copy = self._copies.get(group)
            if copy is not None and copy.is_replaced:
                self._were_away.add(group)
                self._forget(copy)
            return self._copies.get(group) or self._open(group)

    def remove(self, seen: Status) -> bool:
        """Delete a copy, unless it has promised or stored anything since it was seen. Raises OSError."""
        with self._lock:
            if seen.group in self._lent:
                return False
            if self._unreadable.get(seen.group) == seen:
                self._folder.remove(seen.group)
                del self._unreadable[seen.group]
                self._changed()
                return True
            copy = self._copies.get(seen.group)
            if copy is None or not _has_same_files(copy):
                return False
            with copy.lock:
                if _state(copy.status) != _state(seen):
                    return False
                copy.is_removed = True
                copy.session = None
            self._forget(copy)
            self._folder.remove(seen.group)
        return True

    def clean_regions(self, *, everything: bool = False) -> None:
        """Store the stamps of idle regions, or of all, and sync the checksums. Raises nothing."""
        for copy in list(self._copies.values()):
            if copy.is_dirty or everything:
                self._work_on(copy, partial(_clean_regions, everything=everything))

    def _work_on(self, copy: Copy | None, work: Callable[[Copy], None]) -> None:
        """Do work on a copy's files, unless they are away. An error fails the copy."""
        if copy is None or self.problem or not _has_same_files(copy):
            return
        try:
            work(copy)
        except OSError as error:
            with copy.lock:
                if not copy.is_removed:
                    copy.fail(error)
        _close_if_unused(copy)

    # ------------------------------------------------------------------------------------------------ other processes

    @property
    def is_locked(self) -> bool:
        """Whether a thread is loading or removing copies. On a hung drive, that does not end."""
        return self._lock.locked()

    def sync(self, group: str) -> None:
        """Sync a copy's files while its writer goes on, so that `clean` has little left to do. Raises nothing."""
        self._work_on(self._copies.get(group), _sync)

    def clean(self, group: str) -> None:
        """Store all stamps of a copy, so that a process which loads it compares nothing. Raises nothing."""
        self._work_on(self._copies.get(group), partial(_clean_regions, everything=True))

    def unload(self, group: str) -> bool:
        """Give up the copy of a set that is in `lent` by now. Return False if it is in use, or not clean."""
        if not self._lock.acquire(timeout=_LOCK_S_MAX):
            return False
        try:
            copy = self._copies.get(group)
            if copy is None:
                return group not in self._were_away
            if not _retire_if_clean(copy):
                return False
            self._elsewhere[group] = copy.status
            self._forget(copy)
            return True
        finally:
            self._lock.release()

    def note_elsewhere(self, group: str, status: Status | None) -> None:
        """List what another process says of a set's copy here; None if there is none. Does not block."""
        self._elsewhere[group] = status

    def load(self, group: str) -> None:
        """Load the copy of a set that is no longer in `lent`, if there is one. Raises nothing."""
        with self._lock:
            try:
                self._folder.check()
                if group not in self._folder.groups():
                    self._unreadable.pop(group, None)
                elif group not in self._copies:  # it stays listed meanwhile, so a slow one never looks missing
                    self._try_to_open(group)
            except OSError as error:
                self._set_problem(str(error.strerror or error))
                self._forget_all()
            if group not in self._lent:
                self._elsewhere.pop(group, None)
        self._changed()


def _sync(copy: Copy) -> None:
    """Sync the files of a copy's layers, without its lock."""
    with copy.lock:
        names = [] if copy.is_removed else [name for name in copy.files.sizes() if file_number(name) is not None]
    for name in names:
        with suppress(FileNotFoundError):  # its layer has just been removed
            copy.files.sync_concurrently(name)


def _retire_if_clean(copy: Copy) -> bool:
    """Have a copy refuse all writers, if it has none and its files say all that it knows. Return whether it does."""
    if not copy.lock.acquire(timeout=_LOCK_S_MAX):
        return False
    try:
        if copy.session is not None or copy.is_dirty or copy.status.problem:
            return False
        copy.is_removed = True
        return True
    finally:
        copy.lock.release()


def _clean_regions(copy: Copy, *, everything: bool) -> None:
    """Mark a copy's idle regions as clean, or all. Its checksums are synced first, without its lock."""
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
    """Close a copy's files unless a writer is connected to it."""
    with copy.lock:
        if copy.session is None:
            copy.files.close()


def _has_same_files(copy: Copy) -> bool:
    """Check that a copy's path still leads to its files. Return False if it must be loaded anew."""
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
    """Return what changes when a copy promises, joins or stores a record."""
    version = -1 if status.record is None else status.record.version
    return status.promised, status.joined, version
