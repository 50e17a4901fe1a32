"""The copies in one storage directory. Methods block, and any thread may call them."""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from random import Random

from scheduler.libvirt.ring_disks.copy import Copy
from scheduler.libvirt.ring_disks.files import Folder
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.record import Status


class LocalStore:
    """It answers nothing until `check` has read it."""

    def __init__(
        self, sr: str, folder: Folder, boot: str, random: Random, geometry: Geometry, changed: Callable[[], None]
    ) -> None:
        """Does no I/O. `changed` is called, in any thread, when `problem` or a copy's status has changed."""
        self.sr, self._folder = sr, folder
        self._boot, self._random, self._geometry, self._changed = boot, random, geometry, changed
        self.problem = "it has not been read yet"
        self.was_checked = self._is_retired = False
        self._lock = threading.Lock()
        self._copies: dict[str, Copy] = {}
        self._unreadable: dict[str, Status] = {}

    @property
    def statuses(self) -> list[Status]:
        """The statuses of all copies. Does not block."""
        return [*(copy.status for copy in list(self._copies.values())), *list(self._unreadable.values())]

    def check(self) -> None:
        """Set `problem`, and read the copies that have not been read. Raises nothing."""
        problem = ""
        try:
            self._folder.check()
            with self._lock:
                groups = set(self._folder.groups())
                for group in self._copies.keys() - groups:
                    self._forget(self._copies[group])  # somebody has deleted it
                self._unreadable = {group: each for group, each in self._unreadable.items() if group in groups}
                for group in sorted(groups - self._copies.keys()):
                    self._try_to_open(group)
        except OSError as error:
            problem = str(error.strerror or error)
        if problem != self.problem and not self._is_retired:
            self.problem, self.was_checked = problem, True
            self._changed()

    def _try_to_open(self, group: str) -> None:
        try:
            self._open(group).files.close()
        except OSError as error:
            self._unreadable[group] = Status(self.sr, group, problem=f"it cannot be read: {error.strerror or error}")

    def _open(self, group: str) -> Copy:
        if self._is_retired:
            raise OSError(errno.ENOENT, self.problem)
        files = self._folder.open(group)
        try:
            copy = Copy(self.sr, group, files, self._boot, self._random, self._geometry, self._changed)
        except OSError:
            files.close()
            raise
        self._copies[group] = copy
        self._unreadable.pop(group, None)
        self._changed()
        return copy

    def _forget(self, copy: Copy) -> None:
        with copy.lock:
            copy.is_removed, copy.session = True, None
            copy.files.close()
        del self._copies[copy.group]
        self._changed()

    def retire(self) -> None:
        """Stop all work on its files for good, so that another object may read them."""
        with self._lock:
            self._is_retired, self.problem = True, "its host no longer uses that directory"
            for copy in list(self._copies.values()):
                self._forget(copy)

    def status(self, group: str) -> Status:
        """The status of that copy, or of none. Does not block."""
        copy = self._copies.get(group)
        return copy.status if copy is not None else self._unreadable.get(group, Status(self.sr, group))

    def copy(self, group: str) -> Copy:
        """That copy, or a new and empty one. Raises OSError."""
        if (copy := self._copies.get(group)) is not None:
            return copy
        self._folder.check()
        with self._lock:
            return self._copies.get(group) or self._open(group)

    def remove(self, seen: Status) -> bool:
        """Delete a copy, unless it has promised or stored anything since it was seen. Raises OSError."""
        with self._lock:
            if self._unreadable.get(seen.group) == seen:
                self._folder.remove(seen.group)
                del self._unreadable[seen.group]
                self._changed()
                return True
            if (copy := self._copies.get(seen.group)) is None:
                return False
            with copy.lock:
                if _state(copy.status) != _state(seen):
                    return False
                copy.is_removed, copy.session = True, None
            self._forget(copy)
            self._folder.remove(seen.group)
        return True

    def cool(self, *, everything: bool = False) -> None:
        """See `Copy.cool`. Raises nothing."""
        for copy in list(self._copies.values()):
            if copy.is_hot and not self.problem:
                with copy.lock:
                    try:
                        if not copy.is_removed:
                            copy.cool(everything=everything)
                    except OSError as error:
                        copy.fail(error)


def _state(status: Status) -> tuple[int, int, int]:
    return status.promised, status.joined, -1 if status.record is None else status.record.version
