"""Derives a table from its record: one column for each field, under the field's name.

    str               255 characters; 64 for `id`, `*_id` and `*_uuid`; unlimited for `*fault` and if declared wide
    int               32 bits; 64 for `*_bytes`, `*_mib` and `revision`, and if declared wide
    Enum              its value, of at most 16 characters
    tuple, Mapping    JSON
    X | None          may be NULL

A field's default is its column's default. So a new field with a default needs no migration: the previous release can
still insert rows. Add bytes as `bytes | None`, because the two databases have no common literal for them.
Every UPDATE raises a `revision`.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from dataclasses import MISSING, Field, fields
from enum import Enum
from types import NoneType, UnionType
from typing import Any, Final, get_args, get_origin, get_type_hints

import sqlalchemy as sql
from sqlalchemy.types import TypeEngine

from scheduler.records.mapping.declaration import Stored
from scheduler.records.mapping.early_layouts import EARLY_LAYOUTS, Layout
from scheduler.records.mapping.stamps import Stamped

_PLAIN_TYPES: Final[Mapping[type, TypeEngine[Any]]] = {
    bool: sql.Boolean(),
    float: sql.Float(),
    bytes: sql.LargeBinary(),
}


def derive_table(record: type[Any], stored: Stored, metadata: sql.MetaData) -> sql.Table:
    """The table of a record. Raises TypeError if the record and its declaration don't fit."""
    layout, hints = EARLY_LAYOUTS.get(stored.table, Layout()), get_type_hints(record)
    indexed, wide = stored.indexed.split(), stored.wide.split()
    if unknown := {"id", *indexed, *wide, *" ".join(stored.unique).split()} - hints.keys():
        raise TypeError(f"{record.__name__} has no field {min(unknown)!r}")

    stamps = [each.name for each in fields(Stamped)] if issubclass(record, Stamped) else []
    defaults = {each.name: _default(each) for each in fields(record) if each.name not in stamps}
    defaults |= dict.fromkeys(layout.without_defaults(list(defaults)))
    defaults |= dict.fromkeys(stamps, "0")
    updates = {"revision": sql.text("revision + 1"), "updated_s": time.time if stamps else None}

    columns = []
    for name in layout.ordered(list(defaults)):
        hint, is_optional = _without_none(hints[name])
        length = layout.lengths.get(name)
        column = sql.Column(
            name,
            sql.String(length) if length else _column_type(name, hint, is_wide=name in wide),
            primary_key=name == "id",
            nullable=is_optional,
            index=name in indexed,
            server_default=defaults[name],
            onupdate=updates.get(name),
        )
        columns.append(column)
    unique = (sql.UniqueConstraint(*names.split()) for names in stored.unique)
    return sql.Table(stored.table, metadata, *columns, *unique, sqlite_autoincrement=hints["id"] is int)


def _without_none(hint: Any) -> tuple[Any, bool]:
    is_optional = isinstance(hint, UnionType) and get_args(hint)[1:] == (NoneType,)
    return get_args(hint)[0] if is_optional else hint, is_optional


def _column_type(name: str, hint: Any, *, is_wide: bool) -> TypeEngine[Any]:
    if hint is str:
        if is_wide or name.endswith("fault"):
            return sql.Text()
        return sql.String(64 if name == "id" or name.endswith(("_id", "_uuid")) else 255)
    if hint is int:
        return sql.BigInteger() if is_wide or name.endswith(("_bytes", "_mib", "revision")) else sql.Integer()
    if hint in _PLAIN_TYPES:
        return _PLAIN_TYPES[hint]
    base = get_origin(hint) or hint
    if isinstance(base, type) and issubclass(base, Enum):
        return sql.String(16)
    if isinstance(base, type) and issubclass(base, tuple | Mapping):
        return sql.JSON()
    raise TypeError(f"no column can hold the field {name!r} of type {hint}")


def _default(field: Field[Any]) -> str | sql.ColumnElement[bool] | None:
    value = field.default if field.default_factory is MISSING else field.default_factory()
    match value:
        case _ if value is MISSING or isinstance(value, bytes | None):
            return None
        case bool():
            return sql.true() if value else sql.false()
        case Enum():
            return str(value.value)
        case float():
            return str(value).removesuffix(".0")
        case tuple() | Mapping():
            return json.dumps(value, default=dict)
    return str(value)
