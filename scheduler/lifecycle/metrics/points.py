"""Measurements as arrays of points, and the two operations on them. Pure.

Problem: several controllers measure the same server, and a merge that was interrupted runs again. Adding their results
would count samples twice.

Idea: a point has the averages of one series over one slot of time, and says how much of the slot was measured. Of two points
for the same slot, the more complete one counts. So a union can be repeated, and never makes a slot less complete.

Invariant: a slot without samples has no point, and a value that was not measured is NaN. Neither becomes zero.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import numpy as np
from numpy.typing import NDArray

WIDTH: Final = 6
POINT: Final = np.dtype([("key", "S16"), ("start_s", "<i8"), ("measured_s", "<u4"), ("values", "<f4", WIDTH)])
"""This layout is stored: see `blocks`."""
Points: TypeAlias = NDArray[Any]
NO_POINTS: Final[Points] = np.empty(0, POINT)


class Measured(Protocol):
    """The record of a server, volume, load balancer or database instance."""

    @property
    def id(self) -> str: ...
    @property
    def project(self) -> str: ...
    @property
    def created_s(self) -> float: ...


class Subject(NamedTuple):
    """A `Measured` without the rest of its record. A host has only an id."""

    id: str
    project: str = ""
    created_s: float = 0.0


def series_key(kind: bytes, subject: Measured) -> bytes:
    """Return the key of a subject's series, which ends with the letter of its kind.

    Clients choose ids, so another owner or creation of an id has another key.
    """
    name = f"{subject.id}\0{subject.project}\0{subject.created_s:.3f}"
    return hashlib.blake2b(name.encode(), digest_size=15).digest() + kind


def union(parts: Iterable[Points]) -> Points:
    """The most complete point of each slot, sorted by key and time. Among equals, the earlier part wins."""
    points: Points = np.concatenate([NO_POINTS, *parts])
    points = points[np.lexsort((~points["measured_s"], points["start_s"], points["key"]))]
    return points[_firsts(points["key"], points["start_s"])]


def downsampled(points: Points, step_s: int) -> Points:
    """The weighted averages of a `union` over longer slots."""
    starts_s = points["start_s"] // step_s * step_s
    firsts = _firsts(points["key"], starts_s)
    weights = ~np.isnan(points["values"]) * points["measured_s"][:, None].astype(float)
    sums = np.add.reduceat(np.nan_to_num(points["values"]) * weights, firsts)
    result = points[firsts]
    result["start_s"], result["measured_s"] = starts_s[firsts], np.add.reduceat(points["measured_s"], firsts)
    with np.errstate(invalid="ignore"):  # 0 / 0 is the NaN of a gap
        result["values"] = sums / np.add.reduceat(weights, firsts)
    return result


def _firsts(keys: NDArray[Any], starts_s: NDArray[Any]) -> NDArray[np.intp]:
    is_first = np.ones(len(keys), bool)
    is_first[1:] = (keys[1:] != keys[:-1]) | (starts_s[1:] != starts_s[:-1])
    return np.flatnonzero(is_first)
