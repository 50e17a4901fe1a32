"""How an import ended, whichever kind of server it copied from."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from ringstead.commands.imports.compare import KeyVerdict
from ringstead.commands.imports.endpoints import Failure
from ringstead.errors import RingsteadError

REFUSED_MAX: Final = 20
"""So many objects in a row that Ringstead did not take, each after several attempts, end the import."""


@dataclass(frozen=True)
class Failed:
    """An object or version that was not copied; without a key, a setting."""

    bucket: str
    key: str
    reason: str
    unreadable: bool = False
    """The source does not give it to these keys."""
    version: str = ""
    """Its id at the source."""


@dataclass
class Result:
    """What an import did, and how both sides compare now. Threads add to it."""

    copied: int = 0
    copied_bytes: int = 0
    deleted: int = 0
    vanished: int = 0
    failed: list[Failed] = field(default_factory=list)
    compared: Counter[KeyVerdict] = field(default_factory=Counter)
    newer: int = 0
    """Objects that changed at the source since they were copied or listed."""
    restored: int = 0
    """Deletions and delete markers of lifecycle rules that were undone."""

    def good(self, skip_unreadable: bool) -> bool:
        """Nothing is missing but what changed meanwhile, and what was to be left out."""
        return all(failure.unreadable and skip_unreadable for failure in self.failed)


class Refusals:
    """Notices that Ringstead takes no objects any more, because it is full, say."""

    def __init__(self) -> None:
        self._in_a_row = 0

    def reset(self) -> None:
        """Note that Ringstead took an object."""
        self._in_a_row = 0

    def add(self, failure: Failure) -> None:
        """Count an object that Ringstead did not take. Raises RingsteadError after too many in a row."""
        self._in_a_row += failure.again
        if self._in_a_row >= REFUSED_MAX:
            raise RingsteadError(f"stopped, because Ringstead keeps refusing objects: {failure}")
