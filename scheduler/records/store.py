"""Records read and written: one function for each thing that is done to a table, whichever it is.

Every function works in the caller's transaction, so that what belongs together (a server's state and its task's stage) is
committed together. None of them decides anything.

Names are looked up exactly; an id is as good as a name, and an id's beginning of at least eight characters, too, as long as
it is the only one.

Statements are built once for each shape and take their values as parameters: building one costs more than running it.
"""

from __future__ import annotations

import dataclasses
import json
import typing
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from enum import Enum
from functools import cache
from typing import Any, Final, TypeVar

from sqlalchemy import (
    Connection,
    Executable,
    Integer,
    Row,
    String,
    Table,
    bindparam,
    delete,
    func,
    insert,
    or_,
    select,
    update,
)
from sqlalchemy.exc import IntegrityError

from ringstead_common.messages import short
from scheduler.errors import SchedulerError
from scheduler.records import tables
from scheduler.records.kinds import KINDS
from scheduler.records.mapping.decoding import from_values as from_values
from scheduler.records.mapping.decoding import row_reader, stored_row_reader
from scheduler.records.types import (
    TaskRecord,
)
from scheduler.sql import statements

R = TypeVar("R")
"""The record of a kind in `scheduler.records.kinds`."""

TABLES: Final = tables.TABLES
NOUNS: Final[Mapping[type[Any], str]] = {kind.record: kind.noun for kind in KINDS if kind.stored}
PREFIX_CHARACTERS_MIN: Final = 8
_ID_CHARACTERS: Final = 36
_SEARCHES_MAX: Final = 32
"""Texts in one `find_containing`. Each makes the statement deeper, which SQLite limits."""

Watcher = Callable[[Connection, type[Any] | None, str], None]
"""Is told the kind and id of a record that is used, and may raise. Without a kind, the id is used in another way."""
_WATCHER: Final[ContextVar[Watcher | None]] = ContextVar("watcher", default=None)


class NoSuchRecord(SchedulerError):
    """The caller's: nothing is called that."""


class NoSuchName(NoSuchRecord):
    """The caller's: `project` has no record of this `kind` and `name`. Another project may have one."""

    def __init__(self, kind: type[Any], name: str, project: str, advice: str = "") -> None:
        super().__init__(f"there is no {NOUNS[kind]} {short(name)!r}" + (f"; {advice}" if advice else ""))
        self.kind = kind
        self.name = name
        self.project = project


class AmbiguousName(SchedulerError):
    """The caller's: several things are called that; their ids tell them apart."""


class NameTaken(SchedulerError):
    """The caller's: something is called that already."""


@contextmanager
def watching(watcher: Watcher | None) -> Iterator[None]:
    """Report what this task's transactions write or pass to `note_use`, instead of to the present watcher."""
    token = _WATCHER.set(watcher)
    try:
        yield
    finally:
        _WATCHER.reset(token)


def note_use(connection: Connection, kind: type[Any] | None, record_id: str | int, name: str | None = None) -> None:
    """Tell the watcher. A `name` that is an id would keep others from using that id, so it counts too."""
    if watcher := _WATCHER.get():
        watcher(connection, kind, str(record_id))
        if name and len(name) == _ID_CHARACTERS and name.isprintable():
            watcher(connection, None, name)


def add(connection: Connection, record: R) -> None:
    """Insert it. NameTaken where its name or id is in use."""
    note_use(connection, type(record), getattr(record, "id", ""), getattr(record, "name", None))
    try:
        # In PostgreSQL a statement that fails ends the whole transaction.
        with nullcontext() if statements.is_sqlite(connection) else connection.begin_nested():
            statements.write(connection, _insert(TABLES[type(record)]), _columns(record))
    except IntegrityError:
        name = getattr(record, "name", "") or getattr(record, "id", "")
        noun = NOUNS[type(record)]
        raise NameTaken(f"there is {'an' if noun[0] in 'aeio' else 'a'} {noun} {name!r} already") from None


def add_task(connection: Connection, record: TaskRecord) -> TaskRecord:
    """Insert a task; it comes back with its number."""
    note_use(connection, None, record.subject)
    values = _columns(record)
    del values["id"]
    key = connection.execute(_insert(tables.TASKS), values).inserted_primary_key
    assert key is not None
    return dataclasses.replace(record, id=int(key[0]))


