"""Which objects a locked backup has to lock, and until when. Pure.

Problem: a backup each minute can't lock all its objects each time. But a lock of a week on everything would keep a week
of short-lived data.

Idea: a manifest records what earlier backups have locked, by the objects' numbers. A new backup locks the rest. If an
earlier lock has become too short, its objects have proved to be long-lived, so the step grows.

Invariant: every object of a manifest's trees whose number is at most an entry's is locked until that entry's time.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

STEP_S_MAX: Final = 7 * 86400
_GROWTH: Final = 4


@dataclass(frozen=True, slots=True)
class Locked:
    """The objects up to `number` are locked until `until_s`, which was rounded up to a multiple of `step_s`."""

    number: int
    until_s: float
    step_s: int


@dataclass(frozen=True, slots=True)
class Extension:
    """The objects above the number `covered` have to be locked until `until_s`. After that, `locks` holds."""

    covered: int
    until_s: float
    locks: tuple[Locked, ...]


def extend(locks: Sequence[Locked], number: int, needed_s: float, lock_s: int) -> Extension:
    """Plan the locks of a backup that is locked for `lock_s`, until `needed_s`. `locks` are its base's."""
    valid = [each for each in locks if each.until_s >= needed_s]
    covered = max((each.number for each in valid), default=0)
    grown_s = [_GROWTH * each.step_s for each in locks if each.number > covered]
    step_s = min(STEP_S_MAX, max(lock_s, *grown_s, 1))
    rounded_s = float(math.ceil(needed_s / step_s) * step_s)
    # The new entry speaks for the covered objects too, so it can't end later than their lock.
    until_s = min(rounded_s, locked_until_s(valid, covered)) if valid else rounded_s
    longer = [each for each in valid if each.until_s > until_s]
    absorbed_s = [each.step_s for each in valid if each.until_s == until_s]
    return Extension(covered, until_s, (*longer, Locked(number, until_s, max([step_s, *absorbed_s]))))


def locked_until_s(locks: Sequence[Locked], number: int) -> float:
    """Return until when an object with this number is locked; 0 if it is not."""
    return max((each.until_s for each in locks if each.number >= number), default=0.0)
