"""An import and its clean-up die after each step up to the commit, on this machine's PostgreSQL."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from itertools import count

import pytest

from scheduler.answers.databases import LogicalDatabase
from scheduler.managed_databases.daemon.postgresql.connection import Connection, connect
from scheduler.managed_databases.daemon.postgresql.loading import imports
from scheduler.managed_databases.daemon.postgresql.loading.script import Script
from scheduler.managed_databases.guest_protocol import Add, Login, StartImport
from tests.support.database_daemon import SECRET, LocalDaemon, needs_postgresql

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_postgresql]

DUMP = b"""CREATE ROLE app LOGIN;
CREATE ROLE ann NOLOGIN;
GRANT app TO ann;
GRANT bob TO ann;
CREATE DATABASE first;
ALTER DATABASE first OWNER TO app;
\\connect first
CREATE TABLE public.t (n integer);
ALTER TABLE public.t OWNER TO guessed;
GRANT SELECT ON public.t TO ann;
CREATE DATABASE empty;
ALTER DATABASE empty OWNER TO ann;
ALTER DATABASE empty SET timezone TO 'UTC';
\\connect empty
CREATE TABLE public.t (n integer);
COPY public.t (n) FROM stdin;
7
\\.
"""
CLUSTER = """
    SELECT concat_ws(' ', datname, oid, datacl) FROM pg_database
    UNION ALL SELECT concat_ws(' ', rolname, rolcanlogin, rolpassword) FROM pg_authid
    UNION ALL SELECT concat_ws(' ', roleid, member) FROM pg_auth_members
    UNION ALL SELECT concat_ws(' ', setdatabase, setrole) FROM pg_db_role_setting ORDER BY 1"""
CHANGE = re.compile(r"(CREATE|ALTER|DROP|GRANT|REVOKE|REASSIGN|COPY|SAVEPOINT)\b")


class Death(BaseException):
    """No handler of the daemon catches it."""


def survives(work: Callable[[], object], change_count: int) -> bool:
    """Run the work, which dies after so many statements that change something. Its connections then close."""
    query, counter = Connection.query, count(1)
    thread_id = threading.get_ident()

    def dying(self: Connection, statements: str, *more) -> list[list[str]]:
        rows = query(self, statements, *more)
        if threading.get_ident() == thread_id and CHANGE.match(statements) and next(counter) == change_count:
            raise Death
        return rows

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "query", dying)
        try:
            work()
        except Death:
            return False
    return True


def test_an_import_is_whole_or_absent_wherever_it_dies(shop: LocalDaemon) -> None:
    def cluster() -> list[str]:
        with connect(shop.machine) as connection:
            return connection.column(CLUSTER)

    def load() -> None:
        imports.import_script(shop.machine, Script([DUMP]), StartImport("one"), lambda _: None)

    shop.call(Add((LogicalDatabase("empty"),), (Login("bob", SECRET, ("empty",)),)))
    shop.instance._transfers.clean_up_if_due()  # once after its start, which would strike the imports below
    before = cluster()
    for change_count in count(1):
        assert not survives(load, change_count)
        survives(lambda: imports.clean_up(shop.machine), 1 + change_count % 7)
        imports.clean_up(shop.machine)
        assert shop.sql("ann", "shop", "TABLE t") == 1
        if cluster() != before:
            break
    assert change_count > 30
    assert shop.sql("bob", "empty", "TABLE t") == 7
    assert shop.sql("ann", "first", "SELECT count(*) FROM t") == 0
    assert shop.sql("ann", "empty", "SELECT pg_has_role('bob', 'member') AND current_setting('timezone') = 'UTC'")
    assert not [each for each in cluster() if each.startswith((imports.MARK, imports.LOADER))]