def change(connection: Connection, kind: type[R], record_id: str | int, **changes: Any) -> bool:
    """Update these columns of a row; whether there is one."""
    note_use(connection, kind, record_id, changes.get("name"))
    table = TABLES[kind]
    values = {name: _plain(value) for name, value in changes.items()}
    return bool(statements.write(connection, _update(table), {**values, "record_id": record_id}))


def remove(connection: Connection, kind: type[R], record_id: str | int) -> bool:
    """Delete a row; whether there was one."""
    note_use(connection, kind, record_id)
    return bool(statements.write(connection, _delete(TABLES[kind]), {"record_id": record_id}))


def find(connection: Connection, kind: type[R], record_id: str | int, *, lock: bool = False) -> R | None:
    """The record of that id, or None. With `lock` nobody else changes it in this transaction's time."""
    found = _records(connection, kind, _select(TABLES[kind], "id", lock=lock), {"id": record_id})
    return found[0] if found else None


def find_all(connection: Connection, kind: type[R], ids: Collection[str | int]) -> list[R]:
    """The records of those ids that exist, in any order."""
    return find_by(connection, kind, "id", ids)


def find_by(connection: Connection, kind: type[R], column: str, wanted: Collection[str | int]) -> list[R]:
    """The records that have one of these values in the column, in any order."""
    queries = _lookup(TABLES[kind], key=column).queries(wanted)
    return [record for query, values in queries for record in _records(connection, kind, query, values)]


def find_containing(
    connection: Connection, kind: type[R], column: str, wanted: Collection[str], /, **where: str
) -> list[R]:
    """Return the records of `all_of` that have one of these texts in the column's list, in any order.

    No index covers a list. But the database searches its JSON text much faster than records are built.
    """
    if not (texts := set(wanted)):
        return []
    if len(texts) > _SEARCHES_MAX:
        found = all_of(connection, kind, **where)
    else:
        values = {f"text{index}": json.dumps(text) for index, text in enumerate(texts)}
        found = _records(connection, kind, _select_containing(TABLES[kind], column, (*values,), *where), values | where)
    return [record for record in found if not texts.isdisjoint(getattr(record, column))]


def all_of(connection: Connection, kind: type[R], /, **where: Any) -> list[R]:
    """All records of a kind (with these values in these columns), in the order of names or ids."""
    values = {name: _plain(value) for name, value in where.items()}
    return _records(connection, kind, _select(TABLES[kind], *where), values)


def filtered(connection: Connection, kind: type[R], **filters: str) -> list[R]:
    """`all_of` for the filters of a list request. An empty filter matches every record.

    An API finds one resource by a list with the filter `id`. So it reads one row, and shows exactly what the list would.
    """
    if not all(value.isprintable() for value in filters.values()):  # PostgreSQL refuses NUL
        return []
    return all_of(connection, kind, **{name: value for name, value in filters.items() if value})


def of_project(connection: Connection, kind: type[R], project: str = "", record_id: str = "") -> list[R]:
    """`filtered` with positional arguments, for `Database.read_cached`."""
    return filtered(connection, kind, project=project, id=record_id)


def names_of(connection: Connection, kind: type[R], ids: Collection[str]) -> dict[str, str]:
    """The names by id, for those of these ids that exist."""
    return texts_of(connection, kind, "name", ids)


def texts_of(connection: Connection, kind: type[R], column: str, ids: Collection[str]) -> dict[str, str]:
    """Read one column by id, for those of these ids that exist."""
    return dict(_lookup(TABLES[kind], "id", column).rows(connection, ids))


def count_of(connection: Connection, kind: type[R], /, **where: Any) -> int:
    values = {name: _plain(value) for name, value in where.items()}
    return int(statements.stored_rows(connection, _count(TABLES[kind], *where), values)[0][0])


def get(connection: Connection, kind: type[R], record_id: str | int, *, lock: bool = False) -> R:
    """The record of an id that another record has. NoSuchRecord."""
    found = find(connection, kind, record_id, lock=lock)
    if found is None:
        raise NoSuchRecord(f"there is no {NOUNS[kind]} {record_id!r}")
    return found


def matching(connection: Connection, kind: type[R], name: str, project: str = "", *, lock: bool = False) -> list[R]:
    """The records that are called so, or have that id, or whose id begins so."""
    if not name or len(name) > 255 or not name.isprintable():
        return []
    query = _select_named(
        TABLES[kind], by_prefix=len(name) >= PREFIX_CHARACTERS_MIN, in_project=bool(project), lock=lock
    )
    return _records(connection, kind, query, {"name": name, "length": len(name), "project": project})


