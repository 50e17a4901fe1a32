"""Bounds what one stack stores in its resources' rows. Pure.

Whoever reads a stack holds all of that in memory. The limits on templates don't bound it: attributes repeat properties,
each group repeats its members' attributes, and failed updates leave replaced resources behind.

Invariant: a stack that is beyond a limit, as one from an earlier release may be, can do all that does not make it larger.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from scheduler.stacks.hot.limits import MIB
from scheduler.stacks.hot.sizes import Size
from scheduler.stacks.resource_type import ResourceFailed

RESOURCE_MAX: Final = Size(600_000, 96 * MIB)
"""The largest computed value as a property and as an attribute, or a group of 5,000 servers."""
STACK_MAX: Final = Size(3_000_000, 128 * MIB)
SLACK: Final = Size(2000, 128 << 10)
"""The growth by which an operation notes its progress."""


class Footprint:
    """The sizes of a stack's rows. A shared text counts once."""

    def __init__(self) -> None:
        self._rows: dict[str, tuple[Size, dict[str, int]]] = {}
        self._uses: Counter[str] = Counter()
        self.total = Size()
        self._first_rows: dict[str, Size] = {}
        self._first_total = Size()

    def set(self, row_id: str, size: Size, texts: Mapping[str, str]) -> None:
        """Record a row's present size and shared texts, which are by id, and update the total."""
        self.drop(row_id)
        lengths = {text_id: len(text) for text_id, text in texts.items()}
        self._rows[row_id] = size, lengths
        self.total += size + self._unshared_size(lengths)
        self._uses.update(lengths.keys())

    def drop(self, row_id: str) -> None:
        """Take a row out of the total, with the texts that no other row uses."""
        size, lengths = self._rows.pop(row_id, (Size(), {}))
        self._uses.subtract(lengths.keys())
        self.total -= size + self._unshared_size(lengths)

    def _unshared_size(self, lengths: Mapping[str, int]) -> Size:
        """Return the size of those of these texts that no counted row uses. `lengths` is by the ids of texts."""
        return Size(0, sum(chars for text_id, chars in lengths.items() if not self._uses[text_id]))

    def begin(self) -> None:
        """Take the present sizes as those that the stack may keep."""
        self._first_rows = {row_id: size for row_id, (size, _) in self._rows.items()}
        self._first_total = self.total

    def check(self, row_id: str, name: str) -> None:
        """Raise ResourceFailed if this row, or the whole stack, has grown beyond its limit."""
        size, _ = self._rows.get(row_id, (Size(), {}))
        if _exceeds_limit(size, self._first_rows.get(row_id, Size()), RESOURCE_MAX):
            raise ResourceFailed(
                f"resources.{name}: a resource can store {RESOURCE_MAX} of properties and attributes, "
                "including those of a group's members; use smaller values, or split it"
            )
        if _exceeds_limit(self.total, self._first_total, STACK_MAX):
            raise ResourceFailed(
                f"resources.{name}: a stack can store {STACK_MAX} of properties and attributes; "
                "split it, or let servers download large files from a bucket"
            )


def _exceeds_limit(size: Size, first: Size, limit: Size) -> bool:
    """Tell whether `size` is above the limit, and also more than `SLACK` above the `first` size."""
    kept = first + SLACK
    return size.exceeds(Size(max(limit.items, kept.items), max(limit.chars, kept.chars)))
