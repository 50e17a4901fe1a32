"""The JSON of volumes, their types, and storage repositories."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from scheduler.answers.as_json.safety import SafetyJson
from scheduler.answers.as_json.servers import SnapshotJson
from scheduler.answers.as_json.tasks import TaskJson


class VolumeJson(TypedDict):
    id: str
    name: str
    project: str
    state: str
    fault: str
    task: TaskJson | None
    created_s: float
    size_bytes: int
    type: str
    zone: str
    pool: str
    sr_id: str
    disk_uuid: str
    server: str
    device: str
    safety: NotRequired[SafetyJson | None]
    plain_parts: NotRequired[list[str]]
    snapshots: list[SnapshotJson]


class OneVolumeJson(TypedDict):
    volume: VolumeJson


class VolumeListJson(TypedDict):
    volumes: list[VolumeJson]


class VolumeWorkJson(TypedDict):
    """A volume and the task that works on it. `deletes` is a warning that this task deletes the volume."""

    volume: VolumeJson
    task: int
    deletes: NotRequired[str]


class VolumeTypeJson(TypedDict):
    name: str
    tags: list[str]
    iops: NotRequired[int]
    bytes_per_s: NotRequired[int]


class OneVolumeTypeJson(TypedDict):
    type: VolumeTypeJson


class VolumeTypeListJson(TypedDict):
    types: list[VolumeTypeJson]


class StorageJson(TypedDict):
    id: str
    name: str
    pool: str
    zone: str
    shared: bool
    size_bytes: int
    free_bytes: int
    used_bytes: NotRequired[int]
    types: list[str]
    problems: NotRequired[list[str]]
    copies: NotRequired[int]
    is_store: NotRequired[bool]


class StorageListJson(TypedDict):
    srs: list[StorageJson]
