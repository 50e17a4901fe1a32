"""Loads the part of a dump that is inside one database, and compares the counts of its rows.

Problem: loading a table runs its checks, generated columns and functions, which any user of the old database has written.
Run by the superuser, they can do anything. `SET ROLE` is no protection, because a function can reset it.

Idea: an ordinary role logs in for the purpose, and makes and owns everything. The superuser runs only what evaluates no
expression, and what was a superuser's own. Owners and grants follow at the end, and the role is dropped.

Invariants:
- An error alone never makes the superuser run a statement, because a function can raise any error.
- The loading role never owns a schema, so it can't swap what the superuser has made.
- Nothing that the loading role has made goes to a superuser.
"""

from __future__ import annotations

import math
import pickle
import re
import tempfile
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import IO, Final

from scheduler.managed_databases.daemon.errors import GuestError, SqlError
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql import sharing
from scheduler.managed_databases.daemon.postgresql.connection import SESSION, Connection, connect, identifier, literal
from scheduler.managed_databases.daemon.postgresql.loading.script import Script, Statement, name_of

LOADER: Final = f"{sharing.OWNER_PREFIX}loader"
DATABASE_ROLE: Final = re.compile(rf"{sharing.OWNER_PREFIX}[0-9a-f]{{12}}")
_LOCK_COUNT_MAX: Final = 100
"""More objects get their owner in several transactions, because one can hold only so many locks."""
_DENIED: Final = "42501"
_UNKNOWN_OBJECT: Final = "42704"
_NOT_SUPPORTED: Final = "0A000"
_NOT_IN_THE_PATH: Final = ("42883", "42P01", _UNKNOWN_OBJECT)

_WITHOUT_EXPRESSIONS: Final = (
    "COMMENT ON|SECURITY LABEL|CREATE SCHEMA|CREATE (OR REPLACE )?(TRUSTED )?(PROCEDURAL )?LANGUAGE"
    "|(CREATE|ALTER) (FOREIGN DATA WRAPPER|SERVER|USER MAPPING|ACCESS METHOD|TRANSFORM|CAST|PUBLICATION|SUBSCRIPTION"
    "|OPERATOR (CLASS|FAMILY)|TEXT SEARCH (PARSER|TEMPLATE))"
    r"|CREATE TYPE \S+(?= $| \()|ALTER TABLE \S+ (DISABLE|ENABLE) TRIGGER ALL"
)
"""The superuser runs these. `CREATE TYPE` without `AS` makes a base type."""
_RIGHTS: Final = "GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|(SET|RESET) SESSION AUTHORIZATION"
_AFTER_RIGHTS: Final = "(CREATE|ALTER|COMMENT ON) EVENT TRIGGER|REFRESH MATERIALIZED VIEW"
"""A refresh runs as the view's owner, who needs the grants."""
_CLEANING: Final = r"DROP|ALTER (FOREIGN )?(TABLE|DOMAIN) .* DROP (CONSTRAINT|DEFAULT)"
"""`pg_dump --clean` begins with these, and a new database needs none."""
_SKIPPED_SETTINGS: Final = "SET (DEFAULT_TABLESPACE|DEFAULT_WITH_OIDS)"
_USER_SCHEMAS: Final = "FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'"
_SEARCH_EVERYWHERE: Final = (
    "SELECT pg_catalog.set_config('search_path', pg_catalog.string_agg(pg_catalog.quote_ident(nspname), ',' ORDER BY"
    f" pg_catalog.array_position(pg_catalog.current_schemas(false), nspname), nspname <> 'public'), false) {_USER_SCHEMAS}"
)
"""The present path stays first, because dumps from before version 10 name their tables through it."""
_OPEN_TO_THE_LOADER: Final = f"""
    SELECT format('GRANT ALL ON SCHEMA %I TO {LOADER}', nspname) {_USER_SCHEMAS}
    UNION ALL SELECT format('GRANT USAGE ON FOREIGN SERVER %I TO {LOADER}', srvname) FROM pg_foreign_server
    UNION ALL SELECT format('GRANT REFERENCES ON %s TO {LOADER}', oid::regclass) FROM pg_class
    WHERE oid >= {sharing.FIRST_USER_OID} AND relkind IN ('r', 'p') AND relowner <> '{LOADER}'::regrole"""


