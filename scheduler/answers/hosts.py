"""Answers about hosts, zones and their load."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Generic

from scheduler.answers.servers import ServerDetails
from scheduler.answers.storage import StorageDetails, VolumeDetails
from scheduler.drivers.hypervisor import HostFacts
from scheduler.drivers.metrics import Load
from scheduler.drivers.traits import Traits
from scheduler.lifecycle.failover.history import Failover
from scheduler.lifecycle.health.report import CloudLoss
from scheduler.lifecycle.metrics.history import L, Totals
from scheduler.lifecycle.servers.recovery import Recovery
from scheduler.pools.safety.ring import Loss
from scheduler.records.infrastructure.aggregates import AggregateRecord
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.types import HostRecord

_DOWN_STATES: Final = ("dead", "silent", "fenced", "unverified", "pool down")


@dataclass(frozen=True, slots=True)
class HostDetails:
    """A host and its claimed capacity. `state` is `up`, `disabled`, `maintenance`, `pool down`, or as
    `server_details.down_state` has it; `device_id` and `node` are its place in the ring's topology."""

    id: str
    name: str
    pool: str
    zone: str
    node: str
    device_id: int
    state: str
    servers: int
    memory_mib: int
    memory_limit_mib: int
    vcpus: int
    vcpu_limit: int
    tags: tuple[str, ...]
    processors: int = 0
    version: str = ""
    """The version of its pool."""
    problem: str = ""
    """Why it or its pool cannot be reached."""
    hypervisor: str = Traits().hypervisor
    """`kvm`, `xen` or `emulation`."""
    kind: str = Traits().kind
    """See `Traits.kind`."""
    disk_prefix: str = Traits().disk_prefix
    booted_s: float = 0.0
    """When it was booted, by its own clock; 0 if its pool does not say."""
    silent_since_s: float = 0.0
    """Its last known sign of life. 0 while it answers, and if none is known."""
    cpu: str = ""
    """Its CPU's vendor and model, as libvirt names them. Only QEMU hosts say so."""

    @property
    def is_down(self) -> bool:
        """Whether the controller cannot use the host, as opposed to an operator's having closed it."""
        return self.state in _DOWN_STATES


@dataclass(frozen=True, slots=True)
class HostState:
    name: str
    state: str

    @property
    def is_down(self) -> bool:
        return self.state in _DOWN_STATES


@dataclass(frozen=True, slots=True)
class SwitchedHost:
    """A host that was enabled or disabled; `warning` says why its pool was not told."""

    record: HostRecord
    warning: str


@dataclass(frozen=True, slots=True)
class Drain:
    """The task that empties these hosts, by name."""

    task_id: int
    hosts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PlannedMove:
    """A server that moves from host to host, named; moves of one wave run at the same time."""

    server_id: str
    server: str
    source: str
    target: str
    copied_bytes: int
    wave: int


@dataclass(frozen=True, slots=True)
class Levelling:
    """The moves that level the load, the share of each host that is claimed before and after them, and the task that makes
    them, if it was asked for and there is anything to do."""

    moves: tuple[PlannedMove, ...]
    before: Mapping[str, float]
    after: Mapping[str, float]
    task_id: int | None = None


@dataclass(frozen=True, slots=True)
class ZoneSummary:
    """An availability zone: its pools, how many hosts and servers are in it, and the room that all its hosts have."""

    zone: str
    pools: tuple[str, ...]
    hosts: int
    hosts_up: int
    servers: int
    memory_mib: int
    memory_limit_mib: int
    vcpus: int
    vcpu_limit: int
    hypervisors: tuple[str, ...] = ()
    disk_prefixes: tuple[str, ...] = ()
    """What its hosts have, each once."""

    @property
    def name(self) -> str:
        return self.zone


@dataclass(frozen=True, slots=True)
class GroupWithoutZone:
    """A server group with running members in a zone: how many there are, are in it, and are left without it, and whether
    these are a majority."""

    name: str
    policy: str
    members: int
    in_zone: int
    left: int
    majority: bool


