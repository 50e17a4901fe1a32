"""What projects have used of hosts and storage in a period."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import ClassVar

from scheduler.claims.history import Span, spans_between
from scheduler.lifecycle.requests import guest_memory_mib
from scheduler.service.service import Context, Request


@dataclass(frozen=True, slots=True)
class UsageHistory:
    """The spans that reach into a period, without the hypervisor's own memory. The period ends now at the latest."""

    start_s: float
    end_s: float
    spans: tuple[Span, ...]

    def by_project(self) -> dict[str, list[Span]]:
        """In the order of projects."""
        found: dict[str, list[Span]] = {}
        for span in self.spans:
            found.setdefault(span.project, []).append(span)
        return dict(sorted(found.items()))

    def totals(self) -> dict[str, dict[str, float]]:
        """Each project's figures, by their names in reports."""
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


@dataclass(frozen=True)
class ShowUsage(Request[UsageHistory]):
    """Of one project, or of all."""

    action: ClassVar[str] = "usage.show"
    start_s: float
    end_s: float
    project: str = ""

    async def perform(self, context: Context) -> UsageHistory:
        end_s = min(self.end_s, context.controller.tools.now_s())
        spans = await context.controller.read(lambda c: spans_between(c, self.start_s, end_s, self.project))
        spans = [replace(span, memory_mib=guest_memory_mib(span.memory_mib, span.vcpus)) for span in spans]
        return UsageHistory(self.start_s, end_s, context.visible("usage", spans))