@dataclass(frozen=True)
class Plan:
    """How one database is loaded.

    name, title   its name now, and in messages
    superusers    the roles that were superusers where the dump was made
    heir          gets what belonged to a superuser or to nobody; empty in an exact copy
    properties    the dump's statements about the database itself, whose settings are in force during the load
    add_role      makes a role that the dump uses but lacks, and tells whether it could
    """

    name: str
    title: str
    superusers: Collection[str]
    properties: Sequence[Statement]
    heir: str = ""
    keeps_owners: bool = True
    add_role: Callable[[str], bool] = lambda name: False


@dataclass(frozen=True)
class Loaded:
    """What was loaded into one database.

    `forced_tables` had row security and were a superuser's. Their policies now bind their new owner too.
    """

    table_count: int
    row_count: int
    forced_tables: tuple[str, ...]


def is_setting(statement: Statement) -> bool:
    """Tell whether a statement changes a setting of the session."""
    if statement.begins("SET SESSION AUTHORIZATION"):
        return False
    return statement.begins("SET") or _called_function(statement) == "set_config"


def failure(place: str, statement: Statement, error: GuestError) -> GuestError:
    """Return an error that names the database and the object. It quotes no string of the statement."""
    head = statement.tokens[:6]
    without_strings = [token for token in head if "'" not in token and "$" not in token]
    subject = statement.subject or " ".join(without_strings)
    context = error.context.partition("\n")[0] if isinstance(error, SqlError) else ""
    text = f"{place}: {subject[:100]}: {error}"
    return GuestError(f"{text} ({context[:120]})" if context else text, error.kind)


def _called_function(statement: Statement) -> str:
    """Return the name of the function in a statement such as `SELECT pg_catalog.setval(...)`. Empty for other statements."""
    is_call = statement.begins(r"SELECT \S+ \(")
    return statement.tokens[1].removeprefix("pg_catalog.") if is_call else ""


def _changed_relation(statement: Statement) -> str:
    """Return the table or index that the statement fills or alters, as it is written."""
    if statement.begins("COPY"):
        return statement.tokens[1]
    if statement.begins(r"ALTER TABLE ONLY \S+"):
        return statement.tokens[3]
    if statement.begins(r"(INSERT INTO|ALTER TABLE|ALTER INDEX) \S+"):
        return statement.tokens[2]
    return ""


def _needs_superuser(statement: Statement) -> bool:
    """Tell whether a statement creates a function that only a superuser can make, or that an event trigger will run."""
    if statement.begins("CREATE AGGREGATE"):
        state_types = [_token_after(statement, word, "=") for word in ("STYPE", "MSTYPE")]
        return any(each in ("internal", '"internal"') for each in state_types)
    if not statement.begins("CREATE (OR REPLACE )?(FUNCTION|PROCEDURE)"):
        return False
    if statement.begins(r"CREATE FUNCTION \S+ \( \) RETURNS") and "event_trigger" in statement.tokens[6]:
        return name_of(statement.tokens[6]) == "event_trigger"
    if "LANGUAGE" not in statement.words:
        return False
    # pg_dump writes the keyword in upper case, and a parameter of that name in lower case.
    searched = statement.tokens if "LANGUAGE" in statement.tokens else statement.words
    at = searched.index("LANGUAGE")
    language = name_of(statement.tokens[at + 1].strip("'"))
    return language in ("c", "internal") or "LEAKPROOF" in statement.tokens[at : at + 8]


def _token_after(statement: Statement, *words: str) -> str:
    """Return the token after the first occurrence of these words, or an empty one."""
    for at in range(len(statement.words) - len(words)):
        if tuple(statement.words[at : at + len(words)]) == words:
            return statement.tokens[at + len(words)]
    return ""


def _parameters_of(statement: Statement) -> list[str]:
    """Return the parameters that a function sets while it runs. Whoever made it was allowed to set them."""
    if not statement.begins("CREATE (OR REPLACE )?(FUNCTION|PROCEDURE)"):
        return []
    words = statement.words
    clause_starts = [at for at in range(len(words) - 2) if words[at] == "SET" and words[at + 2] == "TO"]
    return [statement.tokens[at + 1] for at in clause_starts]


def _settings_in(properties: Sequence[Statement]) -> Iterator[Statement]:
    """Yield a database's own settings as SET, except those that would disturb the load."""
    for statement in properties:
        if statement.begins(r"ALTER DATABASE \S+ SET \S+ TO"):
            name = name_of(statement.tokens[4]).lower()
            if name not in (*SESSION, "session_authorization"):
                yield Statement(statement.text.removeprefix(statement.before(3)))