@dataclass(frozen=True, slots=True)
class RoomWithoutZone:
    """What is claimed in a zone, and what the hosts elsewhere have free."""

    servers: int
    needed_memory_mib: int
    needed_vcpus: int
    free_memory_mib: int
    free_vcpus: int
    enough: bool


@dataclass(frozen=True, slots=True)
class ZoneDetails:
    """What of compute and volumes is in a zone, and what would be left without it."""

    zone: str
    hosts: tuple[HostDetails, ...]
    servers: tuple[ServerDetails, ...]
    volumes: tuple[VolumeDetails, ...]
    groups: tuple[GroupWithoutZone, ...]
    room: RoomWithoutZone
    ring_disks: Loss | None = None
    loss: CloudLoss | None = None
    """Both only for operators."""


@dataclass(frozen=True, slots=True)
class AggregateDetails:
    """An aggregate, with those of its hosts whose pool was not removed."""

    record: AggregateRecord
    hosts: tuple[HostRecord, ...]


@dataclass(frozen=True, slots=True)
class StrandedServer:
    """A server with a disk on a dead host."""

    id: str
    name: str
    project: str
    recovery: Recovery


@dataclass(frozen=True, slots=True)
class HostFencing:
    """How a host is fenced. `obstacle` says why the controller does not fence it by itself, although it is silent."""

    host_id: str
    host: str
    bmc: BmcRecord | None
    obstacle: str = ""
    stranded: tuple[StrandedServer, ...] = ()
    can_evacuate: bool = False
    """It is silent, and has servers on the ring, which can restart elsewhere without a fence."""
    failover_notes: tuple[str, ...] = ()
    """Why its servers do not restart elsewhere by themselves, or why it does not rejoin."""
    failovers: tuple[Failover, ...] = ()
    """The last one of each server that has left it within a day."""
    next_failure_disables: bool = False


@dataclass(frozen=True, slots=True)
class HostMaintenance:
    """How far a host is emptied, or filled again."""

    problem: str
    """Why servers should not return to it yet."""
    running: tuple[str, ...]
    """The names of the servers that run on it."""
    router_count: int
    """The number of the routers and load balancers that run on it."""
    away: tuple[str, ...]
    """The names of the servers that are to return to it."""


@dataclass(frozen=True, slots=True)
class Returns:
    """The task that brings servers back, if any can come, and why the others cannot."""

    task_id: int | None
    obstacles: tuple[str, ...]
    is_settled: bool = True
    """False while a server is still on its way out. Ask again to get that one back too."""


@dataclass(frozen=True, slots=True)
class ServerStats:
    """`load` and `totals` are None unless it was measured just now. Only operators are told its `host`."""

    id: str
    name: str
    project: str
    host: str
    state: str
    vcpus: int
    memory_bytes: int
    load: Load | None
    totals: Totals | None


@dataclass(frozen=True, slots=True)
class HostStats:
    """`facts` are as its pool last reported them. `problem` says why a host that answers cannot be measured."""

    host: HostDetails
    facts: HostFacts | None
    hypervisor: str
    load: Load | None
    totals: Totals | None
    problem: str

    @property
    def memory_bytes(self) -> int:
        return self.facts.memory_total_bytes if self.facts else 0


@dataclass(frozen=True, slots=True)
class StorageUsage:
    """An SR as its pool last reported it.

    used_bytes       physically taken
    promised_bytes   the sizes of all its disks; on thin storage that can be more than it has
    """

    storage: StorageDetails
    type: str
    used_bytes: int
    promised_bytes: int


@dataclass(frozen=True, slots=True)
class ResourceStats(Generic[L]):
    """A volume, load balancer or database instance. `load` is None unless it was measured just now."""

    id: str
    name: str
    project: str
    load: L | None
