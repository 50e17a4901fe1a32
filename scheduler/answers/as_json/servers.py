"""The JSON of servers, their groups and key pairs, and flavors."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from scheduler.answers.as_json.safety import SafetyJson
from scheduler.answers.as_json.tasks import TaskJson


class ExtraDisksJson(TypedDict):
    ephemeral_bytes: NotRequired[int]
    swap_bytes: NotRequired[int]


class ServerOptionsJson(ExtraDisksJson):
    importing: NotRequired[str]
    drivers_iso: NotRequired[str]


class StallJson(TypedDict):
    """Why an active server does not run."""

    label: str
    text: str


class RecoveryJson(TypedDict):
    text: str


class LoadJson(TypedDict):
    cpus: float | None


class NicJson(TypedDict):
    mac: str
    network: str
    plugged: bool
    addresses: list[str]
    reported: list[str]
    floating: list[str]
    protection: str
    security_groups: list[str]
    ssh_port: NotRequired[int]


class AttachedDiskJson(TypedDict):
    device: str
    name: str
    size_bytes: int
    storage: str


class AttachedVolumeJson(TypedDict):
    name: str
    device: str


class SnapshotJson(TypedDict):
    name: str


class ServerJson(TypedDict):
    """A server. The keys from `cards` on come together, and only in a list or with `ShowServer`."""

    id: str
    name: str
    project: str
    state: str
    fault: str
    task: TaskJson | None
    created_s: float
    flavor: str
    vcpus: int
    memory_mib: int
    disk_bytes: int
    image: str
    template: str
    firmware: NotRequired[str]
    iso: NotRequired[str]
    rescue_image: NotRequired[str]
    options: NotRequired[ServerOptionsJson]
    hardware: NotRequired[str]
    machine_type: NotRequired[str]
    outdated_secure_boot: NotRequired[bool]
    zone: str
    asked_zone: str
    left_zone: NotRequired[bool]
    pool: str
    host: str
    home_host: NotRequired[str]
    group: str
    silence: NotRequired[str]
    stall: NotRequired[StallJson]
    failover: NotRequired[str]
    not_restarted: NotRequired[str]
    recovery: NotRequired[RecoveryJson]
    restart: str
    start_order: int
    tags: NotRequired[list[str]]
    metadata: NotRequired[dict[str, str]]
    hostname: NotRequired[str]
    key_pairs: NotRequired[list[str]]
    volumes: list[AttachedVolumeJson]
    safety: NotRequired[SafetyJson | None]
    disk_safety: NotRequired[list[SafetyJson]]
    plain_parts: NotRequired[list[str]]
    load: NotRequired[LoadJson | None]
    cards: NotRequired[list[NicJson]]
    addresses: NotRequired[list[str]]
    disks: NotRequired[list[AttachedDiskJson]]
    filter_problem: NotRequired[str]
    guest_tools: NotRequired[str]
    guest_system: NotRequired[str]
    uptime_s: NotRequired[int | None]


class ShownServerJson(ServerJson):
    snapshots: list[SnapshotJson]


class OneServerJson(TypedDict):
    server: ShownServerJson


class ServerListJson(TypedDict):
    servers: list[ServerJson]


class ServerWorkJson(TypedDict):
    """A server and the task that works on it. `deletes` is a warning that this task deletes the server."""

    server: ServerJson
    task: int
    deletes: NotRequired[str]


class NicWorkJson(TypedDict):
    server: ServerJson
    task: int
    mac: str


class SecureBootUpdateJson(TypedDict):
    added: list[str]


class HostVerdictJson(TypedDict):
    host: str
    zone: str
    verdict: str
    reason: str
    score: float | None


class PlacementJson(TypedDict):
    chosen: str | None
    alternates: list[str]
    hosts: list[HostVerdictJson]


class ConsoleJson(TypedDict):
    url: str


class ConsoleTokenJson(TypedDict):
    url: str
    local_url: str


class ImportPlanJson(TypedDict):
    lines: list[list[str]]
    notes: list[str]
    problem: str


class ImportBegunJson(TypedDict):
    server_id: str
    task_id: int
    notes: list[str]


class GroupMemberJson(TypedDict):
    name: str
    host: str


class GroupJson(TypedDict):
    id: str
    name: str
    project: str
    policy: str


class ListedGroupJson(GroupJson):
    servers: list[GroupMemberJson]


class OneGroupJson(TypedDict):
    group: GroupJson


class GroupListJson(TypedDict):
    groups: list[ListedGroupJson]


class KeyPairJson(TypedDict):
    id: str
    name: str
    project: str
    public_key: str
    fingerprint: str
    created_s: float


class OneKeyPairJson(TypedDict):
    keypair: KeyPairJson


class KeyPairListJson(TypedDict):
    keypairs: list[KeyPairJson]


class FlavorJson(ExtraDisksJson):
    name: str
    vcpus: int
    memory_mib: int
    disk_bytes: int
    required_traits: list[str]
    forbidden_traits: list[str]
    private: NotRequired[bool]


class FlavorListJson(TypedDict):
    flavors: list[FlavorJson]
