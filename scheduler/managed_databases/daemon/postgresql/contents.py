"""Users and databases.

Problem: access is given for a whole database, but in PostgreSQL each object has one owner, who may be deleted.

Idea: each database belongs to a role of its own that can't log in, and only that role's members may connect. A user with
access is a member, and `sharing` gives that role what is made there. All of this is in PostgreSQL's catalog, so backups
have it. If a grant can't hand over all objects in time, a file on the volume reminds `resume_sharing` of the rest.

Invariants:
- Calls make one change at a time.
- A deleted user's objects go to their database's role. The superuser would run the user's functions with its own rights.
- A user stays listed until the last step of its deletion, so an interrupted one can be repeated.
- A password is set only as a SCRAM verifier.
"""

from __future__ import annotations

import math
import os
import re
import time
from collections.abc import Collection, Iterable
from threading import Lock
from typing import Any, Final

from ringstead_common.control_characters import C0, has_control
from scheduler.answers.database_contents import DatabaseUser, LogicalDatabase
from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.machine import Machine, replace_file
from scheduler.managed_databases.daemon.postgresql import sharing
from scheduler.managed_databases.daemon.postgresql.connection import SUPERUSER, Connection, connect, identifier, literal
from scheduler.managed_databases.daemon.postgresql.sharing import OWNER_PREFIX
from scheduler.managed_databases.guest_protocol import (
    Add,
    ChangeUser,
    DeleteDatabase,
    DeleteUser,
    GuestCall,
    ListDatabases,
    ListUsers,
    SetRoot,
)

ROOT: Final = "root"
"""A second name of the superuser, which Trove's clients use."""
IMPORT_PREFIX: Final = "ringstead_import_"
_HIDDEN_NAME: Final = IMPORT_PREFIX + "[0-9a-f]{16}"
IS_BEING_IMPORTED: Final = f"datname ~ '^{_HIDDEN_NAME}$'"
SHARE_S_MAX: Final = 15.0
"""How long a call hands objects over. It has to be answered within a minute."""
NAME_BYTES_MAX: Final = 63
RESERVED_USER: Final = re.compile(rf"(?s){SUPERUSER}|{ROOT}|public|none|(pg_|{OWNER_PREFIX}).*")
RESERVED_DATABASE: Final = re.compile(f"postgres|template[01]|{_HIDDEN_NAME}")
_VERIFIER: Final = re.compile(r"SCRAM-SHA-256\$\d+:[A-Za-z0-9+/=]+\$[A-Za-z0-9+/]{43}=:[A-Za-z0-9+/]{43}=")
_LISTED: Final = f"NOT datistemplate AND datname <> 'postgres' AND NOT {IS_BEING_IMPORTED}"
_OWN_SCHEMA: Final = "nspname !~ '^pg_' AND nspname <> 'information_schema'"
_READ_OTHER_PAGES: Final = """
    CREATE FUNCTION pg_temp.read(regclass, text, text, int8, int8) RETURNS int8 AS 'pg_prewarm', 'pg_prewarm' LANGUAGE C;
    SELECT sum(pg_temp.read(oid, 'buffer', 'main', NULL, NULL)) FROM pg_class
    WHERE relkind IN ('i', 'm', 't') AND relpersistence <> 't'"""
"""Reads the pages of indexes, materialized views and long values. A temporary function leaves no extension behind."""


