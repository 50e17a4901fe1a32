"""When a networking record was made and last changed, and how often it has changed. They are only shown by the Network API.

The table keeps `updated_s` and `revision`, so no code that changes a row can forget them.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field, fields
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Stamped:
    """Records that differ only in these fields are equal.

    created_s   0 in a row of an earlier release
    updated_s   0 until it is changed
    """

    created_s: float = field(default_factory=time.time, compare=False, repr=False)
    updated_s: float = field(default=0.0, compare=False, repr=False)
    revision: int = field(default=0, compare=False, repr=False)


def without_stamps(values: list[tuple[str, Any]]) -> dict[str, Any]:
    """A `dict_factory` for `asdict`. It knows a `Stamped` record by its first fields, which are the inherited ones."""
    stamps = [each.name for each in fields(Stamped)]
    is_stamped = [name for name, _ in values[: len(stamps)]] == stamps
    return dict(values[len(stamps) :] if is_stamped else values)
