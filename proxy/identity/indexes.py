"""Indexes in memory over users and the registry, for filtered lists.

Problem: clients find a user, project or role by a filtered list, and the store has no index for that.

Idea: one small read tells whether the registry or any user has changed, and while none has, the same objects stand for them
(`RegistryStore.read`, `UserStore.snapshot`). An index is kept as long as the objects that it was made from are current.

Rejected: indexes in the store. Each would need a second write that can fail, and earlier releases would not make it.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, TypeVar

T = TypeVar("T")


class Indexes:
    """One for each name."""

    def __init__(self) -> None:
        self._kept: dict[Hashable, tuple[Sequence[object], dict[str, list[tuple[int, Any]]]]] = {}

    def find(
        self,
        name: Hashable,
        sources: Sequence[object],
        things: Callable[[], Iterable[T]],
        keys_of: Callable[[T], Iterable[str]],
        wanted: Iterable[str],
    ) -> list[T]:
        """The things that have a wanted key, in their order. Things and keys must follow from `sources` alone."""
        made_from, index = self._kept.get(name, ((), {}))
        if not made_from or not all(map(operator.is_, made_from, sources)):
            index = {}
            for position, thing in enumerate(things()):
                for key in keys_of(thing):
                    index.setdefault(key, []).append((position, thing))
            self._kept[name] = sources, index
        found = dict(entry for key in wanted for entry in index.get(key, ()))
        return [found[position] for position in sorted(found)]