class Contents:
    """Lists and changes the instance's users and databases, one change at a time."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._changing = Lock()
        self._share_until_s = 0.0
        self._unshared_folder = machine.volume / "unshared"

    def close_system_databases(self) -> None:
        """Keep ordinary users out of `postgres` and `template1`. That happens only once for each new cluster."""
        with connect(self._machine) as connection:
            if connection.query("SELECT FROM pg_database WHERE datname = 'postgres' AND datacl IS NULL"):
                connection.query("REVOKE ALL ON DATABASE postgres, template1 FROM PUBLIC")

    def answer(self, call: GuestCall[Any]) -> object:
        """Handle a call about users, databases or the superuser's password. Only the listings return something."""
        with connect(self._machine) as connection:
            if isinstance(call, ListUsers):
                users = users_of(connection)
                return tuple(DatabaseUser(name, tuple(granted)) for name, granted in users.items())
            if isinstance(call, ListDatabases):
                return databases_of(connection)
            with self._changing:
                self._share_until_s = time.monotonic() + SHARE_S_MAX
                match call:
                    case Add():
                        self._add(connection, call)
                    case ChangeUser():
                        self._change_user(connection, call)
                    case DeleteUser():
                        self._delete_user(connection, call.name)
                    case DeleteDatabase():
                        delete_database(connection, call.name)
                    case SetRoot():
                        _set_root(connection, call.verifier)
        return None

    def check(self) -> str:
        """Read every table and index, so that their checksums are verified. Returns the counts of what was read, in words.

        It uses no SELECT, whose planning can call a user's function with the superuser's rights.
        """
        with connect(self._machine) as connection:
            names = _connectable(connection)
            database_count = len(_owners(connection))
        table_count = 0
        for name in names:
            with connect(self._machine, name, timeout_s=None) as connection:
                tables = connection.query(
                    f"SELECT c.oid::regclass, {_OWN_SCHEMA} FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace"
                    " WHERE relkind = 'r' AND relpersistence <> 't'"
                )
                for table, is_own in tables:
                    connection.query(f"COPY {table} TO '/dev/null'")
                    if is_own == "t":
                        table_count += 1
                connection.query(_READ_OTHER_PAGES)
        databases_text = "1 database" if database_count == 1 else f"{database_count} databases"
        tables_text = "1 table" if table_count == 1 else f"{table_count} tables"
        return f"{databases_text}, {tables_text}"

    def _add(self, connection: Connection, call: Add) -> None:
        """Create the call's databases and users, and give each user its databases. All is checked before any change."""
        existing = _owners(connection)
        roles = _role_names(connection)
        databases = [each.name for each in call.databases]
        users = [each.name for each in call.users]
        check_new("database", databases, RESERVED_DATABASE, () if call.exist_ok else existing)
        check_new("user", users, RESERVED_USER, () if call.exist_ok else roles)
        available = {*existing, *databases}
        if not call.exist_ok:
            for user in call.users:
                _check_present("database", user.databases, available)
        logins = []
        for user in call.users:
            verb = "ALTER" if user.name in roles else "CREATE"
            logins.append(f"{verb} ROLE {identifier(user.name)} LOGIN {_password(user.verifier)}")
        _create_databases(connection, [each for each in call.databases if each.name not in existing])
        for name in databases:
            self._ensure_database_role(connection, name)
        connection.query("; ".join(logins))
        for user in call.users:
            for name in available.intersection(user.databases):
                self._grant(connection, user.name, name)

    def _ensure_database_role(self, connection: Connection, database: str) -> str:
        """Return the role that owns the database. A database without one gets it now, and its owner becomes a member."""
        former = _owners(connection)[database]
        if former.startswith(OWNER_PREFIX):
            return former
        role = OWNER_PREFIX + os.urandom(6).hex()
        name = identifier(database)
        statements = [
            f"CREATE ROLE {role}",
            f"ALTER DATABASE {name} OWNER TO {role}",
            f"REVOKE ALL ON DATABASE {name} FROM PUBLIC",
        ]
        if connection.query(f"SELECT FROM pg_authid WHERE rolname = {literal(former)} AND NOT rolsuper"):
            statements.append(f"GRANT {role} TO {identifier(former)}")
        connection.query("; ".join(statements))
        return role

    def _grant(self, connection: Connection, user: str, database: str) -> None:
        """Give a user all rights in a database. Objects that are in use, or too many for one call, follow later."""
        role = self._ensure_database_role(connection, database)
        with connect(self._machine, database) as inside:
            inside.query(sharing.membership(role, user))
            sharing.install_trigger(inside)
            if not sharing.share(inside, self._share_until_s):
                self._unshared_folder.mkdir(exist_ok=True)
                reminder = self._unshared_folder / f"{os.urandom(8).hex()}.name"
                replace_file(reminder, database.encode())

    def _revoke(self, connection: Connection, user: str, database: str) -> None:
        """Shut a user out of a database. Its objects go to the other users, unless they are in use."""
        role = self._ensure_database_role(connection, database)
        connection.query(f"REVOKE {identifier(role)} FROM {identifier(user)}")
        connection.query(f"REVOKE ALL ON DATABASE {identifier(database)} FROM {identifier(user)}")
        connection.end_sessions(f"usename = {literal(user)} AND datname = {literal(database)}")
        with connect(self._machine, database) as inside:
            sharing.hand_over_objects_of(inside, user, role, self._share_until_s)

    def resume_sharing(self) -> None:
        """Hand the objects that a grant has left over to their database's role. Raises GuestError while some are in use."""
        in_use = []
        for reminder in self._unshared_folder.glob("*.name"):
            database = reminder.read_text()
            try:
                with connect(self._machine, database) as inside:
                    is_done = sharing.share(inside, math.inf)
            except GuestError as error:
                if error.kind != "missing":
                    raise
                is_done = True
            if is_done:
                reminder.unlink()
            else:
                in_use.append(database)
        if in_use:
            raise GuestError(f"tables of {min(in_use)} are in use, so not all of its users can alter them yet")

    def _change_user(self, connection: Connection, call: ChangeUser) -> None:
        """Grant and revoke a user's databases, and then change its password and name, as far as the call asks."""
        owners = _owners(connection)
        user = identifier(call.name)
        _check_present("user", [call.name], users_of(connection))
        _check_present("database", (*call.granted, *call.revoked), owners)
        statements = [f"ALTER ROLE {user} {_password(call.verifier)}"] if call.verifier else []
        if call.new_name not in ("", call.name):
            check_new("user", [call.new_name], RESERVED_USER, _role_names(connection))
            statements.append(f"ALTER ROLE {user} RENAME TO {identifier(call.new_name)}")
        for name in call.granted:
            self._grant(connection, call.name, name)
        for name in call.revoked:
            self._revoke(connection, call.name, name)
        connection.query("; ".join(statements))

    def _delete_user(self, connection: Connection, name: str) -> None:
        """End a user's sessions, give its objects to the roles of their databases, and drop it."""
        _check_present("user", [name], users_of(connection))
        user = identifier(name)
        # The user stays listed until it is dropped, so that an interrupted deletion can be repeated.
        connection.query(f"ALTER ROLE {user} PASSWORD NULL")
        connection.end_sessions(f"usename = {literal(name)}")
        used = connection.column(
            "SELECT datname FROM pg_database d WHERE EXISTS (SELECT FROM pg_shdepend JOIN pg_roles r ON r.oid = refobjid"
            f" WHERE rolname = {literal(name)} AND (dbid = d.oid OR (dbid = 0 AND objid = d.oid)))"
        )
        # Never to the superuser: a function of the user's would then run with its rights.
        heirs = {each: self._ensure_database_role(connection, each) for each in used if each in _owners(connection)}
        for database, heir in heirs.items():
            with connect(self._machine, database) as inside:
                sharing.keep_policies_in_force(inside, name)
                inside.query(f"REASSIGN OWNED BY {user} TO {identifier(heir)}; DROP OWNED BY {user}")
        connection.query(f"DROP ROLE {user}")


