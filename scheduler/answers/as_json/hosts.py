"""The JSON of pools, hosts and zones."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from scheduler.answers.as_json.servers import ServerJson
from scheduler.answers.as_json.storage import VolumeJson


class PoolJson(TypedDict):
    id: str
    name: str
    url: str
    zone: str
    verify: str
    state: str
    problem: str
    version: str
    hosts: int
    vms: int


class OnePoolJson(TypedDict):
    pool: PoolJson


class PoolListJson(TypedDict):
    pools: list[PoolJson]


class DifferenceJson(TypedDict):
    kind: str
    text: str
    remedy: str
    mended: bool
    obstacle: str


class ForeignJson(TypedDict):
    """A VM or disk in a pool that is not this cluster's."""

    noun: str
    uuid: str
    name: str
    pool: str
    copy_of: str


class ReconciledJson(TypedDict):
    differences: list[DifferenceJson]
    silent_pools: list[str]
    foreign: list[ForeignJson]


class ClaimsJson(TypedDict):
    """What servers claim of a host or zone, and the limits."""

    servers: int
    memory_mib: int
    memory_limit_mib: int
    vcpus: int
    vcpu_limit: int


class HostJson(ClaimsJson):
    id: str
    name: str
    pool: str
    zone: str
    state: str
    problem: str
    tags: list[str]
    hypervisor: NotRequired[str]
    cpu: NotRequired[str]


class HostListJson(TypedDict):
    hosts: list[HostJson]


class HostRecordJson(TypedDict):
    name: str


class OneHostJson(TypedDict):
    host: HostRecordJson


class SwitchedHostJson(TypedDict):
    host: HostRecordJson
    warning: str


class DrainJson(TypedDict):
    task: int


MoveJson = TypedDict("MoveJson", {"server": str, "from": str, "to": str, "copied_bytes": int, "wave": int})


class RebalanceJson(TypedDict):
    """The moves, and the claimed share of each host before and after them."""

    moves: list[MoveJson]
    before: dict[str, float]
    after: dict[str, float]
    task: int | None


class MaintenanceJson(TypedDict):
    problem: str
    running: list[str]
    router_count: int
    away: list[str]


class MaintenanceEndJson(TypedDict):
    task_id: int | None
    obstacles: list[str]
    is_settled: bool


class ZoneJson(ClaimsJson):
    zone: str
    pools: list[str]
    hosts: int
    hosts_up: int


class ZoneListJson(TypedDict):
    zones: list[ZoneJson]


class EnabledZoneJson(TypedDict):
    hosts: list[str]


class GroupSurvivalJson(TypedDict):
    """What is left of a server group without a zone."""

    name: str
    members: int
    left: int
    majority: bool


class RoomJson(TypedDict):
    """Whether the other zones can take a zone's servers."""

    enough: bool
    needed_memory_mib: int
    needed_vcpus: int
    free_memory_mib: int
    free_vcpus: int


class EffectJson(TypedDict):
    lines: list[str]


class ZoneLossJson(TypedDict):
    servers: EffectJson
    routers: EffectJson


class ZoneContentsJson(TypedDict):
    hosts: list[HostJson]
    servers: list[ServerJson]
    volumes: list[VolumeJson]
    groups: list[GroupSurvivalJson]
    room: RoomJson
    ring_disks: NotRequired[EffectJson | None]
    loss: NotRequired[ZoneLossJson | None]