def named(connection: Connection, kind: type[R], name: str, project: str = "", *, lock: bool = False) -> R:
    """The record that has that id, or else is called so, or else whose id begins so. NoSuchRecord, AmbiguousName.

    What belongs to a project is looked up through `scheduler.transactions.references`.
    """
    table = TABLES[kind]

    def exactly(column: str) -> list[R]:
        if column not in table.c or not name or not name.isprintable():
            return []
        where = {column: name, "project": project} if project and "project" in table.c else {column: name}
        return _records(connection, kind, _select(table, *where, lock=lock), where)

    found = exactly("id") or exactly("name") or matching(connection, kind, name, project, lock=lock)
    if not found:
        raise NoSuchName(kind, name, project)
    if len(found) > 1:
        ids = ", ".join(str(getattr(row, "id", "")) for row in found)
        raise AmbiguousName(f"{len(found)} {NOUNS[kind]}s are called {name!r}; use the id: {ids}")
    return found[0]


def lock_name(connection: Connection, name: str) -> None:
    """Keep others who lock this name waiting until the transaction ends; for rows that may not exist yet."""
    if connection.dialect.name == "postgresql":
        connection.execute(select(func.pg_advisory_xact_lock(func.hashtext(name))))


def from_row(kind: type[R], row: Row[Any]) -> R:
    record: R = row_reader(typing.cast("Any", kind), *row._fields)(row)
    return record


def _records(connection: Connection, kind: type[R], query: Executable, values: Mapping[str, Any]) -> list[R]:
    read = _whole_row_reader(typing.cast("Any", kind), statements.is_sqlite(connection))
    return list(map(read, statements.stored_rows(connection, query, values)))


@cache
def _whole_row_reader(kind: Any, is_sqlite: bool) -> Callable[..., Any]:
    return stored_row_reader(kind, TABLES[kind]) if is_sqlite else row_reader(kind, *TABLES[kind].c.keys())


@cache
def _lookup(table: Table, *columns: str, key: str = "id") -> statements.Lookup:
    return statements.Lookup(select(*table.c[columns]) if columns else select(table), table.c[key])


@cache
def _insert(table: Table) -> Executable:
    return insert(table)


@cache
def _update(table: Table) -> Executable:
    return update(table).where(table.c.id == bindparam("record_id"))


@cache
def _delete(table: Table) -> Executable:
    return delete(table).where(table.c.id == bindparam("record_id"))


@cache
def _count(table: Table, *where: str) -> Executable:
    return select(func.count()).select_from(table).where(*(table.c[name] == bindparam(name) for name in where))


@cache
def _select(table: Table, *where: str, lock: bool = False) -> Executable:
    order = [table.c.name, table.c.id] if "name" in table.c else [table.c.id]
    query = select(table).where(*(table.c[name] == bindparam(name) for name in where)).order_by(*order)
    return query.with_for_update() if lock else query


@cache
def _select_containing(table: Table, column: str, names: tuple[str, ...], *where: str) -> Executable:
    """Build the query for rows whose column contains a text.

    Both databases have `replace`, and unlike LIKE it has no special characters.
    """
    text = table.c[column].cast(String)
    contains = or_(*(func.replace(text, bindparam(name, type_=String), "") != text for name in names))
    return select(table).where(contains, *(table.c[name] == bindparam(name) for name in where))


@cache
def _select_named(table: Table, *, by_prefix: bool, in_project: bool, lock: bool) -> Executable:
    name = bindparam("name", type_=String)
    conditions = [table.c[column] == name for column in ("id", "name") if column in table.c]
    if by_prefix:
        conditions.append(func.substr(table.c.id, 1, bindparam("length", type_=Integer)) == name)
    query = select(table).where(or_(*conditions))
    if in_project and "project" in table.c:
        query = query.where(table.c.project == bindparam("project"))
    return query.with_for_update() if lock else query


def _columns(record: Any) -> dict[str, Any]:
    return {field.name: _plain(getattr(record, field.name)) for field in dataclasses.fields(record)}


def _plain(value: Any) -> Any:
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, (str, int, float)):
        return value
    if isinstance(value, tuple):
        return list(value)
    if isinstance(value, Mapping):
        return dict(value)
    return value
