"""Turns rows into records.

Problem: a frozen dataclass sets each field through `object.__setattr__`, and a loop over the columns is as slow. Either
costs more than reading the row, and lists read thousands.

Idea: as `dataclasses` does for `__init__`, write a function for each class. It unpacks the row into an ordinary object with
the same slots, converts the few fields that need it, and then gives the object its class. Only names of fields enter its
source.
"""

from __future__ import annotations

import dataclasses
import typing
from collections.abc import Callable, Iterable
from enum import Enum
from functools import cache, lru_cache
from typing import Any, Final, TypeVar

from sqlalchemy import JSON, Table

from scheduler.records.mapping.json_fields import JsonFields
from scheduler.sql.statements import Converter, sqlite_decoder

R = TypeVar("R")

SHARED_VALUES_MAX: Final = 256
"""The values kept for each column. Records with the same stored value share one object, whose type is read-only."""


@cache
def _converters(kind: Any) -> dict[str, Converter]:
    """The converters by field, for those whose column has a plainer type."""
    hints, found = typing.get_type_hints(kind), dict[str, Converter]()
    for field in dataclasses.fields(kind):
        hint = hints[field.name]
        if isinstance(hint, type) and issubclass(hint, Enum):
            found[field.name] = cache(hint)
        elif isinstance(hint, type) and issubclass(hint, JsonFields):
            found[field.name] = hint.of
        elif typing.get_origin(hint) is tuple:
            is_nested = typing.get_origin(typing.get_args(hint)[0]) is tuple
            found[field.name] = _tuple_of_tuples if is_nested else tuple
    return found


def _tuple_of_tuples(rows: list[list[Any]]) -> tuple[tuple[Any, ...], ...]:
    return tuple(map(tuple, rows))


def from_values(kind: type[R], values: dict[str, Any]) -> R:
    for name, convert in _converters(typing.cast("Any", kind)).items():
        values[name] = convert(values[name])
    return kind(**values)


@cache
def row_reader(kind: Any, *columns: str) -> Callable[[Iterable[Any]], Any]:
    """A reader for rows of these columns, as SQLAlchemy returns them. Other fields get their defaults."""
    if len(columns) < len(dataclasses.fields(kind)):
        return lambda row: from_values(kind, dict(zip(columns, row, strict=True)))
    return _reader(kind, columns, _converters(kind))


@cache
def stored_row_reader(kind: Any, table: Table, *columns: str) -> Callable[..., Any]:
    """A reader of SQLite's rows of these columns, or of all. A second argument is a record that has the others."""
    columns = columns or tuple(table.c.keys())
    steps, mappings = dict(_converters(kind)), []
    for column in table.c[columns]:
        if (decode := sqlite_decoder(column)) is None:
            continue
        if column.name in steps:
            steps[column.name] = _shared(decode, steps[column.name])
            continue
        steps[column.name] = decode
        if isinstance(column.type, JSON):
            mappings.append(column.name)
    return _reader(kind, columns, steps, tuple(mappings))


def _shared(decode: Converter, convert: Converter) -> Converter:
    return lru_cache(SHARED_VALUES_MAX)(lambda stored: convert(decode(stored)))


def _reader(
    kind: Any, columns: tuple[str, ...], steps: dict[str, Converter], mappings: tuple[str, ...] = ()
) -> Callable[..., Any]:
    """`mappings` are columns of JSON text, which mostly hold an empty object."""
    fields = [each.name for each in dataclasses.fields(kind)]
    assert set(columns) <= set(fields)
    lines = ["record = Draft()", "".join(f"record.{name}, " for name in columns) + "= row"]
    lines += [f"record.{name} = other.{name}" for name in fields if name not in columns]
    for name in filter(columns.__contains__, steps):
        shortcut = f"{{}} if record.{name} == '{{}}' else " if name in mappings else ""
        lines.append(f"record.{name} = {shortcut}convert_{name}(record.{name})")
    if kind.__bases__ == (object,) and set(fields) == set(getattr(kind, "__slots__", ())):
        lines.append("record.__class__ = Record")
        if hasattr(kind, "__post_init__"):
            lines.append("record.__post_init__()")
        lines.append("return record")
    else:
        lines.append(f"return Record({', '.join(f'{name}=record.{name}' for name in fields)})")
    names: dict[str, Any] = {f"convert_{name}": step for name, step in steps.items()}
    names |= {"Record": kind, "Draft": type("Draft", (), {"__slots__": fields})}
    exec("\n    ".join(["def read(row, other=None):", *lines]), names)
    read: Callable[..., Any] = names["read"]
    return read