def check_new(noun: str, names: list[str], reserved: re.Pattern[str], existing: Collection[str]) -> None:
    """Raise GuestError if a name of a new user or database is malformed, reserved, taken or given twice."""
    for name in names:
        has_valid_length = 0 < len(name.encode()) <= NAME_BYTES_MAX
        if not has_valid_length or has_control(name, C0):
            raise GuestError(f"a {noun}'s name has 1 to {NAME_BYTES_MAX} bytes and no control character", "invalid")
        if reserved.fullmatch(name):
            raise GuestError(f"the {noun} name {name!r} is reserved", "invalid")
        if name in existing or names.count(name) > 1:
            raise GuestError(f"there is a {noun} {name!r} already", "exists")


def _check_present(noun: str, names: Iterable[str], existing: Collection[str]) -> None:
    """Raise GuestError unless all of these users or databases exist."""
    for name in names:
        if name not in existing:
            raise GuestError(f"there is no {noun} {name!r}", "missing")


def _password(verifier: str) -> str:
    """Return the clause `PASSWORD '...'` for a SCRAM verifier.

    Raises GuestError for any other text, which PostgreSQL would take for the password itself.
    """
    if not _VERIFIER.fullmatch(verifier):
        raise GuestError("that is no SCRAM verifier", "invalid")
    return f"PASSWORD {literal(verifier)}"


def _role_names(connection: Connection) -> list[str]:
    """Return the names of all roles, PostgreSQL's and our own among them."""
    return connection.column("SELECT rolname FROM pg_roles")


def _owners(connection: Connection) -> dict[str, str]:
    """Return the owner of each database that users see, by the database's name."""
    rows = connection.query(f"SELECT datname, pg_get_userbyid(datdba) FROM pg_database WHERE {_LISTED}")
    return {name: owner for name, owner in rows}  # noqa: C416 (a row is a list)


