"""Connections to PostgreSQL that cannot hold a lock, or wait for one, for ever.

Problem: PostgreSQL keeps a session's locks until it notices that the client is gone. With the kernel's keepalives that takes
over two hours for a machine that lost power, and it never happens for a frozen process. All other controllers wait.

Idea: the server ends a transaction that is silent for longer than any of ours, and both ends probe the connection. The
limits are set after connecting, not as startup options: that shows which values the operator has chosen, and those win.

Invariant: a silent holder of a lock is ended before its waiters give up.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any, Final

from sqlalchemy import Connection, Dialect, Engine, create_engine, event, text

SESSION_SETTINGS: Final[Mapping[str, str]] = {
    "idle_in_transaction_session_timeout": "20s",
    "lock_timeout": "30s",
    "statement_timeout": "60s",
    "tcp_keepalives_idle": "10s",
    "tcp_keepalives_interval": "5s",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "25s",
}
"""The server's side. Keepalives are not sent while data is unacknowledged; the last setting covers that case."""
CLIENT_SETTINGS: Final[Mapping[str, int]] = {
    "connect_timeout": 10,
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 25_000,
}
"""libpq's side, for a server that has died. In seconds, but the last in milliseconds."""
LONG_WORK_SETTINGS: Final[Mapping[str, str]] = {
    "idle_in_transaction_session_timeout": "10min",
    "lock_timeout": "0",
    "statement_timeout": "0",
}
TIMEOUT_SQLSTATES: Final = frozenset({"25P03", "55P03", "57014"})
"""The timeouts of an idle transaction, a lock and a statement. The transaction was rolled back."""

_WANTED: Final = (
    "pg_settings JOIN unnest(CAST({0} AS text[]), CAST({1} AS text[])) AS wanted (name, value) USING (name)"
)
# postgresql.conf is for all of a server's clients, and hosted servers set idle limits of a day there.
_SET_UNLESS_CHOSEN: Final = (
    f"SELECT set_config(name, value, false) FROM {_WANTED.format('%s', '%s')}"
    " WHERE source NOT IN ('client', 'user', 'database', 'database user')"
)
_SET_OURS_FOR_TRANSACTION: Final = text(
    f"SELECT set_config(name, value, true) FROM {_WANTED.format(':names', ':values')} WHERE source = 'session'"
)


def open_postgresql(url: str) -> Engine:
    """An engine whose connections have the limits. Connecting to a SQL_ASCII database raises DBAPIError."""
    engine = create_engine(url, pool_pre_ping=True)

    # Not the event `connect`: SQLAlchemy's own first query comes before it, and fails on SQL_ASCII with a TypeError.
    @event.listens_for(engine, "do_connect")
    def connect(dialect: Dialect, _record: Any, arguments: list[Any], from_url: dict[str, Any]) -> Any:
        connection = dialect.connect(*arguments, **{**CLIENT_SETTINGS, **from_url})
        try:
            _prepare(connection, dialect.loaded_dbapi.OperationalError)
        except BaseException:
            connection.close()
            raise
        return connection

    return engine


def allow_long_work(connection: Connection) -> None:
    """Lift the limits until this transaction ends: for migrations, backups and restores. Does nothing in SQLite."""
    if connection.dialect.name == "postgresql":
        wanted = {"names": list(LONG_WORK_SETTINGS), "values": list(LONG_WORK_SETTINGS.values())}
        connection.execute(_SET_OURS_FOR_TRANSACTION, wanted)


def _prepare(connection: Any, refusal: type[Exception]) -> None:
    # The client's encoding is the database's, unless the operator has set one with which text can be read.
    if connection.info.parameter_status("client_encoding") == "SQL_ASCII":
        raise refusal(
            "its encoding is SQL_ASCII, and Ringstead needs UTF8: create it with"
            " `createdb --encoding UTF8 --template template0 NAME`"
        )
    with closing(connection.cursor()) as cursor:
        cursor.execute(_SET_UNLESS_CHOSEN, (list(SESSION_SETTINGS), list(SESSION_SETTINGS.values())))
    connection.commit()
