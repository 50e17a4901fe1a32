"""Requests about the users and databases inside the instance `name`. The guest answers them, so it must be running."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import DatabaseUserJson, LogicalDatabaseJson
    from scheduler.answers.databases import DatabaseUser, LogicalDatabase, NewUser


class ListDatabaseUsers(
    InProject["tuple[DatabaseUser, ...]", AnswerJson["list[DatabaseUserJson]"]], action="database.user-list"
):
    """List the users that can log in, without the superuser."""


class AddDatabaseUsers(InProject[None], action="database.user-add"):
    """Add users. CONFLICT if one of them exists, and then none is added."""

    users: tuple[NewUser, ...] = field(repr=False)


class UpdateDatabaseUser(InProject[None], action="database.user-set"):
    """Change a user's password, name or databases. What is empty stays. A new name needs no new password."""

    user: str
    password: str = field(default="", repr=False)
    new_user: str = ""
    granted: tuple[str, ...] = ()
    revoked: tuple[str, ...] = ()


class DeleteDatabaseUser(InProject[None], action="database.user-delete"):
    """Delete a user. What it owns stays, and goes to the owner of its database."""

    user: str


class ListLogicalDatabases(
    InProject["tuple[LogicalDatabase, ...]", AnswerJson["list[LogicalDatabaseJson]"]], action="database.db-list"
):
    """List the databases inside the instance, without the templates and `postgres`."""


class AddLogicalDatabases(InProject[None], action="database.db-add"):
    """Add databases. CONFLICT if one of them exists, and then none is added."""

    databases: tuple[LogicalDatabase, ...]


class DeleteLogicalDatabase(InProject[None], action="database.db-delete"):
    """Delete a database with all its data, and close its connections."""

    database: str


class SetDatabaseRoot(InProject[None], action="database.root-set"):
    """Let the superuser `postgres` log in with this password. An empty one takes that right away."""

    password: str = field(default="", repr=False)
