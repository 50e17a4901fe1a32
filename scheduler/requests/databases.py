"""Requests about managed database instances, their backups and their configurations.

A change is answered once it is recorded. `DatabaseDetails.is_settled` says when it has been carried out.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request, Resource

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import (
        ConfigurationDetailsJson,
        DatabaseBackupRecordJson,
        DatabaseDetailsJson,
        DatabasePartJson,
        DatastoreJson,
        FoundRepositoryJson,
        RepositoryRecordJson,
    )
    from scheduler.answers.databases import (
        ConfigurationDetails,
        DatabaseDetails,
        Datastore,
        FoundRepository,
        LogicalDatabase,
        NewUser,
    )
    from scheduler.records.applications.databases import DatabaseBackupRecord, DatabasePart, RepositoryRecord


class CreateDatabase(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.create"):
    """Create an instance. With `source` or `backup` it is a restore, and what is left out is as in the old instance.

    That does not hold for `is_public`; nor, in a cloud from before 0.5, for `size_bytes_max` and the schedules.

    network, subnet, address   where its port is; one of the first two is enough
    allowed      CIDRs, addresses or networks that may connect; None: the subnets of its own network
    is_public    it gets a floating IP from the router of its subnet
    version      a major version, such as `15`; empty for the newest that has an image
    source       an instance, which may be deleted
    moment_s     what `source` is restored to; None for the latest moment
    backup       a named backup instead of `source`
    """

    flavor: str = ""
    size_bytes: int = 0
    network: str = ""
    subnet: str = ""
    address: str = ""
    allowed: tuple[str, ...] | None = None
    is_public: bool = False
    engine: str = ""
    version: str = ""
    zone: str = ""
    storage: str = ""
    volume_type: str = ""
    size_bytes_max: int | None = None
    settings: Mapping[str, str] = field(default_factory=dict, hash=False)
    configuration: str = ""
    retention_days: int | None = None
    backup_every_hours: int | None = None
    test_every_days: int | None = None
    databases: tuple[LogicalDatabase, ...] = ()
    users: tuple[NewUser, ...] = field(default=(), repr=False)
    source: str = ""
    moment_s: float | None = None
    backup: str = ""
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class ListDatabases(
    Request["tuple[DatabaseDetails, ...]", AnswerJson["list[DatabaseDetailsJson]"]], action="database.list"
):
    """List all instances, or those of a project. The scratch instances of test restores are left out."""

    project: str = ""
    id: str = ""
    part_id: str = ""
    """Only the instance that this server, volume or port is a part of."""


class ListDatabaseParts(
    Request["tuple[DatabasePart, ...]", AnswerJson["list[DatabasePartJson]"]], action="database.part-list"
):
    """List the parts of all instances, or of those of a project, with those of test restores."""

    project: str = ""
    part_ids: tuple[str, ...] | None = None
    """Only the parts among these ids."""


class ShowDatabase(Request["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.show"):
    """Show an instance. With `wait_s`, first wait that long, 20 s at most, for another stage or the end of its change."""

    name: str
    project: str = ""
    wait_s: float = 0.0


class UpdateDatabase(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.set"):
    """Change an instance's name, access, settings or schedules.

    None stays as it is. A setting of None goes back to its default, and an empty `configuration` is detached.
    """

    new_name: str | None = None
    allowed: tuple[str, ...] | None = None
    is_public: bool | None = None
    size_bytes_max: int | None = None
    settings: Mapping[str, str | None] = field(default_factory=dict, hash=False)
    configuration: str | None = None
    retention_days: int | None = None
    backup_every_hours: int | None = None
    test_every_days: int | None = None
    any_name: bool = False


class RestartDatabase(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.restart"):
    """Restart PostgreSQL, or the whole server if its guest does not answer."""


class ResizeDatabase(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.resize"):
    """Give an instance another flavor, which restarts it; a larger disk; or both."""

    flavor: str = ""
    size_bytes: int = 0


class UpgradeDatabase(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.upgrade"):
    """Move to the newest image of `version`, by default its own.

    A newer major version is a new instance `new_name`, which is then the answer.
    """

    version: str = ""
    new_name: str = ""


class DeleteDatabase(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.delete"):
    """Delete an instance. Its backups stay until their retention ends. With `force`, unarchived log is lost."""

    force: bool = False


class TestDatabaseRestore(InProject["DatabaseDetails", AnswerJson["DatabaseDetailsJson"]], action="database.test"):
    """Run a test restore now. It has ended when `last_test.at_s` is no longer before `test_asked_s`."""


class ShowDatabaseLog(InProject[str, AnswerJson[str]], action="database.log", reads=True):
    """Return the end of PostgreSQL's log. It can quote data, so readers may not see it."""

    line_count: int = 100


