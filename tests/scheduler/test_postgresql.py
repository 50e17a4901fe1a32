"""The limits on connections to a real PostgreSQL, over TCP."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
import trio
from sqlalchemy import Connection, Engine, event, text
from sqlalchemy.exc import DBAPIError
from structlog.testing import capture_logs
from trio.testing import MockClock

from ringstead.control_data import postgresql as backups
from ringstead.errors import RingsteadError
from scheduler.networks.ports import lock
from scheduler.records.schema import DatabaseUnusable, open_database
from scheduler.service.errors import explain
from scheduler.sql import postgresql as limits
from scheduler.sql.database import open_engine
from tests.scheduler.lifecycle.world import World
from tests.support.cluster import free_port
from tests.support.postgresql import PostgresServer, run_postgresql

pytestmark = pytest.mark.cluster

Connect = Callable[..., Connection]
IDLE = "idle_in_transaction_session_timeout"


@pytest.fixture(scope="module")
def server(real_processes: None) -> Iterator[PostgresServer]:
    """Keepalives mean nothing on the Unix socket of the other tests' server."""
    with run_postgresql(free_port()) as made:
        yield made


@pytest.fixture
def url(server: PostgresServer) -> str:
    """Of an empty database."""
    return server.new_url()


@pytest.fixture
def connect(url: str) -> Iterator[Connect]:
    """Opens a connection as another controller would, with more parameters in the URL."""
    with ExitStack() as stack:

        def opened(parameters: str = "") -> Connection:
            engine = open_engine(url + parameters)
            stack.callback(engine.dispose)
            return stack.enter_context(engine.connect())

        yield opened


def shown(connection: Connection, *names: str) -> list[str]:
    """The session's values of settings."""
    return [connection.scalar(text(f"SHOW {name}")) for name in names]


def keepalive_idle_s(connection: Connection) -> int:
    """Of the client's socket."""
    with socket.fromfd(connection.connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as own:
        assert own.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        return own.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)


def test_both_ends_have_limits(connect: Connect) -> None:
    """They outlast a rollback, and long work lifts them for one transaction only."""
    connection = connect()
    connection.rollback()
    limits.allow_long_work(connection)
    assert shown(connection, IDLE, "lock_timeout", "statement_timeout") == ["10min", "0", "0"]
    connection.commit()
    assert shown(connection, *limits.SESSION_SETTINGS) == ["20s", "30s", "1min", "10", "5", "3", "25000"]
    assert keepalive_idle_s(connection) == 10


def test_the_operators_values_win(connect: Connect) -> None:
    """Those of the URL and of the database, also in long work; the other limits stay."""
    first = connect()
    first.execute(text(f"ALTER DATABASE {first.engine.url.database} SET statement_timeout = '7min'"))
    first.commit()
    connection = connect("&keepalives_idle=77&options=-c%20lock_timeout%3D5s")
    assert shown(connection, "lock_timeout", "statement_timeout", IDLE) == ["5s", "7min", "20s"]
    limits.allow_long_work(connection)
    assert shown(connection, "lock_timeout", "statement_timeout", IDLE) == ["5s", "7min", "10min"]
    assert keepalive_idle_s(connection) == 77


def test_a_silent_controller_loses_its_lock(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    """The waiter gets it. The silent one is told when it wakes, and can go on."""
    waiter = connect()
    monkeypatch.setitem(limits.SESSION_SETTINGS, IDLE, "300ms")
    silent = connect()
    lock(silent)
    lock(waiter)
    with pytest.raises(DBAPIError) as failed:
        silent.commit()
    assert "the controller's database" in str(explain(failed.value))
    silent.rollback()
    assert silent.scalar(text("SELECT 1")) == 1


def test_a_lock_that_is_not_given_up_is_one_clear_line(connect: Connect) -> None:
    """For whoever asked."""
    lock(connect())
    with pytest.raises(DBAPIError) as failed:
        lock(connect("&options=-c%20lock_timeout%3D50ms"))
    assert str(explain(failed.value)).endswith("timed out (canceling statement due to lock timeout); try again")


def test_a_starting_controller_tries_again_after_a_timeout(url: str, connect: Connect) -> None:
    """It starts once the lock is free."""
    engine, holder = open_database(url + "&options=-c%20lock_timeout%3D50ms"), connect()
    controller = World(engine=engine).controller("one")
    holder.execute(text("LOCK TABLE tasks"))

    async def start() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(release)
            await nursery.start(controller.run)
            nursery.cancel_scope.cancel()

    async def release() -> None:
        while not logs:
            await trio.sleep(0.1)
        holder.rollback()

    with capture_logs() as logs:
        trio.run(start, clock=MockClock(autojump_threshold=0))
    engine.dispose()
    assert "lock timeout" in logs[0]["reason"]


def test_migrations_backups_and_restores_may_take_long(url: str) -> None:
    """Each of their statements on our tables runs without the limit."""
    seen = set()

    def note(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
        if connection.dialect.name == "postgresql" and "tasks" in statement:
            setting = connection.connection.driver_connection.execute("SHOW statement_timeout").fetchone()[0]
            seen.add((statement.split()[0], setting))

    event.listen(Engine, "before_cursor_execute", note)
    try:
        open_database(url).dispose()
        backups.load(url, backups.dump(url))
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    assert {("CREATE", "0"), ("SELECT", "0"), ("DELETE", "0")} <= seen
    assert {setting for _, setting in seen} == {"0"}


def test_sql_ascii_is_refused(server: PostgresServer) -> None:
    """By a controller and by a restore. An operator who has set the client's encoding keeps a working database."""
    url = server.new_url("ENCODING SQL_ASCII LOCALE 'C'")
    with pytest.raises(DatabaseUnusable, match=r"SQL_ASCII.* `createdb --encoding UTF8"):
        open_database(url)
    with pytest.raises(RingsteadError, match="SQL_ASCII"):
        backups.has_records(url)
    open_database(url + "&client_encoding=utf8").dispose()
