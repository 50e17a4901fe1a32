"""What projects have used of hosts, storage and backups in a period."""

from __future__ import annotations

from dataclasses import replace

from scheduler.answers.projects import UsageHistory
from scheduler.claims.history import spans_between
from scheduler.lifecycle.backups import counting
from scheduler.pools.placement_requests import guest_memory_mib
from scheduler.requests.projects import ShowUsage
from scheduler.service.service import Context, handles


@handles(ShowUsage)
async def show_usage(request: ShowUsage, context: Context) -> UsageHistory:
    end_s = min(request.end_s, context.tools.now_s())
    spans = await context.read(lambda c: spans_between(c, request.start_s, end_s, request.project))
    spans = [span for span in spans if span.project]  # file readers and test restores count for nobody
    spans = [replace(span, memory_mib=guest_memory_mib(span.memory_mib, span.vcpus)) for span in spans]
    backups = await context.read(lambda c: counting.gib_hours(c, request.start_s, end_s, request.project))
    visible = {project: hours for project, hours in backups.items() if context.sees("usage", "", project)}
    return UsageHistory(request.start_s, end_s, context.visible("usage", spans), visible)
