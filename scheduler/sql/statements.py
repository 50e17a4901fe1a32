"""Runs statements that were built once, without SQLAlchemy's work for each call.

Problem: SQLite finds a row in 10 µs, and SQLAlchemy spends ten times as long around it. A new server takes a hundred
statements.

Idea: SQLAlchemy still writes the SQL and says how each value is converted, but only once. The text then goes straight to
the driver, in the caller's transaction. PostgreSQL's round trip costs more than all this, so it takes the ordinary way.

Invariant: rows, row counts and errors are those of `Connection.execute`, and its listeners see every statement.
"""

from __future__ import annotations

import json
import sqlite3
from collections import namedtuple
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple

import orjson
from sqlalchemy import JSON, ColumnElement, Connection, Executable, FunctionElement, Select, Text, bindparam, cast
from sqlalchemy.dialects import sqlite
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.compiler import compiles

Converter = Callable[[Any], Any]

IDS_MAX: Final = 500
"""Ids in one IN (…): old versions of SQLite take 999 parameters."""
STATEMENTS_MAX: Final = 1024
"""Kept in compiled form, here and by each SQLite connection."""


def parse_json(text: str) -> Any:
    """Parse JSON with orjson, or else with `json`.

    orjson is several times faster, but refuses some of what `json` has written: Infinity, and lone surrogates.
    """
    try:
        return orjson.loads(text)
    except orjson.JSONDecodeError:
        return json.loads(text)


_SQLITE: Final = sqlite.dialect(json_deserializer=parse_json, dbapi=sqlite3, paramstyle="qmark")


def is_sqlite(connection: Connection) -> bool:
    """Return whether the database is SQLite. If not, it is PostgreSQL."""
    return connection.dialect.name == "sqlite"


def write(connection: Connection, statement: Executable, values: Mapping[str, Any]) -> int:
    """Run an INSERT, UPDATE or DELETE. Returns how many rows an UPDATE or DELETE has matched."""
    compiled = _compiled(statement, *values) if _can_bypass(connection) else None
    return connection.execute(statement, values).rowcount if compiled is None else compiled.run(connection, values)[1]


def rows(connection: Connection, query: Executable, values: Mapping[str, Any]) -> Sequence[Any]:
    """The result of a SELECT, as named tuples."""
    if not is_sqlite(connection):
        return connection.execute(query, values).all()
    return list(map(_row_maker(query), stored_rows(connection, query, values)))


def stored_rows(connection: Connection, query: Executable, values: Mapping[str, Any]) -> list[tuple[Any, ...]]:
    """Run a query like `rows`, but return plain tuples.

    SQLite's have JSON as text and booleans as numbers: see `sqlite_decoder`.
    """
    if _can_bypass(connection) and (compiled := _compiled(query, *values)):
        return compiled.run(connection, values)[0]
    with connection.execute(query, values) as result:
        return list(result.cursor.fetchall() if is_sqlite(connection) else map(tuple, result))


def sqlite_decoder(column: ColumnElement[Any]) -> Converter | None:
    """What turns the column's stored value into Python's; None if they are the same."""
    return column.type.dialect_impl(_SQLITE).result_processor(_SQLITE, None)


class JsonArray(FunctionElement[str]):
    """Columns as the text of one JSON array. The driver takes longer for each column than the database does.

    A JSON column appears as its text, and SQLite rounds floats to 15 digits.
    """

    type = Text()
    name = "json_array"
    inherit_cache = True


@compiles(JsonArray)
def _json_array(array: JsonArray, compiler: Any, **options: Any) -> str:
    if compiler.dialect.name == "sqlite":
        return f"json_array({compiler.process(array.clauses, **options)})"
    columns = (cast(each, Text) if isinstance(each.type, JSON) else each for each in array.clauses)
    return f"json_build_array({', '.join(compiler.process(each, **options) for each in columns)})::text"