class ListDatastores(Request["tuple[Datastore, ...]", AnswerJson["list[DatastoreJson]"]], action="datastore.list"):
    """List the versions that have an image, the newest first."""


class ListDatabaseRepositories(
    Request["tuple[RepositoryRecord, ...]", AnswerJson["list[RepositoryRecordJson]"]], action="database.repository-list"
):
    """List the repositories of all instances, also of deleted ones.

    `name` asks for the one that a restore of that name would use.
    """

    project: str = ""
    name: str = ""


class RecoverDatabases(
    Request["tuple[FoundRepository, ...]", AnswerJson["list[FoundRepositoryJson]"]],
    action="database-repository.recover",
):
    """Record the repositories and replicas in the buckets of a project, or of all. For administrators only."""

    project: str = ""

    @property
    def resource(self) -> Resource:
        return Resource("database-repository")


class PurgeDatabaseRepository(
    Request["RepositoryRecord", AnswerJson["RepositoryRecordJson"]], action="database-repository.purge"
):
    """Delete the backups of an instance that is gone, whatever their retention. For administrators only."""

    name: str
    project: str

    @property
    def resource(self) -> Resource:
        return Resource("database-repository", self.name)


class CreateDatabaseBackup(
    InProject["DatabaseBackupRecord", AnswerJson["DatabaseBackupRecordJson"]], action="database-backup.create"
):
    """Take a base backup of `instance` now. It is incremental if it has a `parent`, or asks for it and there is one."""

    instance: str
    description: str = ""
    is_incremental: bool = False
    parent: str = ""
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class ListDatabaseBackups(
    Request["tuple[DatabaseBackupRecord, ...]", AnswerJson["list[DatabaseBackupRecordJson]"]],
    action="database-backup.list",
):
    """List named backups, the newest first."""

    project: str = ""
    instance_id: str = ""
    id: str = ""


class DeleteDatabaseBackup(
    InProject["DatabaseBackupRecord", AnswerJson["DatabaseBackupRecordJson"]], action="database-backup.delete"
):
    """Forget a backup's name. Its moment can be restored until the retention ends."""


class CreateDatabaseConfiguration(InProject["ConfigurationDetails"], action="database-configuration.create"):
    settings: Mapping[str, str] = field(default_factory=dict, hash=False)
    description: str = ""
    engine: str = ""
    version: str = ""
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class ListDatabaseConfigurations(
    Request["tuple[ConfigurationDetails, ...]", AnswerJson["list[ConfigurationDetailsJson]"]],
    action="database-configuration.list",
):
    project: str = ""
    id: str = ""


class UpdateDatabaseConfiguration(InProject["ConfigurationDetails"], action="database-configuration.set"):
    """Change a configuration. Its instances follow. With `replaces`, settings that are not given get their defaults."""

    settings: Mapping[str, str | None] = field(default_factory=dict, hash=False)
    replaces: bool = False
    new_name: str | None = None
    description: str | None = None
    any_name: bool = False


class DeleteDatabaseConfiguration(InProject["ConfigurationDetails"], action="database-configuration.delete"):
    """Delete a configuration that no instance uses."""
