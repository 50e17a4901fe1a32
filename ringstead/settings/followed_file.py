"""A file that is replaced while its readers run, such as the cluster key."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, Generic, TypeAlias, TypeVar

from ringstead.errors import ConfigError

T = TypeVar("T")
Stamp: TypeAlias = tuple[int, int, int] | None
"""A file's inode, time of change and size; None if there is no file."""
_TICK_NS: Final = 20_000_000
"""Longer than the step of the clock that dates files."""


class FollowedFile(Generic[T]):
    """Returns what `load` makes of the file, and loads it again when it has changed. Any thread may call it.

    The constructor raises what `load` raises. Later, a file that is missing or can't be loaded leaves the last value.
    """

    def __init__(self, path: Path, load: Callable[[], T]) -> None:
        self._name = os.fspath(path)
        self._load = load
        self._loaded = (_settled(self._stamp()), load())

    def __call__(self) -> T:
        loaded_stamp, value = self._loaded
        stamp = self._stamp()
        if stamp is None or stamp == loaded_stamp:
            return value
        try:
            value = self._load()
        except ConfigError:
            return value
        self._loaded = (_settled(stamp), value)
        return value

    def _stamp(self) -> Stamp:
        try:
            status = os.stat(self._name)
        except OSError:
            return None
        return status.st_ino, status.st_ctime_ns, status.st_size


def _settled(stamp: Stamp) -> Stamp:
    """Return the stamp, or None if it is so new that another version of the file could get the same one."""
    if stamp is None or abs(time.time_ns() - stamp[1]) < _TICK_NS:
        return None
    return stamp
