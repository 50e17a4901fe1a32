"""The operators and functions of the YAQL subset.

Problem: a short expression, such as a `range` or a `replace`, can build a huge value. And Python's operators take types
that YAQL's refuse.

Idea: each operation takes the meter first. The interpreter has paid for reading its arguments, and an operation pays
before it builds something larger than those. Operations check their arguments' types, and raise `WrongType`. As in YAQL,
a boolean is no number, and nothing is converted unless the expression says so.

Invariant: no operation changes its arguments.
"""

from __future__ import annotations

import json
import operator
from collections.abc import Callable
from functools import partial, reduce
from typing import Any, Final, TypeVar

from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.sizes import comparison_key

T = TypeVar("T")
Lambda = Callable[[Any], Any]
"""Evaluates an argument, with `$` as the value that it is given."""

_NONE_GIVEN: Final = object()
_NUMBERS: Final = (int, float)
_DIGITS_MAX: Final = 64


class WrongType(Exception):
    """The template's: an operation does not take values of these types."""


def _exactly(kind: type[T], value: object) -> T:
    """Return the value, whose type must be exactly `kind`. Raises WrongType."""
    if type(value) is not kind:
        raise WrongType
    return value


def _number(value: Any) -> Any:
    """Return the value, which must be an int or a float. Raises WrongType, also for a boolean."""
    if type(value) not in _NUMBERS:
        raise WrongType
    return value


# ----------------------------------------------------------------------------------------------------------- operators


def _add(_: Meter, left: Any, right: Any) -> Any:
    """Evaluate `+`: add numbers, concatenate strings or lists, or merge maps."""
    if type(left) is type(right) and isinstance(left, str | list):
        return left + right
    if isinstance(left, dict):
        return left | _exactly(dict, right)
    return _number(left) + _number(right)


def _divide(_: Meter, left: Any, right: Any) -> Any:
    """Evaluate `/`. Whole numbers give a whole number, rounded down."""
    if type(left) is type(right) is int:
        return left // right
    return _number(left) / _number(right)


def _arithmetic(function: Callable[..., Any], _: Meter, left: Any, right: Any) -> Any:
    """Apply an operator to two numbers. Raises WrongType for anything else."""
    return function(_number(left), _number(right))


def _compare(function: Callable[[Any, Any], bool], _: Meter, left: Any, right: Any) -> bool:
    """Compare two strings or two numbers with an operator. Raises WrongType for anything else."""
    if isinstance(left, str):
        return function(left, _exactly(str, right))
    return function(_number(left), _number(right))


def _is_in(_: Meter, item: Any, whole: Any) -> bool:
    """Evaluate `in`: whether a list has an item, or a string has a substring."""
    if isinstance(whole, str):
        return _exactly(str, item) in whole
    return item in _exactly(list, whole)


def _member(meter: Meter, whole: Any, name: str) -> Any:
    """Evaluate `whole.name`: the value of a map's key. For a list, return that of each item."""
    if isinstance(whole, list):
        meter.spend(len(whole) * NODE_BYTES)
        return [_member(meter, each, name) for each in whole]
    return _exactly(dict, whole)[name]


def _index(_: Meter, whole: Any, key: Any) -> Any:
    """Evaluate `whole[key]`, for a map or a list."""
    if isinstance(whole, dict):
        return whole[_exactly(str, key)]
    return _exactly(list, whole)[_exactly(int, key)]


def _map(_: Meter, *keys_and_values: Any) -> dict[str, Any]:
    """Build a map from alternating keys and values."""
    keys = [_exactly(str, each) for each in keys_and_values[::2]]
    return dict(zip(keys, keys_and_values[1::2], strict=True))


# --------------------------------------------------------------------------------------------------- numbers and texts


def _str(_: Meter, value: Any) -> str:
    """Convert a scalar to text. Booleans and null are spelt as in JSON."""
    if isinstance(value, dict | list):
        raise WrongType
    return json.dumps(value) if isinstance(value, bool | None) else str(value)