def _connectable(connection: Connection) -> list[str]:
    """Return the databases that accept connections, except templates and those that are being imported."""
    condition = f"datallowconn AND NOT datistemplate AND NOT {IS_BEING_IMPORTED}"
    return connection.column(f"SELECT datname FROM pg_database WHERE {condition}")


def users_of(connection: Connection) -> dict[str, list[str]]:
    """Return the instance's ordinary users by name, each with the databases in which it has all rights."""
    users: dict[str, list[str]] = {}
    for name, database in connection.query(
        f"SELECT rolname, datname FROM pg_roles r LEFT JOIN pg_database ON {_LISTED} AND pg_has_role(r.oid, datdba, 'USAGE')"
        f" WHERE rolcanlogin AND rolname NOT IN ('{SUPERUSER}', '{ROOT}') AND rolname !~ '^{OWNER_PREFIX}' ORDER BY 1, 2"
    ):
        granted = users.setdefault(name, [])
        if database:
            granted.append(database)
    return users


def databases_of(connection: Connection) -> tuple[LogicalDatabase, ...]:
    """Return the databases that users see, with their encodings, collations and sizes."""
    # PostgreSQL 17 has renamed the column of the ICU locale.
    rows = connection.query(
        "SELECT datname, pg_encoding_to_char(encoding),"
        " coalesce(to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale', datcollate), pg_database_size(oid)"
        f" FROM pg_database d WHERE {_LISTED} ORDER BY 1"
    )
    return tuple(LogicalDatabase(name, encoding, collation, int(size or 0)) for name, encoding, collation, size in rows)


def create_statement(connection: Connection, database: LogicalDatabase) -> str:
    """Return the statement that creates a database. A language's collation comes from ICU."""
    encoding = database.encoding or "UTF8"
    collation = database.collation
    statement = f"CREATE DATABASE {identifier(database.name)} TEMPLATE template0 ENCODING {literal(encoding)}"
    is_utf8 = encoding.upper().replace("-", "") in ("UTF8", "UNICODE")
    if collation in ("C", "POSIX") or not is_utf8:
        statement += " LOCALE 'C'"
    language = collation.partition(".")[0].replace("_", "-")
    if language in ("", "C", "POSIX"):
        return statement
    icu_name = f"{language}-x-icu"
    if not connection.query(f"SELECT FROM pg_collation WHERE collname = {literal(icu_name)}"):
        raise GuestError(f"there is no collation {collation!r}; use C, C.UTF-8 or a language such as en-US", "invalid")
    return f"{statement} LOCALE_PROVIDER icu ICU_LOCALE {literal(language)}"


def _create_databases(connection: Connection, databases: Iterable[LogicalDatabase]) -> None:
    """Create all of these databases. If one fails, drop the earlier ones again."""
    statements = {each.name: create_statement(connection, each) for each in databases}
    created = []
    try:
        for name, statement in statements.items():
            connection.query(statement)
            created.append(name)
    except GuestError:
        for name in created:
            delete_database(connection, name)
        raise


def delete_database(connection: Connection, name: str) -> None:
    """Drop a database, even with clients in it. Its role goes too, unless something else depends on that."""
    owners = _owners(connection)
    _check_present("database", [name], owners)
    connection.query(f"DROP DATABASE {identifier(name)} WITH (FORCE)")
    role = literal(owners[name])
    is_used = connection.query(f"SELECT FROM pg_shdepend JOIN pg_roles r ON r.oid = refobjid WHERE rolname = {role}")
    if owners[name].startswith(OWNER_PREFIX) and not is_used:
        connection.query(f"DROP ROLE {identifier(owners[name])}")


def _set_root(connection: Connection, verifier: str) -> None:
    """Set the password of `postgres` and `root`. An empty verifier removes it, and ends their clients' sessions."""
    password = _password(verifier) if verifier else "PASSWORD NULL"
    verb = "ALTER" if connection.query(f"SELECT FROM pg_roles WHERE rolname = '{ROOT}'") else "CREATE"
    connection.query(f"ALTER ROLE {SUPERUSER} {password}; {verb} ROLE {ROOT} SUPERUSER LOGIN {password}")
    if not verifier:
        connection.end_sessions(f"usename IN ('{SUPERUSER}', '{ROOT}')")
