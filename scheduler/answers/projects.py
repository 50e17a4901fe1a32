"""Answers about quotas, usage and history."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from scheduler.claims.history import Span
from scheduler.placement.claim import ProjectUsage, Quota
from scheduler.records.types import TaskRecord
from scheduler.tasks.executor import ExecutorStatistics


@dataclass(frozen=True, slots=True)
class QuotaDetails:
    project: str
    quota: Quota
    usage: ProjectUsage


@dataclass(frozen=True, slots=True)
class Statistics:
    """`executor` is this controller's, the rest the cloud's. `open_tasks` counts those that are not done."""

    executor: ExecutorStatistics
    servers: int
    pools: int
    pools_down: int
    open_tasks: int
    held_tasks: int = 0
    """Open tasks that wait for the operator."""
    pool_problems: Mapping[str, str] = field(default_factory=dict)
    """By name, why each pool that is down cannot be used."""
    mark_refusals: Mapping[str, str] = field(default_factory=dict)
    """By name, why a pool did not permit the last mark of a task."""
    suggests_ring: bool = False
    """The ring could be the default storage, and the operator has not decided."""


@dataclass(frozen=True, slots=True)
class NetworkQuota:
    """The quota by kind. A kind without a limit is missing in `limits`."""

    limits: Mapping[str, int]
    used: Mapping[str, int]


@dataclass(frozen=True, slots=True)
class UsageHistory:
    """The spans that reach into a period, without the hypervisor's own memory. The period ends now at the latest."""

    start_s: float
    end_s: float
    spans: tuple[Span, ...]
    backup_gib_hours: Mapping[str, float] = field(default_factory=dict)
    """By project, for those that had backups."""

    def by_project(self) -> dict[str, list[Span]]:
        """Return the spans of each project, in the order of projects."""
        found: dict[str, list[Span]] = {}
        for span in self.spans:
            found.setdefault(span.project, []).append(span)
        return dict(sorted(found.items()))

    def totals(self) -> dict[str, dict[str, float]]:
        """Return each project's figures, by their names in reports."""
        totals = self.claimed_totals()
        for project, gib_hours in self.backup_gib_hours.items():
            totals.setdefault(project, {})["backup_gib_hours"] = gib_hours
        return totals

    def claimed_totals(self) -> dict[str, dict[str, float]]:
        """Return the figures of servers and volumes alone. Commands of earlier releases fail on any other."""
        return {project: self._total(spans) for project, spans in self.by_project().items()}

    def _total(self, spans: Iterable[Span]) -> dict[str, float]:
        held = [(span, span.hours(self.start_s, self.end_s)) for span in spans]
        return {
            "server_hours": sum(hours for span, hours in held if span.vcpus),
            "vcpu_hours": sum(hours * span.vcpus for span, hours in held),
            "memory_gib_hours": sum(hours * span.memory_mib for span, hours in held) / 1024,
            "disk_gib_hours": sum(hours * span.disk_bytes for span, hours in held if span.vcpus) / 1024**3,
            "volume_gib_hours": sum(hours * span.disk_bytes for span, hours in held if not span.vcpus) / 1024**3,
        }


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """`about` is the name of the task's volume or backup, if it has one that the project still has."""

    task: TaskRecord
    about: str