def _converted(kind: Callable[[Any], Any], _: Meter, value: Any) -> Any:
    """Convert a scalar with `int` or `float`. Null gives 0."""
    if isinstance(value, dict | list):
        raise WrongType
    if isinstance(value, str) and len(value) > _DIGITS_MAX:
        raise ValueError
    return kind(0 if value is None else value)


def _round(_: Meter, value: Any, digits: Any = 0) -> Any:
    """Round a number to so many digits after the point."""
    if abs(_exactly(int, digits)) > _DIGITS_MAX:
        raise ValueError
    return round(_number(value), digits)


def _extreme(choose: Callable[[list[Any]], Any], _: Meter, first: Any, second: Any = _NONE_GIVEN) -> Any:
    """Apply `min` or `max` to a list, or to two values. They must be all strings or all numbers."""
    values = _exactly(list, first) if second is _NONE_GIVEN else [first, second]
    if not all(isinstance(each, str) for each in values):
        values = [_number(each) for each in values]
    return choose(values)


def _split(meter: Meter, text: Any, separator: Any = None, count: Any = -1) -> list[str]:
    """Split a text at a separator, or at white space, at most `count` times."""
    whole = _exactly(str, text)
    pieces_max = len(whole) // 2 if separator is None else whole.count(_exactly(str, separator))
    meter.spend(pieces_max * NODE_BYTES)
    return whole.split(separator, _exactly(int, count))


def _join(meter: Meter, first: Any, second: Any) -> str:
    """Join the items of a list into a text. The separator may come before the list, or after it."""
    separator, items = (first, second) if isinstance(first, str) else (second, first)
    meter.spend(len(_exactly(str, separator)) * len(_exactly(list, items)))
    return str(separator).join(_str(meter, each) for each in items)


def _replace(meter: Meter, text: Any, old: Any, new: Any) -> str:
    """Replace each occurrence of `old` in a text by `new`."""
    whole = _exactly(str, text)
    meter.spend(whole.count(_exactly(str, old)) * len(_exactly(str, new)))
    return whole.replace(old, new)


def _substring(_: Meter, text: Any, start: Any, length: Any = -1) -> str:
    """Return `length` characters from `start` on.

    A negative start counts from the end; a negative length takes the rest.
    """
    whole = _exactly(str, text)
    first = start + len(whole) if _exactly(int, start) < 0 else start
    count = len(whole) if _exactly(int, length) < 0 else length
    return whole[first : first + count]


# ------------------------------------------------------------------------------------------------------ lists and maps


def _len(_: Meter, value: Any) -> int:
    """Return the length of a string, list or map."""
    if not isinstance(value, str | list | dict):
        raise WrongType
    return len(value)


def _range(meter: Meter, first: Any, stop: Any = _NONE_GIVEN, step: Any = 1) -> list[int]:
    """Return the list of `range(stop)` or `range(first, stop, step)`."""
    bounds = (0, first) if stop is _NONE_GIVEN else (first, stop)
    numbers = range(*(_exactly(int, each) for each in (*bounds, step)))
    meter.spend(len(numbers) * NODE_BYTES)
    return list(numbers)


def _sum(meter: Meter, items: Any, initial: Any = _NONE_GIVEN) -> Any:
    """Add up the items of a list with `+`, beginning with `initial` if it is given."""

    def add(total: Any, item: Any) -> Any:
        meter.spend(len(total) * 8 if isinstance(total, str | list | dict) else 0)
        return _add(meter, total, item)

    values = _exactly(list, items)
    if initial is not _NONE_GIVEN:
        values = [initial, *values]
    return reduce(add, values[1:], values[0])


def _end_item(index: int, _: Meter, items: Any, default: Any = _NONE_GIVEN) -> Any:
    """Return the first (`index` 0) or last (-1) item of a list, or `default` if it is empty."""
    if not _exactly(list, items) and default is not _NONE_GIVEN:
        return default
    return items[index]


