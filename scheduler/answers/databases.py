"""Answers about managed databases, and the values inside their requests."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from scheduler.answers.database_contents import DatabaseUser as DatabaseUser
from scheduler.answers.database_contents import LogicalDatabase as LogicalDatabase
from scheduler.records.applications.databases import (
    DatabaseConfigurationRecord,
    DatabaseRecord,
    DatabaseState,
    RepositoryRecord,
)


@dataclass(frozen=True, slots=True)
class NewUser:
    """A user with all rights in these databases."""

    name: str
    password: str = field(repr=False)
    databases: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DatabaseProblem:
    """Something that needs attention. `text` is a sentence with the remedy, and does not name the instance."""

    kind: Literal["down", "stuck", "archive", "backup", "disk", "test"]
    text: str


@dataclass(frozen=True, slots=True)
class DatabaseDetails:
    """An instance.

    is_healthy      its guest has lately said that PostgreSQL accepts connections
    host_name       in the project's DNS; like the addresses, empty until the part exists
    survives_host   None while that is not known; `copies` says why, in words
    newer_image     the name of an image that `database upgrade` would move it to
    extensions      those that its image has beyond contrib
    """

    record: DatabaseRecord
    repository: RepositoryRecord | None
    is_healthy: bool
    network: str = ""
    host_name: str = ""
    address: str = ""
    public_address: str = ""
    port: int = 0
    flavor_id: str = ""
    zone: str = ""
    survives_host: bool | None = None
    copies: str = ""
    configuration: str = ""
    newer_image: str = ""
    problems: tuple[DatabaseProblem, ...] = ()
    extensions: tuple[str, ...] = ()

    @property
    def is_settled(self) -> bool:
        """Whether the last change has ended. It has failed if the record then has a `fault`."""
        record = self.record
        is_applied = record.applied_generation == record.generation
        return record.state is DatabaseState.ERROR or (record.state is DatabaseState.ACTIVE and is_applied)


@dataclass(frozen=True, slots=True)
class DatabaseTransfer:
    """An import or export.

    text         what it is doing, its result, or why it has failed
    done_bytes   how much of the dump it has loaded or stored
    notes        what its user should know of a finished import
    """

    state: Literal["running", "done", "failed"]
    text: str = ""
    done_bytes: int = 0
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting that users may change. `unit` is what a bare number means; `low` and `high` are in that unit.

    `form` says in words what a string without `choices` can be.
    """

    name: str
    type: Literal["integer", "float", "boolean", "string"]
    low: float = 0.0
    high: float = 0.0
    unit: str = ""
    choices: tuple[str, ...] = ()
    needs_restart: bool = False
    form: str = ""


@dataclass(frozen=True, slots=True)
class Datastore:
    """A major version of an engine, with its newest image. `full_version` is like `15.18`.

    extensions   those that the image has beyond contrib
    libc         the version of its C library, which decides how text sorts; empty if that is not known
    """

    engine: str
    version: str
    full_version: str
    image_id: str
    image: str
    settings: tuple[Setting, ...]
    extensions: tuple[str, ...] = ()
    libc: str = ""


@dataclass(frozen=True, slots=True)
class ConfigurationDetails:
    """A configuration. `instances` has the id and the displayed name of each instance that uses it."""

    record: DatabaseConfigurationRecord
    instances: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class FoundRepository:
    """A repository in the store. `problem` says why it was skipped."""

    repository: RepositoryRecord
    state: Literal["recovered", "known", "skipped"]
    problem: str = ""
