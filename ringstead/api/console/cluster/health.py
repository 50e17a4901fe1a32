"""The judgement of `ringstead.health` for the overview: one survey for all visitors, and how its parts look.

Problem: beside a frozen node a survey takes longer than a page may wait.

Idea: it runs in the background. A page waits briefly, and then shows the previous survey.

Invariant: a page that has no current survey says so, and is not green.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import trio

from proxy.monitoring.health.verdict import HealthVerdict, Level
from ringstead.api.console.cluster.survey import FRESH_S, sentence
from ringstead.api.console.frame.site import explained
from ringstead.api.console.frame.view import Badge, Cell, Facts, Link
from ringstead.api.core.backend import Backend
from ringstead.health.drives import FINDING_KINDS
from ringstead.health.survey import Health, survey_cluster
from ringstead.processes.findings import Finding
from scheduler.pools.safety.disks import Safety

WAIT_S_MAX: Final = 3.0
SHOWN_S_MAX: Final = 60.0
_PAGES: Final = {
    "/servers": (
        "servers-down",
        "servers-paused",
        "servers-unknown",
        "servers-left-off",
        "servers-importing",
        "single-copy",
    ),
    "/networks/routers": ("routers-down",),
    "/networks/load-balancers": ("balancers-down",),
    "/databases": tuple(f"database-{kind}" for kind in ("down", "stuck", "archive", "backup", "disk", "test")),
    "/hosts": ("host-down", "host-maintenance", "failover", "no-room"),
    "/machines": ("machine-failed",),
    "/pools": ("pool-down",),
    "/projects": ("records-large", "project-records"),
    "/storage": ("storage-full", "storage-low", "chains-growing"),
    "/volumes": ("single-copy-volumes", "volumes-lost"),
    "/images": ("images-lost",),
    "/backups": ("backup-failed",),
    "/nodes": (
        "node-down",
        "node-unlisted",
        "cluster-key",
        "node-maintenance",
        "service",
        "controller-down",
        "no-controller",
        "one-controller",
    ),
    "/devices": FINDING_KINDS,
    "/ring": ("pending", "move"),
}
_DOWN, _FINE, _UNKNOWN = Badge("down", "bad"), Badge("ok", "good"), Badge("unknown", "warn")


class HealthWatch:
    """Surveys only while somebody looks."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._health: Health | None = None
        self._problem = ""
        self._began_s = self._ended_s = -math.inf
        self._running: trio.Event | None = None

    def begin(self) -> None:
        """Start a survey, unless one runs or has just ended."""
        if self._running is None and trio.current_time() >= self._ended_s + FRESH_S:
            assert self._backend.cluster.background is not None
            self._running = trio.Event()
            self._began_s = trio.current_time()
            self._backend.cluster.background.start_soon(self._survey, self._running)

    async def result(self) -> tuple[Health | None, str]:
        """Return the latest survey, and a sentence if it is not current. Call `begin` first."""
        if (running := self._running) is not None:
            with trio.move_on_at(self._began_s + WAIT_S_MAX):
                await running.wait()
            if not running.is_set():
                is_recent = trio.current_time() < self._ended_s + SHOWN_S_MAX
                return self._health if is_recent else None, "A machine answers slowly, so this page may be out of date."
        return self._health, self._problem

    async def _survey(self, done: trio.Event) -> None:
        try:
            self._health = await survey_cluster(self._backend.proxy, self._backend.store)
            self._problem = ""
        except Exception as error:  # it would end the service's other background work
            self._health, self._problem = None, f"The cluster's health can't be shown in full: {explained(error)}"
        self._running = None
        self._ended_s = trio.current_time()
        done.set()


def finding_cell(finding: Finding) -> Cell:
    path = next((path for path, kinds in _PAGES.items() if finding.kind in kinds), "")
    return Link(sentence(finding.text), path, {"all": "1"}), sentence(finding.remedy)


def health_facts(health: Health, objects: HealthVerdict) -> Facts:
    """One line for each part of a cluster with servers."""

    def state(*kinds: str) -> Badge:
        """The state of the part with these findings. It is unknown if the first kind is."""
        found = [one for one in health.findings if one.kind in kinds]
        is_unknown = any(key.partition(":")[0] == kinds[0] for key in health.unknown)
        return _badge(found) if found else _UNKNOWN if is_unknown else _FINE

    cloud, ring = health.cloud, health.ring
    trouble = [Finding(objects.level, "", "")] if objects.level or objects.caveat else []
    facts: dict[str, Cell] = {
        "Objects": (_badge(trouble) if trouble else _FINE, f"{objects.copies} of {objects.wanted} copies")
    }
    if ring:
        safe = f"{ring.disks[Safety.SAFE]:,} of {sum(ring.disks.values()):,} have all copies" if ring.known else ""
        facts["Ring disks"] = state("ring-disks"), safe
        if damaged := ring.disks[Safety.DAMAGED]:
            facts["Ring disks"] = Badge("damaged", "bad"), f"{damaged:,} with data that no copy has intact"
    words = {name: name for name in ("running", "down", "paused", "unknown")} | {"single_copy": "with a single copy"}
    counts = [f"{count:,} {word}" for name, word in words.items() if cloud and (count := cloud.counts.get(name))]
    facts["Servers"] = state("servers-down", "servers-paused", "servers-left-off", "single-copy"), ", ".join(counts)
    facts["Routers"] = state("routers-down", "balancers-down")
    if any(one.kind.startswith("database-") for one in health.findings):
        facts["Databases"] = state(*_PAGES["/databases"])
    roles = ", ".join(map(str, health.controllers))
    control = state("controller-down", "no-controller", "one-controller", "controller-job")
    is_degraded = control is _UNKNOWN and not all(one.answers for one in health.controllers)
    facts["Controllers"] = Badge("degraded", "warn") if is_degraded else control, roles
    if cloud and cloud.room:
        facts["Spare capacity"] = state("no-room"), cloud.room
    return Facts("Health", facts)


def _badge(findings: Sequence[Finding]) -> Badge:
    if any(one.is_outage or one.level == Level.FAILING for one in findings):
        return _DOWN
    return Badge("degraded" if any(one.level for one in findings) else "at risk", "warn")
