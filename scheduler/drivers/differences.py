"""What differs between two sequences that share most of their objects. Pure.

Problem: reports and inventories are tuples of thousands of frozen values, of which a change replaces a few. Comparing them
field by field costs as much as making them anew.

Idea: whoever makes the next tuple keeps the unchanged objects. Then identity finds the changes, in loops that run in C:
about 30 ns for each item. A tuple of all new objects is still handled correctly, as one in which everything has changed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import chain, compress, count, islice
from operator import is_not
from typing import Generic, TypeVar

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)


def differing(old: Sequence[T], new: Sequence[T]) -> tuple[list[T], list[T]]:
    """Return the objects that only `old` has, and those that only `new` has. A changed value is in both lists."""
    if old is new:
        return [], []
    gone, come = _mismatches(old, new)
    moved = set(map(id, gone)).intersection(map(id, come))
    return [each for each in gone if id(each) not in moved], [each for each in come if id(each) not in moved]


def _mismatches(old: Sequence[T], new: Sequence[T]) -> tuple[list[T], list[T]]:
    """Pass once over both, and return all but the pairs of the same object.

    An insertion shifts what follows. That shows when an object turns up on its second side, and that side then waits.
    """
    gone, come = list[T](), list[T]()
    olds, news = iter(old), iter(new)
    old_place = new_place = 0
    old_places, new_places = dict[int, int](), dict[int, int]()
    while (same_count := next(compress(count(), map(is_not, olds, news)), None)) is not None:
        old_place += same_count
        new_place += same_count
        one, other = old[old_place], new[new_place]
        old_places[id(one)], new_places[id(other)] = old_place, new_place
        old_lag = new_place - new_places.get(id(one), new_place)
        new_lag = 0 if old_lag else old_place - old_places.get(id(other), old_place)
        gone += one, *islice(olds, old_lag)
        come += other, *islice(news, new_lag)
        old_place += 1 + old_lag
        new_place += 1 + new_lag
    same_count = max(0, min(len(old) - old_place, len(new) - new_place))
    return [*gone, *old[old_place + same_count :]], [*come, *new[new_place + same_count :]]


class Selection(Generic[T]):
    """The items of a changing sequence that pass a test. Each is tested once, when it appears."""

    def __init__(self, is_wanted: Callable[[T], object]) -> None:
        self._is_wanted = is_wanted
        self._items: Sequence[T] = ()
        self._wanted: dict[int, T] = {}

    def of(self, items: Sequence[T]) -> list[T]:
        """Return the wanted ones among these items, in any order."""
        gone, come = differing(self._items, items)
        wanted = {id(each): each for each in come if self._is_wanted(each)}
        for each in gone:
            self._wanted.pop(id(each), None)
        self._items = items
        self._wanted |= wanted
        return list(self._wanted.values())


class Tally(Generic[T, K]):
    """Sums over the items of a changing sequence. `shares` gives what one item adds, each amount with its key."""

    def __init__(self, shares: Callable[[T], Iterable[tuple[K, int]]]) -> None:
        self._shares = shares
        self._items: Sequence[T] = ()
        self._sums = Counter[K]()

    def of(self, items: Sequence[T]) -> Counter[K]:
        """Return the sums for these items, without those that are 0."""
        gone, come = differing(self._items, items)
        sums = dict(self._sums)
        for sign, changed in ((-1, gone), (1, come)):
            for key, amount in chain.from_iterable(map(self._shares, changed)):
                sums[key] = sums.get(key, 0) + sign * amount
        self._items = items
        self._sums = Counter({key: amount for key, amount in sums.items() if amount})
        return self._sums.copy()
