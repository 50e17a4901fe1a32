"""Walks through a dump of several databases, and makes the exact copy that a new major version gets.

Problem: a dump mixes statements about roles and databases with the contents of each database. An import and an exact copy
load contents with the same loader, but treat the rest differently. See docs/decisions/dumps-are-loaded-without-rights.md.

Idea: one walk serves both. It gives the global statements to a `Target`, and the others to their database's `Loader`.
Those are held back until the target finds one that is worth a database.

Invariants:
- One database is loaded at a time, in the order of the dump. The first error ends the load.
- An exact copy applies a database's settings and grants after its contents, because they could keep the loading role out.
- An empty export fails the copy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import chain
from typing import Final, Protocol

from scheduler.managed_databases.daemon.errors import GuestError, SqlError
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql import sharing
from scheduler.managed_databases.daemon.postgresql.connection import SUPERUSER, Connection, connect
from scheduler.managed_databases.daemon.postgresql.loading.database import (
    DATABASE_ROLE,
    Loaded,
    Loader,
    Plan,
    failure,
    is_setting,
    open_loader,
)
from scheduler.managed_databases.daemon.postgresql.loading.script import Script, Statement, Switch, name_of

Report = Callable[[str], None]
"""Is told what is being loaded. It may raise GuestError to end the load."""

MEMBERSHIP: Final = r"GRANT \S+ TO \S+"
ABOUT_ROLES: Final = (
    rf"(CREATE|ALTER|DROP|COMMENT ON) ROLE|{MEMBERSHIP}|(GRANT|REVOKE) .* ON PARAMETER \S+ (TO|FROM)"
    r"|SECURITY LABEL FOR \S+ ON ROLE"
)
ABOUT_DATABASES: Final = (
    r"(CREATE|ALTER|DROP|COMMENT ON) DATABASE|ALTER ROLE \S+ IN DATABASE|(GRANT|REVOKE) .* ON DATABASE \S+ (TO|FROM)"
    r"|SECURITY LABEL FOR \S+ ON DATABASE"
)
ABOUT_TABLESPACES: Final = r"(CREATE|ALTER|DROP|COMMENT ON) TABLESPACE|(GRANT|REVOKE) .* ON TABLESPACE \S+ (TO|FROM)"


class Target(Protocol):
    """What an exact copy and an import do differently."""

    def run_global(self, statement: Statement) -> None:
        """Handle a statement about roles, databases or tablespaces."""

    def is_worth_a_database(self, database: str | None, statement: Statement) -> bool:
        """Tell whether this statement begins the load of its database. Until one does, they are held back."""

    def plan(self, database: str | None, encoding: str) -> Plan:
        """Get a database ready to be loaded. `database` is None if the dump does not name it."""

    def note_loaded(self, plan: Plan, loaded: Loaded) -> None:
        """Take note of a database whose load has ended."""


def load_script(machine: Machine, script: Script, target: Target, report: Report) -> None:
    """Run all statements of a dump, each in its database, as the target directs. The first error ends the load."""
    with ExitStack() as sessions:
        database: str | None = None
        loader: Loader | None = None
        held_back: list[Statement] = []
        for item in chain(script, [Switch(None)]):
            if isinstance(item, Switch):
                # pg_dump connects again after it has changed the database's settings.
                if item.database is None or item.database != database:
                    if loader:
                        _finish(loader, target, report)
                    sessions.close()
                    database = item.database
                    loader = None
                    held_back = []
            elif _is_global(item):
                target.run_global(item)
            elif loader:
                report(f"{loader.plan.title}: {item.subject}" if item.subject else loader.plan.title)
                loader.run(item)
            else:
                held_back.append(item)
                is_about_session = is_setting(item) or item.begins("SET|RESET")
                if not is_about_session and target.is_worth_a_database(database, item):
                    plan = target.plan(database, _encoding(held_back))
                    loader = sessions.enter_context(open_loader(machine, plan, script))
                    for statement in held_back:
                        loader.run(statement)


def _finish(loader: Loader, target: Target, report: Report) -> None:
    """End the load of one database, and tell the target its counts."""
    loaded = loader.finish(lambda text: report(f"{loader.plan.title}: {text}"))
    target.note_loaded(loader.plan, loaded)


def _is_global(statement: Statement) -> bool:
    """Tell whether a statement is about roles, databases or tablespaces, and so belongs to no one database."""
    if statement.begins("UPDATE") and statement.tokens[1] == "pg_catalog.pg_database":  # by `pg_dumpall --clean`
        return True
    return statement.begins(f"{ABOUT_ROLES}|{ABOUT_DATABASES}|{ABOUT_TABLESPACES}")


def _encoding(statements: list[Statement]) -> str:
    """Return the client encoding that these statements set last, or UTF8."""
    chosen = [each.tokens[-1].strip("'") for each in statements if each.begins("SET CLIENT_ENCODING")]
    return chosen[-1] if chosen else "UTF8"


def database_named(statement: Statement) -> str:
    """Return the database that a statement of ABOUT_DATABASES is about."""
    return name_of(statement.tokens[statement.words.index("DATABASE") + 1])


def without_grantor(statement: Statement) -> str:
    """Return a grant of membership without `GRANTED BY`. From version 16 on, the grantor needs an option that it lacked."""
    has_grantor = statement.words[-3:-1] == ["GRANTED", "BY"]
    return statement.before(-3) if has_grantor else statement.text


def copy_cluster(machine: Machine, script: Script, report: Report) -> str:
    """Load the output of pg_dumpall into the running cluster, which is new. Returns what was compared, in words."""
    with connect(machine, timeout_s=None) as admin:
        copy = _ExactCopy(machine, admin)
        load_script(machine, script, copy, report)
        if not script.dump_count:
            raise GuestError("the export is empty")
        copy.finish(report)
    return f"{copy.row_count:,} rows in {copy.table_count:,} tables are as in the export"


class _ExactCopy:
    """The `Target` for a new major version. Roles, owners and settings stay as they are."""

    def __init__(self, machine: Machine, admin: Connection) -> None:
        self._machine = machine
        self._admin = admin
        self._properties: dict[str, list[Statement]] = defaultdict(list)
        self.table_count = 0
        self.row_count = 0

    def run_global(self, statement: Statement) -> None:
        """Run a statement about roles or databases. A database's settings and grants are kept until it is loaded."""
        if statement.begins("CREATE ROLE") and name_of(statement.tokens[2]) == SUPERUSER:
            return
        is_needed_now = statement.begins(r"CREATE DATABASE|ALTER DATABASE \S+ OWNER TO")
        if statement.begins(ABOUT_DATABASES) and not is_needed_now:
            self._properties[database_named(statement)].append(statement)  # one could keep the loading role out
        else:
            _run_global(self._admin, statement)

    def is_worth_a_database(self, database: str | None, statement: Statement) -> bool:
        """Return True: an exact copy loads every database."""
        return True

    def plan(self, database: str | None, encoding: str) -> Plan:
        """Return the plan that loads a database under its own name, with its own owners."""
        superusers = self._admin.column("SELECT rolname FROM pg_authid WHERE rolsuper")
        name = database or "postgres"
        return Plan(name, name, superusers, self._properties[name])

    def note_loaded(self, plan: Plan, loaded: Loaded) -> None:
        """Add a database's tables and rows to the totals."""
        self.table_count += loaded.table_count
        self.row_count += loaded.row_count

    def finish(self, report: Report) -> None:
        """Complete the copy: install each database's trigger for sharing, analyze it, and apply its settings and grants."""
        databases = self._admin.query("SELECT datname, pg_get_userbyid(datdba) FROM pg_database WHERE datallowconn")
        for name, owner in databases:
            report(f"{name}: gathering statistics")
            with connect(self._machine, name, timeout_s=None) as inside:
                if DATABASE_ROLE.fullmatch(owner):
                    sharing.install_trigger(inside)
                analyze(inside)
                # Its comment and settings are in its own encoding.
                inside.query("SELECT set_config('client_encoding', current_setting('server_encoding'), false)")
                for statement in self._properties.pop(name, ()):
                    _run_global(inside, statement)
        for statement in chain.from_iterable(self._properties.values()):
            _run_global(self._admin, statement)
        # pg_dumpall leaves their grants out.
        self._admin.query("REVOKE ALL ON DATABASE postgres, template1 FROM PUBLIC")


def _run_global(admin: Connection, statement: Statement) -> None:
    """Run a statement about roles or databases. A grant of membership that fails is repeated without its grantor."""
    try:
        try:
            admin.query(statement.text)
        except SqlError:
            if not statement.begins(MEMBERSHIP):
                raise
            admin.query(without_grantor(statement))
    except SqlError as error:
        raise failure("roles and databases", statement, error) from None


def analyze(inside: Connection) -> None:
    """Gather the planner's statistics. A table whose index needs a search path is left to autovacuum."""
    tables = f"SELECT oid::regclass FROM pg_class WHERE oid >= {sharing.FIRST_USER_OID} AND relkind IN ('r', 'm', 'p')"
    for table in inside.column(tables):
        with suppress(SqlError):
            inside.query(f"ANALYZE {table}")