def _count(value: Any) -> int:
    """Return the value, which must be a whole number that is not negative."""
    if _exactly(int, value) < 0:
        raise ValueError
    return int(value)


def _flatten(meter: Meter, items: Any) -> list[Any]:
    """Return the items of a list and of the lists within it, at any depth, as one list."""
    found = []
    for each in _exactly(list, items):
        found += _flatten(meter, each) if isinstance(each, list) else [each]
    return found


def _distinct(_: Meter, items: Any) -> list[Any]:
    """Return the items of a list without repetitions, in their order."""
    found: dict[str, Any] = {}
    for each in _exactly(list, items):
        found.setdefault(comparison_key(each), each)
    return list(found.values())


def _order_by(meter: Meter, items: Any, key: Lambda) -> list[Any]:
    """Sort a list by a key. The keys must be all strings or all numbers."""
    keys = [key(each) for each in _exactly(list, items)]
    meter.weigh(keys)
    if not all(isinstance(each, str) for each in keys):
        keys = [_number(each) for each in keys]
    return [items[index] for index in sorted(range(len(items)), key=keys.__getitem__)]


OPERATIONS: Final[dict[str, Callable[..., Any]]] = {
    "+": _add,
    "-": partial(_arithmetic, operator.sub),
    "*": partial(_arithmetic, operator.mul),
    "/": _divide,
    "mod": partial(_arithmetic, operator.mod),
    "=": lambda _, left, right: left == right,
    "!=": lambda _, left, right: left != right,
    "<": partial(_compare, operator.lt),
    "<=": partial(_compare, operator.le),
    ">": partial(_compare, operator.gt),
    ">=": partial(_compare, operator.ge),
    "in": _is_in,
    "unary not": lambda _, value: not value,
    "unary -": lambda _, value: -_number(value),
    "unary +": lambda _, value: _number(value),
    ".": _member,
    "[]": _index,
    "[list]": lambda _, *items: list(items),
    "{}": _map,
    "str": _str,
    "int": partial(_converted, int),
    "float": partial(_converted, float),
    "bool": lambda _, value: bool(value),
    "abs": lambda _, value: abs(_number(value)),
    "round": _round,
    "max": partial(_extreme, max),
    "min": partial(_extreme, min),
    "split": _split,
    "join": _join,
    "replace": _replace,
    "substring": _substring,
    "toUpper": lambda _, text: _exactly(str, text).upper(),
    "toLower": lambda _, text: _exactly(str, text).lower(),
    "trim": lambda _, text: _exactly(str, text).strip(),
    "startsWith": lambda _, text, start: _exactly(str, text).startswith(_exactly(str, start)),
    "endsWith": lambda _, text, end: _exactly(str, text).endswith(_exactly(str, end)),
    "len": _len,
    "range": _range,
    "sum": _sum,
    "first": partial(_end_item, 0),
    "last": partial(_end_item, -1),
    "take": lambda _, items, count: _exactly(list, items)[: _count(count)],
    "skip": lambda _, items, count: _exactly(list, items)[_count(count) :],
    "flatten": _flatten,
    "distinct": _distinct,
    "contains": lambda _, items, item: item in _exactly(list, items),
    "toList": lambda _, items: _exactly(list, items),
    "get": lambda _, whole, key, default=None: _exactly(dict, whole).get(_exactly(str, key), default),
    "keys": lambda _, whole: list(_exactly(dict, whole)),
    "values": lambda _, whole: list(_exactly(dict, whole).values()),
}
REPEATING: Final[dict[str, Callable[..., Any]]] = {
    "select": lambda _, items, of: [of(each) for each in _exactly(list, items)],
    "where": lambda _, items, holds: [each for each in _exactly(list, items) if holds(each)],
    "any": lambda _, items, holds: any(map(holds, _exactly(list, items))),
    "all": lambda _, items, holds: all(map(holds, _exactly(list, items))),
    "orderBy": _order_by,
}
"""These get their second argument as a `Lambda`."""
