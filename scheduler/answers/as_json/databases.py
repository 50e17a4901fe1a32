"""The JSON of the answers about managed databases, as far as commands read it.

Each type is named after the dataclass that documents its fields. A key is `NotRequired` if a controller of release 0.4
does not send it, or if its value is stored as `JsonFields`, which leaves out keys that have their default.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict


class NameInProjectJson(TypedDict):
    """What a command needs to name an instance."""

    name: str
    project: str


class DatabaseSourceJson(TypedDict):
    repository_id: NotRequired[str]
    name: NotRequired[str]
    moment_s: NotRequired[float]
    is_copy: NotRequired[bool]


class BaseBackupJson(TypedDict):
    ended_s: NotRequired[float]


class RangeHoleJson(TypedDict):
    first_s: NotRequired[float]
    last_s: NotRequired[float]
    reason: NotRequired[str]


class DatabaseReportJson(TypedDict):
    version: NotRequired[str]
    needs_restart: NotRequired[bool]
    has_root: NotRequired[bool]
    capacity_bytes: NotRequired[int]
    used_bytes: NotRequired[int]
    data_bytes: NotRequired[int]
    connection_count: NotRequired[int]
    base_backups: NotRequired[list[BaseBackupJson]]


class RestoreTestJson(TypedDict):
    at_s: NotRequired[float]
    passed: NotRequired[bool]
    text: NotRequired[str]


class DatabaseRecordJson(NameInProjectJson):
    id: str
    state: str
    created_s: float
    engine: str
    version: str
    flavor: str
    size_bytes: int
    size_bytes_max: int
    certificate: str
    storage: str
    allowed: list[str]
    settings: dict[str, str]
    configuration_id: str
    retention_days: int
    backup_every_hours: int
    test_every_days: int
    source: DatabaseSourceJson
    has_data: bool
    stage: str
    fault: str
    test_asked_s: float
    last_test: RestoreTestJson
    report: DatabaseReportJson
    generation: int
    applied_generation: int


class RepositoryDescriptionJson(TypedDict):
    engine: NotRequired[str]
    version: NotRequired[str]
    flavor: NotRequired[str]
    size_bytes: NotRequired[int]
    retention_days: NotRequired[int]
    deleted_s: NotRequired[float]
    holes: NotRequired[list[RangeHoleJson]]


class RepositoryRecordJson(NameInProjectJson):
    id: str
    bucket: str
    description: RepositoryDescriptionJson
    earliest_s: float
    latest_s: float
    is_replica: bool


class FoundRepositoryJson(TypedDict):
    repository: RepositoryRecordJson
    state: str
    problem: str


class DatabaseProblemJson(TypedDict):
    kind: str
    text: str


class DatabaseDetailsJson(TypedDict):
    record: DatabaseRecordJson
    repository: RepositoryRecordJson | None
    is_healthy: bool
    network: str
    host_name: str
    address: str
    public_address: str
    port: int
    zone: str
    survives_host: bool | None
    copies: str
    configuration: str
    newer_image: str
    problems: list[DatabaseProblemJson]
    extensions: NotRequired[list[str]]


class DatabasePartJson(TypedDict):
    id: str
    name: str
    is_test: bool


class DatabaseBackupRecordJson(NameInProjectJson):
    id: str
    instance_id: str
    state: str
    moment_s: float
    stored_bytes: int
    fault: str


class SettingJson(TypedDict):
    name: str
    type: str
    low: float
    high: float
    unit: str
    choices: list[str]
    needs_restart: bool
    form: NotRequired[str]


class DatastoreJson(TypedDict):
    engine: str
    version: str
    settings: list[SettingJson]
    extensions: NotRequired[list[str]]


class DatabaseConfigurationRecordJson(TypedDict):
    settings: dict[str, str]


class ConfigurationDetailsJson(TypedDict):
    record: DatabaseConfigurationRecordJson


class DatabaseUserJson(TypedDict):
    name: str
    databases: list[str]


class LogicalDatabaseJson(TypedDict):
    name: str
    encoding: str
    collation: str
    size_bytes: int