class CommaList(FunctionElement[str]):
    """An aggregate: the texts of all rows, joined by commas. SQLAlchemy's `aggregate_strings` is rendered anew each time."""

    type = Text()
    name = "comma_list"
    inherit_cache = True


@compiles(CommaList)
def _comma_list(texts: CommaList, compiler: Any, **options: Any) -> str:
    function = "group_concat" if compiler.dialect.name == "sqlite" else "string_agg"
    return f"coalesce({function}({compiler.process(texts.clauses, **options)}, ','), '')"


class Lookup:
    """A query for the rows of some ids. The list is padded to a power of two, so that a few statements serve all lengths."""

    def __init__(self, statement: Select[Any], column: ColumnElement[Any]) -> None:
        @cache
        def for_count(count: int) -> tuple[Executable, list[str]]:
            names = [f"id{index}" for index in range(count)]
            return statement.where(column.in_([bindparam(name, type_=column.type) for name in names])), names

        self._for_count = for_count

    def queries(self, ids: Collection[Any]) -> Iterator[tuple[Executable, dict[str, Any]]]:
        """Yield statements with their values, which together find the row of each id once."""
        ordered = sorted(set(ids))
        for start in range(0, len(ordered), IDS_MAX):
            part = ordered[start : start + IDS_MAX]
            query, names = self._for_count(1 << (len(part) - 1).bit_length())
            yield query, dict(zip(names, part + part, strict=False))

    def rows(self, connection: Connection, ids: Collection[str]) -> Iterator[Any]:
        """The rows of these ids; rows of one id come in the statement's order."""
        for query, values in self.queries(ids):
            yield from rows(connection, query, values)


def _can_bypass(connection: Connection) -> bool:
    return is_sqlite(connection) and connection.in_transaction() and not connection.dispatch.before_cursor_execute


class _Compiled(NamedTuple):
    """SQL, and for each of its parameters the name and the value that the statement itself gives it."""

    sql: str
    names: Sequence[str]
    constants: Sequence[Any]
    encoders: Sequence[tuple[int, Converter]]

    def run(self, connection: Connection, values: Mapping[str, Any]) -> tuple[list[tuple[Any, ...]], int]:
        parameters = list(map(values.get, self.names, self.constants))
        for index, encode in self.encoders:
            parameters[index] = encode(parameters[index])
        driver: Any = connection.connection.dbapi_connection
        try:
            cursor = driver.execute(self.sql, parameters)
            return cursor.fetchall(), cursor.rowcount
        except sqlite3.Error as error:
            raise DBAPIError.instance(self.sql, tuple(parameters), error, sqlite3.Error) from error


@lru_cache(STATEMENTS_MAX)
def _compiled(statement: Any, *given: str) -> _Compiled | None:
    """Compile a statement for SQLite.

    Return None if SQLAlchemy must expand a list, compute a default or report a missing value at each call.
    """
    compiled = statement.compile(dialect=_SQLITE, column_keys=list(given))
    binds = [(name, compiled.binds[name]) for name in compiled.positiontup]
    if compiled.prefetch or compiled.post_compile_params or compiled.literal_execute_params:
        return None
    if any(bind.callable or (bind.required and name not in given) for name, bind in binds):
        return None
    encoders = [bind.type.dialect_impl(_SQLITE).bind_processor(_SQLITE) for _, bind in binds]
    return _Compiled(
        compiled.string,
        [name for name, _ in binds],
        [bind.value for _, bind in binds],
        [(index, encode) for index, encode in enumerate(encoders) if encode],
    )


@lru_cache(STATEMENTS_MAX)
def _row_maker(query: Any) -> Converter:
    columns = query.selected_columns
    kind = namedtuple("Row", columns.keys(), rename=True)  # type: ignore[misc]
    decoders = [(index, decode) for index, decode in enumerate(map(sqlite_decoder, columns)) if decode]

    def make(stored: Sequence[Any]) -> Any:
        values = list(stored)
        for index, decode in decoders:
            values[index] = decode(values[index])
        return tuple.__new__(kind, values)

    return make
