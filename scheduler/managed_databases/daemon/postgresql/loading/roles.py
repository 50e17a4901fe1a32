"""The roles that an import brings into an instance that has its own.

Invariants:
- A role that exists keeps its password and attributes.
- An import makes no superuser, and no role that can run programs or reach files in the guest.
- A new role is granted to MARK in the transaction that makes it, and can't log in before the import commits.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from typing import Final

from scheduler.managed_databases.daemon.errors import SqlError
from scheduler.managed_databases.daemon.postgresql.connection import SUPERUSER, Connection, identifier
from scheduler.managed_databases.daemon.postgresql.contents import RESERVED_USER, ROOT
from scheduler.managed_databases.daemon.postgresql.loading.cluster import MEMBERSHIP, without_grantor
from scheduler.managed_databases.daemon.postgresql.loading.database import DATABASE_ROLE, failure
from scheduler.managed_databases.daemon.postgresql.loading.script import Statement, name_of
from scheduler.managed_databases.daemon.postgresql.sharing import OWNER_PREFIX

MARK: Final = f"{OWNER_PREFIX}import"
"""This role exists while an import has not committed. It is a member of each role that the import has made."""
_AS_STRONG_AS_SUPERUSER: Final = ("pg_execute_server_program", "pg_read_server_files", "pg_write_server_files")


def short_list(names: list[str]) -> str:
    """Return the first few names for a message."""
    shown = ", ".join(names[:6])
    return f"{shown} and {len(names) - 6} more" if len(names) > 6 else shown


class Roles:
    """Creates the roles of one import, and remembers what the user should know of them.

    defined      the roles that the dump defines, whether they are new here or not
    demoted      those that were superusers
    superusers   this instance's
    members      for a dump of another instance: the users of each database's role
    at_commit    the statements that make the import's roles usable
    """

    def __init__(self, admin: Connection) -> None:
        self._admin = admin
        self._existing = set(admin.column("SELECT rolname FROM pg_authid"))
        self._has_grant_options = int(admin.column("SHOW server_version_num")[0]) >= 160000
        self._made: dict[str, None] = {}
        self._guessed: list[str] = []
        self._with_password: set[str] = set()
        self._logins: list[str] = []
        self._left_out: list[str] = []
        self.superusers = {SUPERUSER, ROOT, *admin.column("SELECT rolname FROM pg_authid WHERE rolsuper")}
        self.defined: list[str] = []
        self.demoted: list[str] = []
        self.members: dict[str, list[str]] = defaultdict(list)
        self.at_commit: list[str] = []

    def run(self, statement: Statement) -> None:
        """Apply a statement about roles as far as an import may, and note what is left out."""
        try:
            if statement.begins(MEMBERSHIP):
                self._grant(statement)
            elif statement.begins("CREATE ROLE"):
                self._define(statement)
            elif statement.begins("ALTER ROLE|COMMENT ON ROLE"):
                self._alter(statement)
            elif not statement.begins("DROP"):
                self._left_out.append(" ".join(statement.tokens[:7]))
        except SqlError as error:
            raise failure("roles", statement, error) from None

    def add_missing(self, name: str) -> bool:
        """Make a role that the dump uses but does not define, and tell whether that was needed and possible."""
        is_reserved = RESERVED_USER.fullmatch(name) and name != ROOT
        if name in self._existing or name in self._made or is_reserved:
            return False
        self._make(name)
        if name != ROOT:
            self._guessed.append(name)
            self._let_log_in(name)
        return True

    def add_database_role(self) -> str:
        """Make the role that owns a new database, and return its name."""
        name = OWNER_PREFIX + os.urandom(6).hex()
        self._make(name)
        return name

    def notes(self) -> list[str]:
        """Return what the user should know of the roles."""
        kept = [name for name in self.defined if name in self._existing]
        without_password = [name for name in self._logins if name not in self._with_password]
        groups = {
            "the dump uses these roles but does not define them, so they were made as users": self._guessed,
            "these users need a password from `ringstead database user password`": without_password,
            "these roles were here already, and keep their passwords and attributes": kept,
            "these roles are no superusers here, and have all rights in the imported databases": self.demoted,
            "these rights and settings of roles are left out": self._left_out,
        }
        return [f"{text}: {short_list(names)}" for text, names in groups.items() if names]

    def _make(self, name: str) -> None:
        """Create a role that can't log in, marked as part of this import."""
        self._admin.query(f"CREATE ROLE {identifier(name)}; GRANT {identifier(name)} TO {MARK}")
        self._made[name] = None

    def _let_log_in(self, name: str) -> None:
        """Let a role log in from the import's commit on."""
        self._logins.append(name)
        self.at_commit.append(f"ALTER ROLE {identifier(name)} LOGIN")

    def _define(self, statement: Statement) -> None:
        """Handle CREATE ROLE: create the role, unless it exists or its name is reserved."""
        name = name_of(statement.tokens[2])
        if RESERVED_USER.fullmatch(name) or name in self.superusers:
            return
        self.defined.append(name)
        if name not in self._existing and name not in self._made:
            self._make(name)
        if len(statement.tokens) > 3:  # pg_dumpall writes the attributes apart, but people don't
            self._alter(Statement(statement.replaced(0, "ALTER")))

    def _alter(self, statement: Statement) -> None:
        """Handle ALTER ROLE or a comment. It changes only a role that this import has made, and notes former superusers."""
        name = name_of(statement.tokens[3 if statement.begins("COMMENT") else 2])
        has_attributes = not statement.begins(r"COMMENT|ALTER ROLE \S+ (SET|RESET)")
        if has_attributes and "SUPERUSER" in statement.words[3:] and name in self.defined:
            self.demoted.append(name)
        if name not in self._made or name == ROOT:
            return
        if has_attributes:
            self._set_attributes(name, statement)
            return
        try:
            self._admin.query(statement.text)
        except SqlError:  # a setting of another version, or of a provider
            self._left_out.append(" ".join(statement.tokens[:5]))

    def _set_attributes(self, name: str, statement: Statement) -> None:
        """Give a new role the statement's attributes, without those that are too strong. LOGIN waits for the commit."""
        attributes = []
        for word, token in zip(statement.words[3:], statement.tokens[3:], strict=True):
            if word == "LOGIN":
                self._let_log_in(name)
            elif word == "CREATEROLE" and not self._has_grant_options:  # it could grant itself any role
                self._left_out.append(f"CREATEROLE of {name}")
            elif word != "SUPERUSER":
                attributes.append(token)
            # An MD5 hash can't be used with SCRAM, which the instance demands.
            is_password = word == "text" and attributes[-2].upper() == "PASSWORD"
            if is_password and not re.fullmatch(r"'md5\w{32}'", token):
                self._with_password.add(name)
        self._admin.query(f"ALTER ROLE {identifier(name)} {' '.join(attributes)}")

    def _grant(self, statement: Statement) -> None:
        """Handle a grant of membership. One between roles that were here already waits for the commit.

        A grant of a role that is unknown or as strong as a superuser is left out.
        """
        role = name_of(statement.tokens[1])
        member = name_of(statement.tokens[3])
        if member in self.superusers or member.startswith(OWNER_PREFIX):
            return
        if DATABASE_ROLE.fullmatch(role):
            self.members[role].append(member)
            return
        is_known = role in self._existing or role in self._made
        is_too_strong = role in self.superusers or role in _AS_STRONG_AS_SUPERUSER or role.startswith(OWNER_PREFIX)
        text = self._grant_text(statement)
        if is_too_strong or not is_known or not text:
            self._left_out.append(f"{member} in {role}")
        elif role in self._made or member in self._made:
            self._admin.query(text)
        else:
            self.at_commit.append(text)

    def _grant_text(self, statement: Statement) -> str:
        """Return the grant as this version takes it. Empty if version 15 would make it stronger than it was."""
        if self._has_grant_options:
            return without_grantor(statement)
        if "FALSE" in statement.words[4:]:
            return ""
        grant = " ".join(statement.tokens[:4])
        return f"{grant} WITH ADMIN OPTION" if "ADMIN" in statement.words[4:] else grant
