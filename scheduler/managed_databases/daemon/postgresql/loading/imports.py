"""A user's import: new databases and roles in an instance that serves clients.

Idea: each database is loaded under a hidden name. One transaction then gives all of them their names, and lets the new
roles log in.

Invariants:
- An import is there whole or not at all, also after a crash and in a restore to a moment during it.
- It overwrites nothing. A database of the same name has to be empty. It is renamed, and dropped only if it still is.
- The clean-up drops only what is marked: databases with a hidden name whose role, like each new role, is granted to MARK.
"""

from __future__ import annotations

import os
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final

from scheduler.answers.database_contents import LogicalDatabase
from scheduler.managed_databases.daemon.errors import GuestError, SqlError
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql import contents, sharing
from scheduler.managed_databases.daemon.postgresql.connection import Connection, connect, identifier, literal
from scheduler.managed_databases.daemon.postgresql.loading.cluster import (
    ABOUT_DATABASES,
    ABOUT_ROLES,
    Report,
    database_named,
    load_script,
)
from scheduler.managed_databases.daemon.postgresql.loading.database import DATABASE_ROLE, LOADER, Loaded, Plan
from scheduler.managed_databases.daemon.postgresql.loading.roles import MARK, Roles, short_list
from scheduler.managed_databases.daemon.postgresql.loading.script import Script, Statement, name_of
from scheduler.managed_databases.guest_protocol import StartImport

SYSTEM_DATABASES: Final = ("postgres", "template1")
_LOCALE_OPTIONS: Final = (
    "LOCALE_PROVIDER",
    "LOCALE",
    "LC_COLLATE",
    "LC_CTYPE",
    "ICU_LOCALE",
    "ICU_RULES",
    "BUILTIN_LOCALE",
)
_IN_USE: Final = "55006"
_COMMIT_TRY_COUNT: Final = 5
_MARKED: Final = f"SELECT roleid FROM pg_auth_members WHERE member = to_regrole('{MARK}')"
_HAS_CONTENTS: Final = """
    SELECT FROM pg_namespace n WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' AND (
        nspname <> 'public' OR EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = (n.tableoid, n.oid)))
    UNION ALL SELECT FROM pg_largeobject_metadata
    UNION ALL SELECT FROM pg_foreign_data_wrapper
    UNION ALL SELECT FROM pg_publication
    UNION ALL SELECT FROM pg_extension WHERE extname <> 'plpgsql' LIMIT 1"""


@dataclass(frozen=True)
class Result:
    """What was imported and compared, and what the user should know."""

    text: str
    notes: tuple[str, ...]


@dataclass
class _Database:
    """A database of the dump.

    name         what it will be called
    hidden_name  what it is called until then
    users        the roles that get all rights in it
    properties   the dump's statements about the database itself
    """

    name: str
    hidden_name: str
    role: str
    users: list[str]
    properties: list[Statement] = field(default_factory=list)
    loaded: Loaded = Loaded(0, 0, ())  # noqa: RUF009 (it is frozen)


def import_script(machine: Machine, script: Script, wanted: StartImport, report: Report) -> Result:
    """Import a dump into the running instance, and commit it. Returns a summary, and notes for the user.

    After a failure the caller runs `clean_up`. Only one import may run at a time.
    """
    clean_up(machine)
    with connect(machine, timeout_s=None) as admin:
        admin.query(f"CREATE ROLE {MARK}")
        target = _Import(machine, admin, wanted)
        load_script(machine, script, target, report)
        report("committing")
        return target.commit(has_end_mark=script.dump_count > 0)


