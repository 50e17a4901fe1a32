"""A table that can say what has changed in it since a version. Pure.

Entries are kept in the order of their last change, so an answer costs what it contains. The table knows nothing of its
readers: any number of them can follow it, and one that has fallen too far behind starts again with everything.
"""

from __future__ import annotations

from collections.abc import Hashable
from itertools import takewhile
from typing import Final, Generic, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

REMOVALS_MAX: Final = 1000
"""How many removals are remembered. Readers ask at least twice a minute."""


class ChangeLog(Generic[K, V]):
    def __init__(self) -> None:
        self.values: dict[K, V] = {}
        """A value that is replaced here directly does not count as changed."""
        self.version = 0
        self._changed: dict[K, int] = {}
        self._removed: dict[K, int] = {}
        self._oldest = 0

    def put(self, key: K, value: V) -> None:
        self.version += 1
        self.values[key] = value
        self._removed.pop(key, None)
        self._changed.pop(key, None)
        self._changed[key] = self.version

    def remove(self, key: K) -> None:
        """Remove an entry, if it is there."""
        if key not in self.values:
            return
        self.version += 1
        del self.values[key], self._changed[key]
        self._removed[key] = self.version
        if len(self._removed) > REMOVALS_MAX:
            self._oldest = self._removed.pop(next(iter(self._removed)))

    def knows(self, version: int) -> bool:
        """Whether `since` can answer for that version."""
        return self._oldest <= version <= self.version

    def since(self, version: int | None) -> tuple[list[V], list[K]]:
        """Return the values that have changed after a known version, and the keys that were removed. None asks for all."""
        if version is None:
            return list(self.values.values()), []
        return [self.values[key] for key in _later(self._changed, version)], _later(self._removed, version)


def _later(versions: dict[K, int], version: int) -> list[K]:
    return list(takewhile(lambda key: versions[key] > version, reversed(versions)))[::-1]
