"""Keeps the sum of the bytes that each project has in the database.

Problem: a request's check can't afford to add up a project's rows. And many statements write rows, also in controllers of
the previous release.

Idea: triggers keep the sums. A row counts for its project, or for that of the row that it is part of (`Stored.part_of`).
SQLite has one row for each project. In PostgreSQL such a row would make a project's transactions wait for each other, so
each change adds a row, and `fold` adds those up. See docs/decisions/projects-have-a-size.md.

Invariant: a sum equals a recount, whether a part is added or deleted before or after its owner.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from sqlalchemy import JSON, BigInteger, Column, Connection, LargeBinary, String, Table, bindparam, func, select

from scheduler.records import store
from scheduler.records.kinds import KINDS
from scheduler.sql import statements
from scheduler.sql.metadata import METADATA

ROW_BYTES: Final = 500
"""What a row counts for its numbers, its ids and its entries in indexes."""
_ID_CHARACTERS_MAX: Final = 64
_PREFIX: Final = "project_bytes_"

PROJECT_BYTES: Final = Table(
    "project_bytes",
    METADATA,
    Column("project", String(255), primary_key=True),
    Column("transaction_id", BigInteger, primary_key=True),
    Column("number", BigInteger, primary_key=True),
    Column("size_bytes", BigInteger, nullable=False),
)
"""The two numbers are 0, except in PostgreSQL's rows that are not folded yet."""

_SUM: Final = func.coalesce(func.sum(PROJECT_BYTES.c.size_bytes), 0)
_OF_PROJECT: Final = select(_SUM).where(PROJECT_BYTES.c.project == bindparam("project"))
_OF_TRANSACTION: Final = _OF_PROJECT.where(PROJECT_BYTES.c.transaction_id == func.txid_current_if_assigned())
_OF_ALL: Final = select(PROJECT_BYTES.c.project, _SUM).group_by(PROJECT_BYTES.c.project)
_ADD: Final = (
    "INSERT INTO project_bytes (project, transaction_id, number, size_bytes) {rows}"
    " ON CONFLICT (project, transaction_id, number)"
    " DO UPDATE SET size_bytes = project_bytes.size_bytes + excluded.size_bytes"
)
"""SQLite needs a WHERE in `rows`, to parse the ON."""


def used_bytes(connection: Connection, project: str) -> int:
    """The bytes that the project has now."""
    return int(statements.stored_rows(connection, _OF_PROJECT, {"project": project})[0][0])


def added_bytes(connection: Connection, project: str) -> int:
    """Return the bytes by which this transaction has changed the project's sum. Only for PostgreSQL."""
    return int(connection.execute(_OF_TRANSACTION, {"project": project}).scalar_one())


def by_project(connection: Connection) -> dict[str, int]:
    """The bytes of each project that has any."""
    return {project: int(size) for project, size in statements.stored_rows(connection, _OF_ALL, {}) if size}


def fold(connection: Connection) -> None:
    """Leave one row for each project that has bytes."""
    if not statements.is_sqlite(connection):
        store.lock_name(connection, PROJECT_BYTES.name)
        changes = "DELETE FROM project_bytes WHERE transaction_id <> 0 RETURNING project, size_bytes"
        sums = "SELECT project, 0, 0, sum(size_bytes) FROM changes GROUP BY project"
        connection.exec_driver_sql(f"WITH changes AS ({changes}) {_ADD.format(rows=sums)}")
    connection.exec_driver_sql("DELETE FROM project_bytes WHERE transaction_id = 0 AND size_bytes = 0")


def install(connection: Connection) -> None:
    """Create the triggers and count all rows, unless the database has this release's triggers already."""
    is_sqlite = statements.is_sqlite(connection)
    triggers = _triggers(is_sqlite)
    if _installed(connection) == triggers.keys():
        return
    uninstall(connection)
    if not is_sqlite:
        connection.exec_driver_sql(f"CREATE SEQUENCE IF NOT EXISTS {_PREFIX}numbers")
    for steps in triggers.values():
        for step in steps:
            connection.exec_driver_sql(step)
    recount(connection)


def uninstall(connection: Connection) -> None:
    """Drop the triggers. A migration must do so before it drops a column or rebuilds a table."""
    drop = "DROP TRIGGER {}" if statements.is_sqlite(connection) else "DROP FUNCTION {} CASCADE"
    for name in sorted(_installed(connection)):
        connection.exec_driver_sql(drop.format(name))


def recount(connection: Connection) -> None:
    """Replace the sums by a count of all rows. Nobody else may write meanwhile."""
    sql = _Sql(statements.is_sqlite(connection))
    connection.execute(PROJECT_BYTES.delete())
    for link in _links():
        project = f"own.{link.project}"
        tables = f"{link.owner} AS own"
        if link.is_part:
            tables += f" JOIN {link.table} AS part ON part.{link.key} = own.id"
        size = sql.size(link.table, "part" if link.is_part else "own")
        sums = f"SELECT {project}, 0, 0, sum({size}) FROM {tables} WHERE {project} <> '' GROUP BY {project}"
        connection.exec_driver_sql(_ADD.format(rows=sums))


def _installed(connection: Connection) -> set[str]:
    if statements.is_sqlite(connection):
        query = "SELECT name FROM sqlite_master WHERE type = 'trigger'"
    else:
        query = "SELECT proname FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid WHERE pg_table_is_visible(tgrelid)"
    return {name for name in connection.exec_driver_sql(query).scalars().all() if name.startswith(_PREFIX)}


