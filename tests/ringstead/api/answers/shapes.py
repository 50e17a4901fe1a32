"""Descriptions of JSON values that depend on the microversion, and how a value differs from one.

| shape | matches |
| --- | --- |
| `str`, `int`, `float`, `bool`, `None`, `dict`, `list`, `object`, `str | None` | that type; a `float` may be whole |
| `"ACTIVE"`, `0`, `True` | that value |
| a compiled pattern | a text that matches it whole |
| `(a, b)` | either shape |
| `[a]` | a list of `a` |
| `{"name": a}` | an object with exactly these fields, and any that begin with `ringstead:` |
| `{str: a}` | an object with any further fields of shape `a` |
| `by_version({0: a, 47: b})` | `a`, and from microversion x.47 on `b` |

A field's shape can be wrapped in `since`, `until`, `optional` and `for_admins`. A microversion is its minor number.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass, replace
from types import UnionType
from typing import Any, get_args

NEVER = 10_000
_SECONDS = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d"
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
URL = re.compile(r"https?://\S+")
TIME_Z = re.compile(_SECONDS + "Z")
TIME_US = re.compile(_SECONDS + r"\.\d{6}")
TIME_US_Z = re.compile(_SECONDS + r"\.\d{6}Z")


@dataclass(frozen=True)
class Field:
    """A field that is not always there. `first` and `last` are microversions that have it."""

    shape: Any
    first: int = 0
    last: int = NEVER
    optional: bool = False
    admin: bool = False


@dataclass(frozen=True)
class ByVersion:
    """Alternatives by the first microversion of each."""

    choices: Mapping[int, Any]


by_version = ByVersion


def _field(shape: Any) -> Field:
    return shape if isinstance(shape, Field) else Field(shape)


def since(minor: int, shape: Any) -> Field:
    """That microversion added the field."""
    return replace(_field(shape), first=minor)


def until(minor: int, shape: Any) -> Field:
    """That microversion is the last with the field."""
    return replace(_field(shape), last=minor)


def optional(shape: Any) -> Field:
    """The reference allows the field to be absent."""
    return replace(_field(shape), optional=True)


def for_admins(shape: Any) -> Field:
    """Administrators get the field, and nobody else."""
    return replace(_field(shape), admin=True)


def at(minor: int, shape: Any) -> Any:
    """The alternative for a microversion, if there are any."""
    if isinstance(shape, ByVersion):
        return shape.choices[max(first for first in shape.choices if first <= minor)]
    return shape


def changes(shape: Any) -> set[int]:
    """The microversions at which anything in the shape differs from the one before."""
    if isinstance(shape, ByVersion):
        return {*shape.choices, *changes([*shape.choices.values()])}
    if is_dataclass(shape):
        inside = changes([getattr(shape, each.name) for each in fields(shape)])
        return {shape.first, shape.last + 1, *inside}
    if isinstance(shape, dict):
        return changes([*shape.values()])
    if isinstance(shape, list | tuple):
        return set().union(*map(changes, shape))
    return set()


def differences(value: Any, shape: Any, minor: int, admin: bool, where: str = "body") -> Iterator[str]:
    """One line for each place where the value is not of the shape."""
    shape = at(minor, shape)
    if isinstance(shape, tuple | UnionType):
        options = shape if isinstance(shape, tuple) else get_args(shape)
        yield from min((list(differences(value, each, minor, admin, where)) for each in options), key=len)
    elif isinstance(shape, list) and isinstance(value, list):
        for item in value:
            yield from differences(item, shape[0], minor, admin, f"{where}[]")
    elif isinstance(shape, dict) and isinstance(value, dict):
        yield from _object_differences(value, shape, minor, admin, where)
    elif not _is(value, shape):
        wanted = type(shape) if isinstance(shape, list | dict) else shape
        yield f"{where} is {value!r:.80}, not {getattr(wanted, '__name__', wanted)!r}"


def _object_differences(value: dict, shape: dict, minor: int, admin: bool, where: str) -> Iterator[str]:
    named = {name: _field(each) for name, each in shape.items() if name is not str}
    wanted = {name: f for name, f in named.items() if f.first <= minor <= f.last and (admin or not f.admin)}
    for name, field in wanted.items():
        if name in value:
            yield from differences(value[name], field.shape, minor, admin, f"{where}.{name}")
        elif not field.optional:
            yield f"{where}.{name} is missing"
    for name in sorted(value.keys() - wanted.keys()):
        if str in shape and name not in named:
            yield from differences(value[name], shape[str], minor, admin, f"{where}.{name}")
        elif not name.startswith("ringstead:"):
            yield f"{where}.{name} is not in the reference"


def _is(value: Any, shape: Any) -> bool:
    if isinstance(shape, re.Pattern):
        return isinstance(value, str) and bool(shape.fullmatch(value))
    if isinstance(shape, type):
        return shape is object or type(value) is shape or (shape is float and type(value) is int)
    return type(value) is type(shape) and value == shape
