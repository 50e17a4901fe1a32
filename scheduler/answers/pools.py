"""Answers about pools."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers import checks
from scheduler.drivers.checks import Status
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.exercise.steps import AREA
from scheduler.lifecycle.observed.reconcile import Difference, Foreign
from scheduler.placement.resources import zone_name
from scheduler.pools.links import PoolLink
from scheduler.pools.zones import reported_zones, zones_of_pool
from scheduler.records.types import PoolRecord, TaskRecord, TaskState
from scheduler.tasks.task_data.hosts import PoolCheckData


@dataclass(frozen=True, slots=True)
class PoolDetails:
    """A pool as it was last seen: `inventory` is None until it was, `problem` says why it cannot be used now."""

    record: PoolRecord
    connected: bool
    problem: str
    inventory: PoolInventory | None

    @classmethod
    def of(cls, record: PoolRecord, link: PoolLink | None) -> PoolDetails:
        if link is None:
            return cls(record, connected=False, problem="", inventory=None)
        return cls(record, connected=True, problem=link.problem, inventory=link.inventory)

    @property
    def name(self) -> str:
        return self.record.name

    @property
    def zone(self) -> str:
        """Its availability zone, `r1z2`; several are joined by commas."""
        return ",".join(self.zones)

    @property
    def zones(self) -> tuple[str, ...]:
        reported = reported_zones(self.record, self.inventory, {}) if self.inventory else {}
        return tuple(map(zone_name, sorted(zones_of_pool(self.record, reported))))


@dataclass(frozen=True, slots=True)
class NetworkDetails:
    """A network that servers can be on, and the pools that have it, under this name or as their `networks` call it."""

    name: str
    pools: tuple[str, ...]
    zones: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Finding:
    """Something that does not fit; `pool` is the pool's name. `repaired` is False where nobody tried, and `obstacle` says
    why a repair failed."""

    difference: Difference
    pool: str
    repaired: bool
    obstacle: str


@dataclass(frozen=True, slots=True)
class Reconciled:
    """What does not fit, the pools that did not answer, and what in the pools is not this cluster's."""

    findings: tuple[Finding, ...]
    silent_pools: tuple[str, ...]
    foreign: tuple[Foreign, ...]


@dataclass(frozen=True, slots=True)
class PoolCheck:
    """The findings on a pool. Unless it is `usable`, the controller could not log in and read it."""

    pool: str
    usable: bool
    findings: tuple[checks.Finding, ...]


@dataclass(frozen=True, slots=True)
class ExerciseProgress:
    """An exercise as far as it is: `step` is under way, and `step_done` (0..1) of it is done."""

    task_id: int
    ended: bool
    step: str
    step_done: float
    findings: tuple[checks.Finding, ...]

    @classmethod
    def of(cls, task: TaskRecord) -> ExerciseProgress:
        state = PoolCheckData.of(task.data)
        findings = state.findings
        if task.state is TaskState.FAILED:
            remedy = "Run the exercise again; it first removes what is left."
            findings += (checks.Finding(AREA, state.step, Status.FAILURE, f"task {task.id} failed", remedy),)
        return cls(task.id, task.state is not TaskState.OPEN, state.step, state.step_done, findings)
