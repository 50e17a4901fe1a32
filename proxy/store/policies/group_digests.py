"""What the digests of a range of fragments say about it (docs/decisions/fragments-are-compared-by-digests.md). Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import reduce
from operator import xor
from typing import Final, TypeAlias

_HALF_BITS: Final = 64
_LOWER: Final = (1 << _HALF_BITS) - 1

Syndrome: TypeAlias = tuple[int, ...]


def syndrome(digests: Mapping[int, int], home: Collection[int], width: int) -> Syndrome:
    """Empty if every body of the range has one fragment on each home device, each index once, and none elsewhere.

    `digests` are by device id, of the devices that answered. While all home devices answer, the result depends only on the
    bodies that are out of order, so uploads and deletions of others do not change it.
    """
    if not any(digests.values()):
        return ()
    at_home = [digests[device] for device in home if device in digests]
    uppers = [(digest ^ at_home[0]) >> _HALF_BITS for digest in at_home]
    lower = reduce(xor, at_home, 0) & _LOWER
    elsewhere = [digest for device, digest in sorted(digests.items()) if device not in home]
    if len(at_home) < width:
        return (*at_home, *elsewhere)
    if width == 2:
        lower ^= at_home[0] >> _HALF_BITS
    return (lower, *uppers, *elsewhere) if lower or any(uppers) or any(elsewhere) else ()
