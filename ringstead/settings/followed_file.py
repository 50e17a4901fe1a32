"""A file that is replaced while its readers run, such as the cluster key."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Generic, TypeVar

from ringstead.errors import ConfigError

T = TypeVar("T")


class FollowedFile(Generic[T]):
    """Returns what `load` makes of the file, and loads it again when it has changed. Any thread may call it.

    The constructor raises what `load` raises. Later, a file that is missing or can't be loaded leaves the last value.
    """

    def __init__(self, path: Path, load: Callable[[], T]) -> None:
        self._name = os.fspath(path)
        self._load = load
        self._loaded = (self._stamp(), load())

    def __call__(self) -> T:
        loaded_stamp, value = self._loaded
        stamp = self._stamp()
        if stamp is None or stamp == loaded_stamp:
            return value
        try:
            value = self._load()
        except ConfigError:
            return value
        self._loaded = (stamp, value)
        return value

    def _stamp(self) -> tuple[int, int, int] | None:
        try:
            status = os.stat(self._name)
        except OSError:
            return None
        return status.st_ino, status.st_ctime_ns, status.st_size