class _Link(NamedTuple):
    """How the rows of a table find their project: in the column `project` of the `owner`'s row whose id is in `key`."""

    table: str
    key: str
    owner: str
    project: str

    @property
    def is_part(self) -> bool:
        return self.table != self.owner


@cache
def _links() -> Sequence[_Link]:
    declared = [kind.stored for kind in KINDS if kind.stored]
    owners = {each.table: each.project for each in declared if each.project in METADATA.tables[each.table].c}
    links = [_Link(table, "id", table, project) for table, project in owners.items()]
    for each in declared:
        links += [_Link(each.table, key, owner, owners[owner]) for key, owner in map(str.split, each.part_of)]
    return links


@cache
def _triggers(is_sqlite: bool) -> dict[str, Sequence[str]]:
    """The statements that create each trigger, by its name. A name changes with any of the statements."""
    sql = _Sql(is_sqlite)
    tables = dict.fromkeys(link.table for link in _links())
    drafts = {f"{table}_{event.lower()}": steps for table in tables for event, steps in sql.triggers(table)}
    version = hashlib.sha256(repr(drafts).encode()).hexdigest()[:8]
    named = {f"{_PREFIX}{version}_{name}": steps for name, steps in drafts.items()}
    return {name: [step.format(name=name) for step in steps] for name, steps in named.items()}


class _Sql(NamedTuple):
    """Writes the triggers for one of the two databases."""

    is_sqlite: bool

    def triggers(self, table: str) -> Iterator[tuple[str, Sequence[str]]]:
        """Yield, for each event, the statements that create the table's trigger. They have a gap for its name."""
        keys = sorted({link.key if link.is_part else link.project for link in _links() if link.table == table})
        differences = [f"OLD.{key} <> NEW.{key}" for key in keys]
        differences.append(f"{self.size(table, 'OLD')} <> {self.size(table, 'NEW')}")
        columns = ", ".join(f'"{name}"' for name in sorted({*keys, *(each.name for each in _measured(table))}))
        update = [*self._charges(table, "OLD", "-"), *self._charges(table, "NEW", "+")]
        update += [*self._parts(table, "OLD", "-", if_moved=True), *self._parts(table, "NEW", "+", if_moved=True)]
        yield "UPDATE", self._create(table, f"UPDATE OF {columns}", update, f"WHEN ({' OR '.join(differences)})")
        for event, row, sign in (("INSERT", "NEW", "+"), ("DELETE", "OLD", "-")):
            steps = [*self._charges(table, row, sign), *self._parts(table, row, sign)]
            yield event, self._create(table, event, steps)

    def size(self, table: str, row: str) -> str:
        """An expression for the bytes of a row."""
        lengths = [str(ROW_BYTES)]
        for column in _measured(table):
            value = f'{row}."{column.name}"'
            if self.is_sqlite:
                length = f"length(CAST({value} AS BLOB))"
            else:
                length = f"octet_length({value}{'::text' if isinstance(column.type, JSON) else ''})"
            lengths.append(f"coalesce({length}, 0)" if column.nullable else length)
        return f"({' + '.join(lengths)})"

    def _charges(self, table: str, row: str, sign: str) -> Iterator[str]:
        """Statements that add or subtract the row itself."""
        size = sign + self.size(table, row)
        for link in _links():
            if link.table == table and link.is_part:
                yield self._add(f"own.{link.project}", size, f"FROM {link.owner} AS own", f"own.id = {row}.{link.key}")
            elif link.table == table:
                yield self._add(f"{row}.{link.project}", size, "")

    def _parts(self, table: str, row: str, sign: str, *, if_moved: bool = False) -> Iterator[str]:
        """Statements that add or subtract the parts that the row has at this moment."""
        for link in _links():
            if link.owner == table and link.is_part:
                parts = f"FROM {link.table} AS part WHERE part.{link.key} = {row}.id"
                conditions = [f"OLD.{link.project} <> NEW.{link.project}"] if if_moved else []
                size = f"{sign}(SELECT sum({self.size(link.table, 'part')}) {parts})"
                yield self._add(f"{row}.{link.project}", size, "", *conditions, f"EXISTS (SELECT 1 {parts})")

    def _add(self, project: str, size: str, source: str, *conditions: str) -> str:
        numbers = "0, 0" if self.is_sqlite else f"txid_current(), nextval('{_PREFIX}numbers')"
        where = " AND ".join((f"{project} <> ''", *conditions))
        return _ADD.format(rows=f"SELECT {project}, {numbers}, {size} {source} WHERE {where}")

    def _create(self, table: str, event: str, steps: Sequence[str], condition: str = "") -> Sequence[str]:
        head = f"CREATE TRIGGER {{name}} AFTER {event} ON {table} FOR EACH ROW {condition}"
        body = "".join(f"{step}; " for step in steps)
        if self.is_sqlite:
            return [f"{head} BEGIN {body}END"]
        function = f"{{name}}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}RETURN NULL; END $$"
        return [f"CREATE OR REPLACE FUNCTION {function}", f"{head} EXECUTE FUNCTION {{name}}()"]


def _measured(table: str) -> list[Column[object]]:
    """The columns whose values can be longer than an id."""
    return [
        column
        for column in METADATA.tables[table].c
        if isinstance(column.type, JSON | LargeBinary)
        or (isinstance(column.type, String) and (column.type.length or _ID_CHARACTERS_MAX + 1) > _ID_CHARACTERS_MAX)
    ]
