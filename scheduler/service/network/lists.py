"""The records that a list of networking resources reads.

Problem: clients find one resource by a filtered list, and Terraform does so for each resource on every run.

Idea: a list request may have `keys`, pairs of a field and a value. It then lists only the records that match one of them,
and finds those by an index. The sender applies its other filters to the answer.

Rejected: all filters in one query. Many fields are computed, and a database without statistics picks a poor index.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, TypeVar

from sqlalchemy import Connection, Index
from sqlalchemy.schema import ColumnCollectionConstraint

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.networks.layout import grouped
from scheduler.records import store
from scheduler.records.network.networks import (
    AddressRecord,
    NetworkRecord,
    PortRecord,
    RuleRecord,
    SecurityGroupRecord,
    SubnetRecord,
)
from scheduler.requests.base import Keys

R = TypeVar("R")

_FLAGS: Final = ("shared", "external")
"""Records with one of these are listed for all projects. As a key, its value does not count."""
_NAMES: Final = ("name", "display_name")
_LISTS: Final = ("tags", "group_ids")
"""Keys that match any element of a list."""
_JOINS: Final[Mapping[tuple[type[Any], str], tuple[type[Any], str, str, str]]] = {
    (PortRecord, "address"): (AddressRecord, "address", "owner_id", "id"),
    (PortRecord, "subnet_id"): (AddressRecord, "subnet_id", "owner_id", "id"),
    (SecurityGroupRecord, "rule"): (RuleRecord, "id", "group_id", "id"),
    **{(SubnetRecord, flag): (NetworkRecord, flag, "id", "network_id") for flag in _FLAGS},
}
"""Keys in another table: its kind, the column that is searched, and the two columns that join the tables."""


def candidates(connection: Connection, kind: type[R], project: str, record_id: str, keys: Keys) -> list[R]:
    """The records of that id or these keys, or else of the project, by name. The caller checks who may see each.

    Raises RequestError for a field that is no key.
    """
    if record_id or not (keys or project):
        return store.filtered(connection, kind, id=record_id)
    wanted = grouped(keys or [("project", project)], lambda pair: pair[0])
    values = {field: {value for _, value in pairs if "\0" not in value} for field, pairs in wanted.items()}
    found: list[Any] = []
    if project and values.keys() <= {*_NAMES, *_LISTS, "project"}:
        flags = (flag for flag in _FLAGS if _is_key(kind, flag))
        found += (
            each
            for flag in flags
            for each in _matching(connection, kind, flag, ())
            if not keys or any(_has(each, field, some) for field, some in values.items())
        )
    for field, some in values.items():
        if field in _LISTS and field in store.TABLES[kind].c:
            own = {"project": project} if project else {}
            found += store.find_containing(connection, kind, field, some, **own) if project.isprintable() else []
        elif project and field in _NAMES and _is_key(kind, field):  # many projects use the same names
            found += (each for name in some for each in _named(connection, kind, field, name, project))
        else:
            found += _matching(connection, kind, field, some)
    return sorted({each.id: each for each in found}.values(), key=lambda each: (each.name, each.id))


def _has(record: Any, field: str, values: set[str]) -> bool:
    value: Any = getattr(record, field, ())
    return not values.isdisjoint(value) if field in _LISTS else value in values


def _is_key(kind: type[Any], field: str) -> bool:
    table = store.TABLES[kind]
    keys = (
        each for each in (*table.indexes, *table.constraints) if isinstance(each, Index | ColumnCollectionConstraint)
    )
    return (kind, field) in _JOINS or any(each.columns.keys()[:1] == [field] for each in keys)


def _named(connection: Connection, kind: type[R], field: str, name: str, project: str) -> list[R]:
    return store.all_of(connection, kind, **{field: name, "project": project}) if project.isprintable() else []


def _matching(connection: Connection, kind: type[R], field: str, values: Collection[str]) -> list[R]:
    if not _is_key(kind, field):
        raise RequestError(f"{short(field)!r} is not a key of this list; leave it out")
    if join := _JOINS.get((kind, field)):
        other, searched, theirs, ours = join
        rows = _matching(connection, other, searched, values)
        return store.find_by(connection, kind, ours, {getattr(each, theirs) for each in rows})
    return store.find_by(connection, kind, field, [True] if field in _FLAGS else values)
