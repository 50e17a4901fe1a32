"""Measures and encodes JSON values.

Problem: encoding a value takes time for each item, and room for each character. The encoder in C keeps the GIL, so a
large value would hold up the event loop.

Idea: a `Size` counts both. `json_pieces` measures first, and encodes a large value in Python, which can be paced. `Room`
counts the values that go into one answer, and tells which no longer fit.

Invariant: the pieces join to what `json.dumps` gives, so a digest does not depend on which encoder ran.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from scheduler.stacks.hot.pacing import pace, paced

LONG_CHARS: Final = 2048
"""A text of this length is worth storing only once."""
_UNPACED_ITEMS_MAX: Final = 500


@dataclass(frozen=True, slots=True)
class Size:
    """The size of a JSON value.

    `items` counts the entries of lists and maps, and `chars` the characters of their keys and strings.
    """

    items: int = 0
    chars: int = 0

    def __add__(self, other: Size) -> Size:
        return Size(self.items + other.items, self.chars + other.chars)

    def __sub__(self, other: Size) -> Size:
        return Size(self.items - other.items, self.chars - other.chars)

    def exceeds(self, limit: Size) -> bool:
        """Whether it has more items or more characters than the limit."""
        return self.items > limit.items or self.chars > limit.chars

    def __str__(self) -> str:
        return f"{self.chars >> 20} MiB or {self.items:,} items"


ANSWER_MAX: Final = Size(600_000, 32 << 20)
"""The values in one answer, which is encoded in the event loop. It has room for any single computed value."""
LEFT_OUT: Final = {"ringstead:not_shown": "these values are too large for this answer"}
"""Stands for a map of values that does not fit."""
_AT_ONCE_MAX: Final = Size(20_000, 2 << 20)
"""The encoder in C keeps the GIL. It takes about 20 ms for this."""
_PIECE_COUNT: Final = 100


def size_of(value: object, long_texts: dict[str, None] | None = None, *, stop_at: Size | None = None) -> Size:
    """Measure a value. If `long_texts` is given, long strings are added to it, and their characters are not counted.

    With `stop_at`, measuring may end once the value is known to have more items.
    """
    items = 0
    chars = 0
    waiting: list[list[object] | tuple[object, ...] | dict[object, object]] = [[value]]
    while waiting:
        pace()
        container = waiting.pop()
        items += len(container)
        if stop_at and items - 1 > stop_at.items:
            break
        if isinstance(container, dict):
            chars += sum(len(key) for key in container if isinstance(key, str))
        entries = container.values() if isinstance(container, dict) else container
        for each in paced(entries) if len(entries) > _UNPACED_ITEMS_MAX else entries:
            if isinstance(each, str):
                if long_texts is None or len(each) < LONG_CHARS:
                    chars += len(each)
                else:
                    long_texts[each] = None
            elif each and isinstance(each, dict | list | tuple):
                waiting.append(each)
    return Size(items - 1, chars)


class Room:
    """What is left for the values in one answer."""

    def __init__(self, limit: Size = ANSWER_MAX) -> None:
        self._limit = limit
        self._used = Size()

    def takes(self, size: Size) -> bool:
        """Count a value of this size if it still fits, and return whether it did."""
        fits = not (self._used + size).exceeds(self._limit)
        if fits:
            self._used += size
        return fits


def json_pieces(value: object, **options: Any) -> Iterator[bytes]:
    """Yield what `json.dumps` gives for these options. A large value is encoded in Python, which can be paced."""
    size = size_of(value)
    pace(size.chars)
    if not size.exceeds(_AT_ONCE_MAX):
        yield json.dumps(value, **options).encode()
        return
    pieces = json.JSONEncoder(**options).iterencode(value)
    while text := "".join(islice(pieces, _PIECE_COUNT)):
        pace(len(text))
        yield text.encode()


def json_digest(value: object) -> str:
    """Return the SHA-256 of a value's JSON with sorted keys."""
    digest = hashlib.sha256()
    for piece in json_pieces(value, sort_keys=True, default=repr):
        digest.update(piece)
    return digest.hexdigest()


def comparison_key(value: Any) -> str:
    """Return a key that equal values share. It is text, because a template could choose numbers whose hashes all collide."""
    if isinstance(value, dict):
        return "{" + ",".join(sorted(f"{key!r}:{comparison_key(each)}" for key, each in value.items())) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(comparison_key, value)) + "]"
    is_whole_number = isinstance(value, int | float) and value % 1 == 0
    return repr(int(value) if is_whole_number else value)
