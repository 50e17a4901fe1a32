"""Keeps the network plan small enough for one call to a host.

Problem: projects have no quota by default. One of them could make the plan too large to send, and no host that lacks it
could then start any project's servers.

Idea: while the plan is too large, the project that has most of it loses its largest part. What the plan lacks carries no
traffic and allows none.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping
from typing import Final, TypeAlias

from scheduler.drivers.fabric import BuiltPlan
from scheduler.drivers.network_plan import KINDS, Change, NetworkPlan, difference
from scheduler.libvirt.wire import FRAME_BYTES_MAX, pack

PLAN_BYTES_MAX: Final = FRAME_BYTES_MAX - (4 << 20)
"""The rest is for the hosts, and for rules that are added between two reads of the whole plan."""

Key: TypeAlias = tuple[str, str]
"""The kind and the id of a part."""


class PlanSize:
    """Keeps each plan within PLAN_BYTES_MAX. It measures only the parts that have changed since the last plan."""

    def __init__(self) -> None:
        self._built = self._plan = NetworkPlan()
        """The two are equal. `_built` shares its parts with the next plan, and `_plan` with the earlier results."""
        self._sizes: dict[Key, int] = {}

    def fit(self, built: BuiltPlan) -> BuiltPlan:
        """Return the plan without the parts that there is no room for, and with a problem for each of those."""
        change = difference(self._built, built.plan)
        self._plan = change.applied_to(self._plan)
        self._built = built.plan
        for key in change.removed:
            del self._sizes[key]
        for kind in KINDS:
            self._sizes |= {(kind, key): len(pack({key: part})) for key, part in change.changed.parts(kind).items()}
        left_out = tuple(_excess(self._sizes, built.projects))
        limit = f"the networking of all projects exceeds {PLAN_BYTES_MAX >> 20} MiB"
        problems = {
            key: (f"{key} is not in effect: {limit}, and project {built.projects[kind, key]} has the most",)
            for kind, key in left_out
        }
        plan = Change(NetworkPlan(self._plan.cluster), left_out).applied_to(self._plan)
        return BuiltPlan(plan, {**built.problems, **problems}, built.projects)


def _excess(sizes: Mapping[Key, int], projects: Mapping[Key, str]) -> Iterator[Key]:
    """The parts to leave out. Every controller chooses the same."""
    if (excess_bytes := sum(sizes.values()) - PLAN_BYTES_MAX) <= 0:
        return
    parts: dict[str, list[Key]] = {}
    for key in sorted(sizes.keys() & projects.keys(), key=lambda key: (sizes[key], key)):
        parts.setdefault(projects[key], []).append(key)
    largest = sorted((-sum(sizes[key] for key in keys), project) for project, keys in parts.items())
    while excess_bytes > 0 and largest:
        negative_bytes, project = heapq.heappop(largest)
        yield (key := parts[project].pop())
        excess_bytes -= sizes[key]
        if parts[project]:
            heapq.heappush(largest, (negative_bytes + sizes[key], project))