def clean_up(machine: Machine) -> None:
    """Drop what an import has made that did not commit. No import may be running."""
    with connect(machine, timeout_s=None) as admin:
        if not admin.query(f"SELECT FROM pg_authid WHERE rolname = '{MARK}'"):
            return
        hidden = f"SELECT datname FROM pg_database WHERE {contents.IS_BEING_IMPORTED} AND datdba IN ({_MARKED})"
        for name in admin.column(hidden):
            admin.query(f"DROP DATABASE {identifier(name)} WITH (FORCE)")
        admin.query(f"DROP ROLE IF EXISTS {LOADER}")
        for role in admin.column(f"SELECT pg_get_userbyid(roleid) FROM ({_MARKED}) AS marked"):
            try:
                admin.query(f"DROP ROLE {identifier(role)}")
            except SqlError as error:  # somebody has given it rights meanwhile, so it stays
                if error.code != "2BP01":
                    raise
        admin.query(f"DROP ROLE {MARK}")


def interrupt(machine: Machine) -> None:
    """End the statement that an import is running."""
    with connect(machine) as admin:
        admin.query(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {contents.IS_BEING_IMPORTED}")


def _is_empty(machine: Machine, database: str) -> bool:
    """Tell whether a database has nothing but an empty schema `public`."""
    with connect(machine, database) as inside:
        return not inside.query(_HAS_CONTENTS)


def _creation_options(statement: Statement | None) -> dict[str, str]:
    """Return the owner, the encoding and the locale of `CREATE DATABASE`, as SQL."""
    if statement is None:
        return {}
    options = {}
    for at, word in enumerate(statement.words[3:-2], 3):
        if word in ("OWNER", "ENCODING", *_LOCALE_OPTIONS) and statement.words[at + 1] == "=":
            options[word] = statement.tokens[at + 2]
    return options


def _is_about_locale(error: SqlError) -> bool:
    """Tell whether CREATE DATABASE has failed for its locale. Only PostgreSQL's text says so."""
    return "locale" in str(error).lower()


class _Import:
    """The `Target` of an import."""

    def __init__(self, machine: Machine, admin: Connection, wanted: StartImport) -> None:
        self._machine = machine
        self._admin = admin
        self._wanted = wanted
        self._roles = Roles(admin)
        self._databases: dict[str | None, _Database] = {}
        self._about_system_databases: dict[str | None, list[Statement]] = defaultdict(list)
        self._notes: list[str] = []

    def run_global(self, statement: Statement) -> None:
        """Handle a statement about roles or databases. Tablespaces, and the statements of `--clean`, are left out."""
        if statement.begins("DROP|UPDATE"):
            return
        if statement.begins(ABOUT_DATABASES):
            self._run_about_database(statement)
        elif statement.begins(ABOUT_ROLES):
            if self._wanted.keeps_owners:
                self._roles.run(statement)
        elif statement.begins("CREATE TABLESPACE"):
            self._notes.append(f"the tablespace {statement.tokens[2]} is left out; its tables are with the others")

    def is_worth_a_database(self, database: str | None, statement: Statement) -> bool:
        """Tell whether this statement begins the load of its database.

        A system database is imported only if it has more than schemas and extensions.
        """
        if database not in SYSTEM_DATABASES:
            return True
        return statement.begins("COPY|INSERT|CREATE (?!SCHEMA |EXTENSION )\\S+") or "lo_create" in statement.text[:40]

    def plan(self, database: str | None, encoding: str) -> Plan:
        """Create the hidden database for this one of the dump, unless it exists, and return the plan for loading it."""
        if database not in self._databases:
            waiting = self._about_system_databases[database]
            creation = next((each for each in waiting if each.begins("CREATE")), None)
            self._create(database, creation, encoding)
            for statement in waiting:
                if statement is not creation:
                    self._run_about_database(statement)
        elif database is None:
            raise GuestError(
                "two of the dumps name no database; import each database by itself, from one dump of its schema and data",
                "invalid",
            )
        made = self._databases[database]
        return Plan(
            name=made.hidden_name,
            title=made.name,
            superusers=self._roles.superusers,
            properties=made.properties,
            heir=made.role,
            keeps_owners=self._wanted.keeps_owners,
            add_role=self._roles.add_missing,
        )

    def note_loaded(self, plan: Plan, loaded: Loaded) -> None:
        """Keep a database's counts for the summary, and note the tables whose row security was forced."""
        (made,) = (each for each in self._databases.values() if each.hidden_name == plan.name)
        made.loaded = loaded
        if loaded.forced_tables:
            tables = short_list(list(loaded.forced_tables))
            self._notes.append(
                f"in {made.name}, row security now binds the owner of these tables of the superuser: {tables}"
            )

    def _run_about_database(self, statement: Statement) -> None:
        """Handle a statement about a database itself: create it, give its owner all rights, or keep a property for later."""
        source = database_named(statement)
        if source in SYSTEM_DATABASES and source not in self._databases:
            self._about_system_databases[source].append(statement)  # it may have nothing to import
        elif statement.begins("CREATE DATABASE"):
            if source in self._databases:
                raise GuestError(f"the dumps have the database {source} twice", "invalid")
            self._create(source, statement, "UTF8")
        elif made := self._databases.get(source):
            if statement.begins(r"ALTER DATABASE \S+ OWNER TO"):
                self._add_owner(made, name_of(statement.tokens[-1]))
            elif self._wanted.keeps_owners or statement.begins("ALTER DATABASE|COMMENT"):
                made.properties.append(statement)

    def _add_owner(self, made: _Database, owner: str) -> None:
        """Give the database's former owner all rights in it."""
        if not self._wanted.keeps_owners or owner in self._roles.superusers:
            return
        users = self._roles.members[owner] if DATABASE_ROLE.fullmatch(owner) else [owner]
        for user in users:
            self._roles.add_missing(user)
            if not contents.RESERVED_USER.fullmatch(user):
                self._admin.query(f"GRANT {made.role} TO {identifier(user)}")
                made.users.append(user)

    def _create(self, source: str | None, creation: Statement | None, encoding: str) -> None:
        """Create the database that the dump calls `source`, under a hidden name and with a role of its own.

        Raises GuestError if a database with its final name exists and is not empty.
        """
        name = self._name_for(source)
        present = {each.name: each for each in contents.databases_of(self._admin)}
        existing = present.get(name)
        if existing and not _is_empty(self._machine, name):
            raise GuestError(
                f"the database {name} is not empty; delete it first, or choose another name with --database", "exists"
            )
        hidden_name = contents.IMPORT_PREFIX + os.urandom(8).hex()
        role = self._roles.add_database_role()
        made = _Database(name, hidden_name, role, users=list(self._roles.demoted))
        statement = self._create_statement(made, creation, existing or LogicalDatabase(name, encoding))
        try:
            self._admin.query(f"{statement} OWNER {made.role}")
        except SqlError as error:
            advice = "; choose a locale such as en_US.UTF-8 with --locale" if _is_about_locale(error) else ""
            raise GuestError(f"the database {name} can't be created: {error}{advice}", error.kind) from None
        self._admin.query(f"REVOKE ALL ON DATABASE {hidden_name} FROM PUBLIC")
        self._databases[source] = made
        if owner := _creation_options(creation).get("OWNER"):  # before version 11, pg_dumpall names it here
            self._add_owner(made, name_of(owner))

    def _name_for(self, source: str | None) -> str:
        """Return the name that a database of the dump gets here. Raises GuestError if there is none, or it can't be used.

        The user's choice comes first. A dump that names no database replaces the instance's only one.
        """
        if self._wanted.database and self._databases:
            raise GuestError("the dump has several databases, so leave out --database", "invalid")
        name = self._wanted.database or source
        if name is None:
            existing = contents.databases_of(self._admin)
            if len(existing) != 1:
                raise GuestError("the dump does not name its database; give it a name with --database", "invalid")
            name = existing[0].name
        elif name in SYSTEM_DATABASES:
            self._notes.append(f"the name {name} is reserved, so that database is called {name}_imported")
            name = f"{name}_imported"
        taken = [each.name for each in self._databases.values()]
        contents.check_new("database", [name], contents.RESERVED_DATABASE, taken)
        return name

    def _create_statement(self, made: _Database, creation: Statement | None, fallback: LogicalDatabase) -> str:
        """Return CREATE DATABASE with the dump's encoding and locale. Plain dumps often state no locale."""
        stated = _creation_options(creation)
        encoding = stated.get("ENCODING", "").strip("'") or fallback.encoding
        options = {option: value for option, value in stated.items() if option in _LOCALE_OPTIONS}
        if creation and "ENCODING" not in stated:
            self._notes.append(f"the dump states no encoding, so {made.name} has {encoding}")
        if self._wanted.locale:
            options = {"LOCALE": literal(self._wanted.locale)}
        if not options:
            collation = fallback.collation or "the default"
            self._notes.append(f"the dump states no locale, so {made.name} sorts by {collation}; --locale chooses one")
            return contents.create_statement(
                self._admin, LogicalDatabase(made.hidden_name, encoding, fallback.collation)
            )
        chosen = " ".join(f"{option} {value}" for option, value in options.items())
        return f"CREATE DATABASE {made.hidden_name} TEMPLATE template0 ENCODING {literal(encoding)} {chosen}"

    def commit(self, *, has_end_mark: bool) -> Result:
        """Give users their rights, and make all databases and roles visible at once. Returns the summary and notes.

        `has_end_mark` says whether the dump had pg_dump's last line.
        """
        if not self._databases and not self._roles.defined:
            raise GuestError("the dump has no database and no role", "invalid")
        if not has_end_mark:
            self._notes.append("the dump lacks pg_dump's comments, so it could not be checked for a missing end")
        for made in self._databases.values():
            self._share(made)
        for try_index in range(_COMMIT_TRY_COUNT):
            try:
                replaced, notes = self._rename_and_commit()
                break
            except SqlError as error:
                self._admin.query("ROLLBACK")
                if error.code != _IN_USE or try_index == _COMMIT_TRY_COUNT - 1:
                    raise
        for name in replaced:
            notes += self._drop_if_empty(name)
        return Result(self._summary(), (*self._roles.notes(), *self._notes, *notes))

    def _share(self, made: _Database) -> None:
        """Give all rights to the dump's owner, and to the users of the empty database that this one replaces."""
        users = contents.users_of(self._admin)
        kept_users = [name for name, granted in users.items() if made.name in granted]
        newcomers = [name for name in kept_users if name not in made.users and name not in self._roles.superusers]
        with connect(self._machine, made.hidden_name, timeout_s=None) as inside:
            for user in (*made.users, *newcomers):
                inside.query(sharing.membership(made.role, user))
            sharing.install_trigger(inside)
        owners = self._admin.column(
            "SELECT DISTINCT pg_get_userbyid(refobjid) FROM pg_shdepend JOIN pg_database d ON d.oid = dbid"
            f" WHERE datname = '{made.hidden_name}' AND deptype = 'o' AND classid <> 'pg_default_acl'::regclass"
        )
        other_owners = [name for name in owners if name != made.role and name not in self._roles.superusers]
        if set(other_owners) - set(newcomers) and newcomers:
            self._notes.append(
                f"in {made.name}, {short_list(newcomers)} can use but not alter what belongs to {short_list(other_owners)}; "
                "`ringstead database user grant` for each of them changes that"
            )
        if not made.users and not newcomers:
            self._notes.append(f"no user has all rights in {made.name}; `ringstead database user grant` gives them")

    def _rename_and_commit(self) -> tuple[list[str], list[str]]:
        """Give the databases their final names and let the new roles log in, in one transaction.

        Returns the new names of the empty databases that were replaced, and notes for the user.
        """
        admin = self._admin
        existing = {each.name for each in contents.databases_of(admin)}
        replaced: list[str] = []
        notes: list[str] = []
        admin.query("BEGIN")
        for made in self._databases.values():
            if made.name in existing:
                if not _is_empty(self._machine, made.name):
                    raise GuestError(f"the database {made.name} was filled during the import", "exists")
                spare_name = f"replaced_{os.urandom(4).hex()}"
                replaced.append(spare_name)
                admin.end_sessions(f"datname = {literal(made.name)}")
                admin.query(f"ALTER DATABASE {identifier(made.name)} RENAME TO {spare_name}")
            admin.query(f"ALTER DATABASE {made.hidden_name} RENAME TO {identifier(made.name)}")
            notes += self._apply_properties(made)
        for statement in self._roles.at_commit:
            admin.query(statement)
        admin.query(f"DROP ROLE {MARK}; COMMIT")
        return replaced, notes

    def _apply_properties(self, made: _Database) -> list[str]:
        """Apply the database's settings and grants, and return notes on those that this instance does not take."""
        admin = self._admin
        name = identifier(made.name)
        notes = []
        admin.query(f"GRANT CONNECT, TEMPORARY ON DATABASE {name} TO PUBLIC")  # the dump's grants expect that
        for statement in made.properties:
            if "IS_TEMPLATE" in statement.words:  # it would not be listed
                continue
            text = statement.replaced(statement.words.index("DATABASE") + 1, name)
            try:
                admin.query(f"SAVEPOINT one; {DATABASE_ROLE.sub(made.role, text)}; RELEASE one")
            except SqlError as error:
                admin.query("ROLLBACK TO one")
                notes.append(f"a setting or grant of {made.name} is left out: {error}")
        # What everybody could do there is for the dump's roles here, and not for the instance's other users.
        guests = {*self._roles.defined, *self._roles_with_rights(made)}
        for privilege in ("CONNECT", "TEMPORARY"):
            is_public = admin.query(
                f"SELECT WHERE has_database_privilege('public', {literal(made.name)}, '{privilege}')"
            )
            if is_public and guests:
                grantees = ", ".join(map(identifier, sorted(guests)))
                admin.query(f"GRANT {privilege} ON DATABASE {name} TO {grantees}")
        admin.query(f"REVOKE ALL ON DATABASE {name} FROM PUBLIC")
        return notes

    def _roles_with_rights(self, made: _Database) -> list[str]:
        """Return the roles that own something in this database, or are granted something there."""
        return self._admin.column(
            "SELECT DISTINCT pg_get_userbyid(refobjid) FROM pg_shdepend JOIN pg_database d ON d.oid = dbid"
            f" WHERE datname = {literal(made.name)} AND refclassid = 'pg_authid'::regclass"
            f" AND refobjid >= {sharing.FIRST_USER_OID}"
        )

    def _drop_if_empty(self, name: str) -> list[str]:
        """Drop a database that was replaced. If it stays, return a note: the import has committed, so this can't fail it."""
        try:
            if _is_empty(self._machine, name):
                contents.delete_database(self._admin, name)
                return []
        except GuestError as error:
            return [f"the empty database that was replaced stays as {name}: {error}"]
        return [f"a client wrote to the database that was replaced, so it stays as {name}"]

    def _summary(self) -> str:
        """Return one line that says what was imported, with the counts of rows and tables."""
        databases = list(self._databases.values())
        if not databases:
            return f"imported the roles {short_list(self._roles.defined)}"
        table_count = sum(each.loaded.table_count for each in databases)
        row_count = sum(each.loaded.row_count for each in databases)
        tables = "1 table" if table_count == 1 else f"{table_count:,} tables"
        rows = "1 row" if row_count == 1 else f"{row_count:,} rows"
        names = short_list([each.name for each in databases])
        return f"imported {names}: {rows} in {tables}, as many as the dump has"
