"""The limits that every request of a project has, whichever API or stack it comes from.

Problem: a field of a request may have no limit of its own. The OpenStack APIs bound what they read, but a console's form
or a template can make a list of 100,000 items, each of which costs a look-up.

Idea: `CloudService.ask` measures the request, so a new field is bounded without anybody thinking of it. Most fields have
a lower limit too, which their handler checks.

Administrators are exempt: their requests can name every disk of the cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from functools import cache
from typing import Any, Final

import trio

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.applications.stack_source import StackSource
from scheduler.requests.base import Request
from scheduler.requests.networks import CheckWiring
from scheduler.requests.servers import CheckRoom

ITEMS_MAX: Final = 2000
"""In one list or map, as in the OpenStack APIs."""
ALL_ITEMS_MAX: Final = 20_000
"""In all lists and maps together."""
CHARACTERS_MAX: Final = 2 << 20
"""In all texts together. An API's body has half as many, and a text may be copied into two fields."""
_VALUES_PER_TURN: Final = 5000
_BOUNDED_ELSEWHERE: Final = (StackSource, CheckRoom, CheckWiring)
"""The limits of a stack apply to its source, and to the room and the networks that it needs."""
_TEXTS: Final = (str, bytes)
"""A constant, because `str | bytes` would build a new union for each of up to 100,000 values."""


async def check_limits(request: Request[Any]) -> None:
    """Raise ServiceError if the request is beyond a limit. The check stops there, and lets other tasks run meanwhile."""
    item_count = character_count = value_count = 0
    waiting: list[tuple[str, Any]] = [("the request", request)]
    while waiting:
        value_count += 1
        if value_count % _VALUES_PER_TURN == 0:
            await trio.lowlevel.checkpoint()
        name, value = waiting.pop()
        kind: type = type(value)
        if isinstance(value, _TEXTS):
            character_count += len(value)
        elif field_names := _measured_fields(kind):
            waiting += [(each, found) for each in field_names if (found := getattr(value, each))]
        elif _is_collection(kind):
            if len(value) > ITEMS_MAX:
                raise _refusal(f"{name} can have at most {ITEMS_MAX:,} items")
            if (item_count := item_count + len(value)) > ALL_ITEMS_MAX:
                raise _refusal(f"a request's lists can have at most {ALL_ITEMS_MAX:,} items together")
            items = (*value, *value.values()) if isinstance(value, Mapping) else value
            waiting += [(name, each) for each in items]
    if character_count > CHARACTERS_MAX:
        raise _refusal(f"a request's texts can have at most {CHARACTERS_MAX >> 20} MiB together")


@cache
def _measured_fields(kind: type) -> tuple[str, ...]:
    """Name the fields of a dataclass that count. A list's `keys` are ids that an API has found, one for each record."""
    if not is_dataclass(kind) or issubclass(kind, _BOUNDED_ELSEWHERE):
        return ()
    return tuple(each.name for each in fields(kind) if each.name != "keys")


@cache
def _is_collection(kind: type) -> bool:
    """Tell whether the values of a type have items. It is cached, because the test for a Mapping is slow."""
    return issubclass(kind, tuple | list | set | frozenset | Mapping)


def _refusal(limit: str) -> ServiceError:
    return ServiceError(ErrorKind.INVALID, f"{limit}; send less, or split the request")