def _missing_role(error: SqlError) -> str | None:
    """Return the role that an error says does not exist, if it says that. Only PostgreSQL's text names the role."""
    found = re.fullmatch('role "(.*)" does not exist', str(error))
    return found[1] if found else None


class _Postponed:
    """Statements for later, in a file: a dump can have millions."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def add(self, statement: Statement) -> None:
        """Append a statement to the file."""
        pickle.dump((statement.text, statement.subject), self._file)

    def __iter__(self) -> Iterator[Statement]:
        """Yield the statements in the order in which they were added."""
        self._file.seek(0)
        with suppress(EOFError):
            while True:
                yield Statement(*pickle.load(self._file))


@contextmanager
def open_loader(machine: Machine, plan: Plan, script: Script) -> Iterator[Loader]:
    """Create the loading role, connect as it and as the superuser, and yield a Loader. `Loader.finish` drops the role."""
    with ExitStack() as stack:
        admin = stack.enter_context(connect(machine, plan.name, timeout_s=None))
        admin.query(f"CREATE ROLE {LOADER} LOGIN; GRANT ALL ON DATABASE {identifier(plan.name)} TO {LOADER}")
        admin.query(
            f"ALTER ROLE {LOADER} SET log_statement = none; ALTER ROLE {LOADER} SET log_min_duration_statement = -1"
        )
        ordinary = stack.enter_context(connect(machine, plan.name, timeout_s=None, user=LOADER))
        owners_file = stack.enter_context(tempfile.TemporaryFile(dir=machine.home))
        rights_file = stack.enter_context(tempfile.TemporaryFile(dir=machine.home))
        yield Loader(plan, script, admin, ordinary, _Postponed(owners_file), _Postponed(rights_file))


class Loader:
    """Runs the statements of one database, each in the superuser's session (`admin`) or the loading role's (`ordinary`).

    `owners` and `rights` keep the changes of owner and the grants for `finish`.
    """

    def __init__(
        self,
        plan: Plan,
        script: Script,
        admin: Connection,
        ordinary: Connection,
        owners: _Postponed,
        rights: _Postponed,
    ) -> None:
        self.plan = plan
        self._script = script
        self._admin = admin
        self._ordinary = ordinary
        self._owners = owners
        self._rights = rights
        self._expected_rows: Counter[str] = Counter()
        self._full_names: dict[str, str] = {}
        self._superuser_tables: list[str] = []
        self._has_begun = False
        self._is_authorized_as_other = False
        (self._loader_pid,) = ordinary.column("SELECT pg_backend_pid()")
        self._grant_loader_access()
        for setting in _settings_in(plan.properties):
            with suppress(SqlError):  # it may name something that is not loaded yet
                self._set(setting)
        # The last commit of the load waits for all earlier ones.
        self.run(Statement("SET synchronous_commit = off"))
        self.run(Statement("SET transaction_timeout = 0"))

    def run(self, statement: Statement) -> None:
        """Run or postpone the dump's next statement. Raises GuestError, which names the database and the object."""
        with self._errors_about(statement):
            if is_setting(statement):
                self._set(statement)
            elif statement.begins("BEGIN|COMMIT"):
                pass  # two sessions can't share a transaction
            elif statement.begins(_CLEANING) and not self._has_begun:
                pass
            elif statement.begins("ALTER") and statement.words[-3:-1] == ["OWNER", "TO"]:
                self._postpone_owner(statement)
            elif statement.begins(_RIGHTS):
                self._postpone_right(statement)
            elif statement.begins(_AFTER_RIGHTS):
                self._rights.add(statement)
            else:
                if not statement.begins("SELECT"):
                    self._has_begun = True
                self._run_now(statement)

    def finish(self, report: Callable[[str], None]) -> Loaded:
        """End the load: compare each table's count of rows with the dump's, apply owners and grants, and drop the role."""
        for table, row_count in self._expected_rows.items():
            report(f"counting the rows of {table}")
            with self._errors_about(Statement("", f"table {table}")):
                self._compare(table, row_count)
        report("applying owners and grants")
        self._admin.query(f"SELECT pg_catalog.pg_terminate_backend({self._loader_pid}, 60000)")
        for statement in self._owners:
            with self._errors_about(statement):
                self._change_owner(statement)
        with self._errors_about(Statement("", "its remaining objects")):
            self._drop_loader()
            if self.plan.heir:  # the superuser's views and functions go on reading the other roles' tables
                sharing.grant_all(self._admin, math.inf)
        for statement in self._rights:
            if statement.begins("REFRESH"):
                report(statement.subject)
            with self._errors_about(statement):
                self._apply_right(statement)
        forced_tables = self._force_row_security()
        rows = self._expected_rows
        return Loaded(table_count=len(rows), row_count=rows.total(), forced_tables=forced_tables)

    @contextmanager
    def _errors_about(self, statement: Statement) -> Iterator[None]:
        """Make each GuestError in the block name the database and this statement's object."""
        try:
            yield
        except GuestError as error:
            raise failure(f"database {self.plan.title}", statement, error) from None

    def _set(self, statement: Statement) -> None:
        """Apply a setting to both sessions. The dump may be from a version that has other settings."""
        if statement.begins(_SKIPPED_SETTINGS):
            return
        for session in (self._admin, self._ordinary):
            try:
                session.query(statement.text)
            except SqlError as error:
                if error.code not in (_UNKNOWN_OBJECT, _DENIED):
                    raise
        if statement.begins("SET SEARCH_PATH"):  # before version 10, names were not qualified
            self._full_names.clear()
            self._owners.add(statement)
            self._rights.add(statement)

    def _postpone_owner(self, statement: Statement) -> None:
        """Keep an `ALTER ... OWNER TO` for the end, unless the plan drops owners.

        A superuser gets only what a superuser has made, in an exact copy, and at once. Its other tables are only noted.
        """
        owner = name_of(statement.tokens[-1])
        if not self.plan.keeps_owners:
            return
        if statement.begins(_AFTER_RIGHTS):
            self._rights.add(statement)
        elif owner not in self.plan.superusers:
            self._owners.add(statement)
        elif statement.owner == owner and not self.plan.heir:  # the superuser has just made it
            self._change_owner(statement)
        elif statement.begins("ALTER TABLE"):
            self._superuser_tables.append(self._full_name(statement.tokens[2]))

    def _postpone_right(self, statement: Statement) -> None:
        """Keep a statement about privileges for the end, unless the plan drops owners and grants."""
        if not self.plan.keeps_owners:
            return
        if statement.begins("(SET|RESET) SESSION AUTHORIZATION"):
            self._is_authorized_as_other = statement.begins("SET")
        self._rights.add(statement)

    def _run_now(self, statement: Statement) -> None:
        """Run a statement as the loading role, or as the superuser where that is safe or unavoidable."""
        if self._is_authorized_as_other:
            raise GuestError(
                "the dump was made with --use-set-session-authorization; make it without, or import it with --no-owner",
                "invalid",
            )
        stays_with_superuser = statement.owner in self.plan.superusers and not self.plan.heir
        called = _called_function(statement)
        is_harmless = statement.begins(_WITHOUT_EXPRESSIONS) or called == "setval"
        if statement.begins("CREATE SCHEMA"):
            self._create_schema(statement)
        elif called in ("lo_open", "lowrite", "lo_close"):
            self._write_large_object(statement, called)
        elif is_harmless or _needs_superuser(statement) or stays_with_superuser:
            self._execute(self._admin, statement)
        else:
            self._run_as_loader(statement)

    def _create_schema(self, statement: Statement) -> None:
        """Create a schema as the superuser, and let the loading role use it. `public` may exist already."""
        schema = statement.tokens[5 if statement.begins("CREATE SCHEMA IF NOT EXISTS") else 2]
        if name_of(schema) == "public":
            self._admin.query("CREATE SCHEMA IF NOT EXISTS public")
        else:
            self._execute(self._admin, statement)
            if self.plan.heir:  # the dump's own owner follows, if it names one
                self._owners.add(Statement(f"ALTER SCHEMA {schema} OWNER TO {self.plan.heir}", statement.subject))
        self._admin.query(f"GRANT ALL ON SCHEMA {schema} TO {LOADER}")

    def _write_large_object(self, statement: Statement, called: str) -> None:
        """Run one call that opens, writes or closes a large object, in one transaction for each object.

        The superuser does that, because it may write any of them. It runs no code of a user.
        """
        if called == "lo_open":
            self._admin.query("BEGIN")
        self._admin.query(statement.text)
        if called == "lo_close":
            self._admin.query("COMMIT")

    def _run_as_loader(self, statement: Statement) -> None:
        """Run a statement as the loading role. If it misses a name or a right, retry with a wider path or more rights.

        The superuser fills its own tables.
        """
        if statement.begins("COPY"):  # its data can't be sent twice, so it gets the wide path at once
            if self._belongs_to_superuser(statement.tokens[1]):
                self._execute(self._admin, statement)
                return
            with _searching_everywhere(self._ordinary):
                self._execute(self._ordinary, statement)
            return
        try:
            self._execute(self._ordinary, statement)
        except SqlError as error:
            if error.code in _NOT_IN_THE_PATH:  # the body of a function has a name without a schema
                with _searching_everywhere(self._ordinary):
                    self._execute(self._ordinary, statement)
            elif error.code == _DENIED:
                self._run_denied(statement)
            else:
                raise

    def _run_denied(self, statement: Statement) -> None:
        """Repeat a statement that was denied to the loading role, after granting that role what it may have lacked.

        If it is denied again, the superuser runs it, but only if it creates an extension or changes a superuser's table.
        """
        self._grant_loader_access()
        parameters = ", ".join(_parameters_of(statement))
        try:
            if parameters:
                self._admin.query(f"GRANT SET ON PARAMETER {parameters} TO {LOADER}")
            self._execute(self._ordinary, statement)
        except SqlError as error:
            relation = _changed_relation(statement)
            is_for_superuser = statement.begins("CREATE EXTENSION") or self._belongs_to_superuser(relation)
            if error.code != _DENIED or not is_for_superuser:
                raise
            self._execute(self._admin, statement)
        if parameters:
            self._admin.query(f"REVOKE SET ON PARAMETER {parameters} FROM {LOADER}")

    def _grant_loader_access(self) -> None:
        """Let the loading role use the schemas and servers that exist, and refer to the superuser's tables."""
        for grant in self._admin.column(_OPEN_TO_THE_LOADER):
            self._admin.query(grant)

    def _belongs_to_superuser(self, relation: str) -> bool:
        """Tell whether a table or index of this name exists, and a superuser owns it."""
        if not relation:
            return False
        rows = self._admin.query(
            "SELECT FROM pg_catalog.pg_class JOIN pg_catalog.pg_authid a ON a.oid = relowner"
            f" WHERE pg_class.oid = pg_catalog.to_regclass({literal(relation)}) AND rolsuper"
        )
        return bool(rows)

    def _execute(self, session: Connection, statement: Statement) -> None:
        """Run a statement, and note the rows that it brings. A role that it names is made if it is missing."""
        if statement.begins("COPY"):
            if not statement.begins(r"COPY \S+ (\( .* \) )?FROM STDIN(?= $)"):
                raise GuestError("only COPY FROM stdin without options is loaded, as pg_dump writes it", "invalid")
            session.query(statement.text, self._script.copy_data())
            self._expected_rows[self._full_name(statement.tokens[1])] += self._script.copied_row_count
            return
        while True:
            try:
                session.query(self._with_own_role(statement))
                break
            except SqlError as error:
                role = _missing_role(error)
                if role is None or not self.plan.add_role(role):
                    raise
        if statement.begins("INSERT INTO"):
            row_count = session.row_count
            self._expected_rows[self._full_name(statement.tokens[2])] += row_count

    def _full_name(self, relation: str) -> str:
        """Return a relation's name with its schema."""
        if relation not in self._full_names:
            found = f"pg_catalog.pg_identify_object('pg_class'::regclass, {literal(relation)}::regclass, 0)"
            (self._full_names[relation],) = self._admin.column(f"SELECT identity FROM {found}")
        return self._full_names[relation]

    def _with_own_role(self, statement: Statement) -> str:
        """Return the statement's text. In an import, this database's role replaces that of the instance that was dumped."""
        if self.plan.heir and statement.begins(f"ALTER|CREATE POLICY|{_RIGHTS}"):
            return DATABASE_ROLE.sub(self.plan.heir, statement.text)
        return statement.text

    def _compare(self, table: str, expected_count: int) -> None:
        """Raise GuestError unless a table has as many rows as the dump gave it.

        A partitioned table and an extension's table may have more.
        """
        ((kind, is_counted_by_copy, is_of_extension),) = self._admin.query(
            f"SELECT relkind, relforcerowsecurity OR relowner <> '{LOADER}'::regrole, EXISTS ("
            " SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))"
            f" FROM pg_class c WHERE oid = {literal(table)}::regclass"
        )
        if kind == "p":  # its rows were loaded through the parent
            leaves = f"SELECT relid FROM pg_partition_tree({literal(table)}) WHERE isleaf"
            found_count = sum(self._count_by_copy(leaf) for leaf in self._admin.column(leaves))
        elif is_counted_by_copy == "t":
            found_count = self._count_by_copy(table)
        else:
            with _searching_everywhere(self._ordinary):
                found_count = int(self._ordinary.column(f"SELECT pg_catalog.count(*) FROM ONLY {table}")[0])
        may_have_more = kind == "p" or is_of_extension == "t"
        has_too_many = found_count > expected_count and not may_have_more
        if found_count < expected_count or has_too_many:
            raise GuestError(f"the count of rows is {expected_count:,} in the dump, but {found_count:,} here")

    def _count_by_copy(self, table: str) -> int:
        """Count a table's rows as the superuser, with COPY. Planning a SELECT could call a user's function."""
        self._admin.query(f"COPY {table} TO '/dev/null'")
        return self._admin.row_count

    def _force_row_security(self) -> tuple[str, ...]:
        """Force row security on the former superusers' tables that have it, and return their names.

        That keeps their policies in force for the users who come to own them.
        """
        forced = []
        for table in self._superuser_tables:
            condition = "relrowsecurity AND NOT relforcerowsecurity"
            if self._admin.query(f"SELECT FROM pg_class WHERE oid = to_regclass({literal(table)}) AND {condition}"):
                self._admin.query(f"ALTER TABLE {table} FORCE ROW LEVEL SECURITY")
                forced.append(table)
        return tuple(forced)

    def _change_owner(self, statement: Statement) -> None:
        """Run an `ALTER ... OWNER TO`, and ignore a refusal.

        A column's sequence follows its table, and some objects can only be a superuser's.
        """
        try:
            self._execute(self._admin, statement)
        except SqlError as error:
            if error.code not in (_NOT_SUPPORTED, _DENIED):
                raise

    def _drop_loader(self) -> None:
        """Give what the loading role still owns to the plan's heir or the database's owner, and drop the role."""
        admin = self._admin
        heir = self.plan.heir or self._ordinary_owner()
        owns_many = admin.query(
            f"SELECT FROM pg_shdepend WHERE refobjid = '{LOADER}'::regrole OFFSET {_LOCK_COUNT_MAX} LIMIT 1"
        )
        if owns_many:
            sharing.hand_over_objects_of(admin, LOADER, heir, math.inf)
        admin.query(f"REASSIGN OWNED BY {LOADER} TO {identifier(heir)}; DROP OWNED BY {LOADER}; DROP ROLE {LOADER}")

    def _ordinary_owner(self) -> str:
        """Return the database's owner, or a role without rights in place of a superuser."""
        owners = self._admin.column(
            "SELECT rolname FROM pg_database JOIN pg_authid a ON a.oid = datdba"
            " WHERE datname = current_database() AND NOT rolsuper"
        )
        if owners:
            return owners[0]
        nobody = f"{sharing.OWNER_PREFIX}nobody"
        is_needed = self._admin.query(f"SELECT FROM pg_shdepend WHERE refobjid = '{LOADER}'::regrole AND deptype = 'o'")
        if not is_needed:
            return LOADER
        if not self._admin.query(f"SELECT FROM pg_authid WHERE rolname = '{nobody}'"):
            self._admin.query(f"CREATE ROLE {nobody}")
        return nobody

    def _apply_right(self, statement: Statement) -> None:
        """Run a postponed grant, event trigger or refresh of a materialized view, as the superuser."""
        if statement.begins("REFRESH"):
            with _searching_everywhere(self._admin):
                self._execute(self._admin, statement)
        elif statement.begins("ALTER EVENT TRIGGER"):
            self._change_owner(statement)
        else:
            self._execute(self._admin, statement)


@contextmanager
def _searching_everywhere(session: Connection) -> Iterator[None]:
    """Put all schemas on the session's search path during the block, so that functions find names without a schema.

    Dumps are loaded with an empty search path, which many functions don't expect.
    """
    (before,) = session.column("SHOW search_path")
    session.query(_SEARCH_EVERYWHERE)
    yield
    session.query(f"SELECT pg_catalog.set_config('search_path', {literal(before)}, false)")
