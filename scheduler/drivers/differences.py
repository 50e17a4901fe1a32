"""What differs between two sequences that share most of their objects. Pure.

Problem: reports and inventories are tuples of thousands of frozen values, of which a change replaces a few. Comparing them
field by field costs as much as making them anew.

Idea: whoever makes the next tuple keeps the unchanged objects. Then identity finds the changes, in loops that run in C:
about 30 ns for each item. A tuple of all new objects is still handled correctly, as one in which everything has changed.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress, count
from operator import is_not
from typing import TypeVar

T = TypeVar("T")


def differing(old: Sequence[T], new: Sequence[T]) -> tuple[list[T], list[T]]:
    """Return the objects that only `old` has, and those that only `new` has. A changed value is in both lists."""
    if old is new:
        return [], []
    shared_end = next(compress(count(), map(is_not, reversed(old), reversed(new))), min(len(old), len(new)))
    old, new = old[: len(old) - shared_end], new[: len(new) - shared_end]
    places = list(compress(count(), map(is_not, old, new)))
    gone = [*map(old.__getitem__, places), *old[len(new) :]]
    come = [*map(new.__getitem__, places), *new[len(old) :]]
    moved = set(map(id, gone)).intersection(map(id, come))
    return [each for each in gone if id(each) not in moved], [each for each in come if id(each) not in moved]
