"""Answers about servers."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.drivers.metrics import Load
from scheduler.drivers.stalls import Stall
from scheduler.lifecycle.failover.history import Failover
from scheduler.lifecycle.observed.missing import NO_DISK, NO_VM
from scheduler.lifecycle.servers.recovery import Recovery
from scheduler.networks.operations.status import ServerStatus
from scheduler.placement.placement import HostVerdict, Placement
from scheduler.placement.resources import Host
from scheduler.pools.safety.disks import DiskSafety
from scheduler.records.types import GroupRecord, ServerRecord, TaskRecord, VolumeRecord


@dataclass(frozen=True, slots=True)
class ServerDetails:
    """A server. `zone`, `host` and `pool` are where it is, empty while it is nowhere; `record.zone` is where it was asked to
    be. `task` is being worked on. `silence` is its host's state while that is not reached, and `VM missing` or
    `disk missing` if no pool has that: the state is the last that was seen."""

    record: ServerRecord
    zone: str
    host: str
    pool: str
    image: str
    group: str
    volumes: tuple[VolumeRecord, ...]
    task: TaskRecord | None
    silence: str = ""
    hostname: str = ""
    key_pairs: tuple[str, ...] = ()
    status: ServerStatus | None = None
    """NICs, disks and guest; `ListServers` and `ShowServer` have it."""
    recovery: Recovery | None = None
    """If its host is dead and has a disk of it. The same two requests have it."""
    instance_id: str = field(default="", compare=False)
    """See `running_instance_id`. Only `ShowServer` has it."""
    disk_safety: tuple[DiskSafety, ...] = field(default=(), compare=False)
    """The safety of its disks and volumes; `ListServers` and `ShowServer` have it."""
    stall: Stall | None = None
    """Why it does not run although it is active. The same two requests have it."""
    load: Load | None = field(default=None, compare=False)
    """If it was measured just now. The same two requests have it."""
    failover: Failover | None = field(default=None, compare=False, kw_only=True)
    """The last one. Only `ShowServer` has this and the next."""
    not_restarted: str = field(default="", compare=False, kw_only=True)
    """Why it stays on its lost host."""
    machine_type: str = field(default="", compare=False, kw_only=True)
    """See `VmFacts.machine_type`. Only `ShowServer` has it."""
    plain_parts: tuple[str, ...] = field(default=(), compare=False, kw_only=True)
    """What is not encrypted although one of its disks is, in words. Only `ShowServer` has it."""
    outdated_secure_boot: bool = field(default=False, compare=False, kw_only=True)
    """Whether it lacks certificates that `UpdateSecureBoot` would add. Only `ShowServer` has it."""

    @property
    def loss(self) -> str:
        """Say what no pool has of it; empty if nothing is missing."""
        return {"VM missing": NO_VM, "disk missing": NO_DISK}.get(self.silence, "")


@dataclass(frozen=True, slots=True)
class ServerWork:
    """A server, and the task that works on it now. `deletes`: the VM of that uuid had to be named
    for a deletion to go on, and the task is that deletion."""

    server: ServerDetails
    task_id: int
    deletes: str = ""


@dataclass(frozen=True, slots=True)
class PlacementReport:
    """Where a server would go, None for nowhere, and the verdict on each host, by whose ids `hosts` has them."""

    placement: Placement | None
    verdicts: tuple[HostVerdict, ...]
    hosts: dict[str, Host]


@dataclass(frozen=True, slots=True)
class GroupDetails:
    record: GroupRecord
    servers: tuple[ServerDetails, ...]


@dataclass(frozen=True, slots=True)
class Preview:
    """`zone` is empty if there is no room. `place` names the host or SR; among equally good ones the choice is random."""

    zone: str = ""
    place: str = ""
    has_alternatives: bool = False
    obstacles: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ImportPlan:
    """Labels with their texts, what is not carried over, and why the import would be refused now."""

    lines: tuple[tuple[str, str], ...]
    notes: tuple[str, ...]
    problem: str = ""


@dataclass(frozen=True, slots=True)
class ImportBegun:
    """`task_id` is the task that must end before the file is sent, or 0. For `notes`, see `ImportPlan`."""

    server_id: str
    task_id: int
    notes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ConsoleToken:
    """A token for `open_console`."""

    token: str = field(repr=False)
    expires_s: float
