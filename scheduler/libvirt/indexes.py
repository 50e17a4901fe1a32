"""Indexes that are never changed in place, so that a view stays valid while its successors are made. Pure.

A change copies the dictionary, which takes about 10 ns for each entry. All other work is for the changed keys only.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from typing import TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


def updated(index: dict[K, V], changes: Mapping[K, V | None]) -> dict[K, V]:
    """Return the index with these values. None removes a key. If nothing differs, it is the same object."""
    if all(index.get(key) is value for key, value in changes.items()):
        return index
    result = index.copy()
    for key, value in changes.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = value
    return result


def regrouped(
    groups: dict[K, tuple[V, ...]], gone: Collection[V], come: Collection[V], keys_of: Callable[[V], Iterable[K]]
) -> dict[K, tuple[V, ...]]:
    """Return the groups without the objects that are gone, and with those that have come. A value may have many keys."""
    gone_ids = set(map(id, gone))
    touched = dict.fromkeys(key for each in (*gone, *come) for key in keys_of(each))
    members = {key: [each for each in groups.get(key, ()) if id(each) not in gone_ids] for key in touched}
    for each in come:
        for key in keys_of(each):
            members[key].append(each)
    return updated(groups, {key: tuple(each) or None for key, each in members.items()})
