"""The JSON of backups and their schedules."""

from __future__ import annotations

from typing import Any, NotRequired, TypedDict


class BackupJson(TypedDict):
    id: str
    name: str
    project: str
    state: str
    fault: str
    note: str
    source_kind: str
    source_name: str
    contents: list[dict[str, Any]]
    read_bytes: int
    stored_bytes: int
    increments: int
    created_s: float
    verified_s: float
    tested_s: float
    test_fault: str
    locked_until_s: float


class OneBackupJson(TypedDict):
    backup: BackupJson


class BackupListJson(TypedDict):
    backups: list[BackupJson]


class BackupSourceJson(TypedDict):
    """A server or volume that has backups."""

    kind: str
    id: str
    name: str
    project: str
    count: int
    oldest_s: float
    newest_s: float
    stored_bytes: int | None


class BackupSourceListJson(TypedDict):
    sources: list[BackupSourceJson]


class BackupWorkJson(TypedDict):
    backup: BackupJson
    task: int


class BackupScanJson(TypedDict):
    backups: list[BackupJson]
    problems: list[str]


class BackupStatusJson(TypedDict):
    """How well backups protect one server or volume."""

    kind: str
    name: str
    project: str
    schedules: list[str]
    database: NotRequired[str]
    backup: str
    age_s: float | None
    tested_s: float
    problem: str
    stored_bytes: NotRequired[int | None]


class BackupStatusListJson(TypedDict):
    sources: list[BackupStatusJson]


class ScheduleJson(TypedDict):
    name: str
    project: str
    paused: bool
    every_s: int
    next_s: float
    lock_s: int
    test_every_s: int
    keep_last: int
    keep_hourly: NotRequired[int]
    keep_daily: int
    keep_weekly: int
    keep_monthly: int
    tags: list[str]
    covers: list[str]


class OneScheduleJson(TypedDict):
    schedule: ScheduleJson


class ScheduleListJson(TypedDict):
    schedules: list[ScheduleJson]
