"""What `ringstead status` and the console find besides the devices, and what that does to the verdict.

Problem: the verdict follows from rings and devices alone. It calls a cluster well whose proxy is frozen, or whose only copy
is on the first machine because nobody has approved the other nodes.

Idea: each such finding has a level, a sentence and a remedy, like the verdict. The worst of all is the first line, and the
others follow it. Pure.

Invariant: no finding lowers the verdict's level.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from proxy.monitoring.health.verdict import HealthVerdict, Level
from ringstead.processes.liveness import SUPERVISOR, SilentService

_OUTAGES: Final = {
    "address-down": "The cluster's address is down",
    "servers-down": "Some servers are down",
    "volumes-lost": "Some volumes are lost",
    "servers-paused": "Some servers are paused",
    "routers-down": "Some routers are down",
    "balancers-down": "Some load balancers are down",
    "database-down": "Some databases are down",
    "storage-full": "VM storage is full",
    "no-controller": "No controller is active",
    "servers-unknown": "The state of the servers is unknown",
    "pool-down": "A pool does not answer",
    "host-down": "A host is down",
}
"""The headline of each kind that means that something is down, the worst first."""
_HEADLINES: Final = {
    **_OUTAGES,
    "images-lost": "Some images are lost",
    "database-archive": "The backups of some databases are behind",
    "control-backup": "The backups of the control data need attention",
    "backup-keys": "Some replicated backups could not be recovered",
    "single-copy": "Some servers have a single copy",
    "single-copy-volumes": "Some volumes have a single copy",
    "one-controller": "No other controller would take over",
    "no-room": "Not all servers could restart after a failure",
}
_BY_LEVEL: Final = {
    Level.FEWER_COPIES: "Some data has fewer copies than it should",
    Level.FAILING: "Requests are failing",
}


@dataclass(frozen=True)
class Finding:
    """Something that an operator should act on. At the level WELL it is advice: nothing has failed."""

    level: Level
    text: str
    remedy: str
    kind: str = ""
    subject: str = ""

    @property
    def key(self) -> str:
        """The key is the same on every node, for as long as the problem lasts."""
        return f"{self.kind}:{self.subject}"

    @property
    def is_outage(self) -> bool:
        """Whether a part of the cloud is down. The levels above ATTENTION are reserved for data."""
        return self.kind in _OUTAGES

    @property
    def headline(self) -> str:
        """A title without names, which any user may read."""
        return _HEADLINES.get(self.kind) or _BY_LEVEL.get(self.level, "Something needs attention")

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


def of_silent(service: SilentService, *, is_proxy: bool) -> Finding:
    """A silent proxy still gets its share of new connections, and they hang."""
    process = f" (process {service.pid})" if service.pid else ""
    text = f"{service.name}{process}{f' on {service.node}' if service.node else ''} does not answer"
    there = " there" if service.node else ""
    if service.pid:
        remedy = f"run `kill -9 {service.pid}`{there}, and it is started again"
    elif service.name == SUPERVISOR:
        remedy = "no service that dies is started again until you resume or restart it"
    else:
        remedy = "`ringstead status` there says more" if service.node else "restart it"
    if is_proxy:
        return Finding(Level.FAILING, f"some requests hang: {text}", remedy, "service", service.name)
    return Finding(Level.ATTENTION, text, remedy, "service", service.name)


def of_all_silent(services: Sequence[SilentService], proxy_title: str) -> list[Finding]:
    """One for each. `proxy_title` is the name of this machine's proxy in its settings."""
    return [of_silent(one, is_proxy=one.name == proxy_title or one.name.startswith("proxy")) for one in services]


def worst_first(findings: Sequence[Finding]) -> list[Finding]:
    """Sort the findings by level, and within a level put the outages first."""
    ranks = {kind: rank for rank, kind in enumerate(_OUTAGES)}
    return sorted(findings, key=lambda finding: (-finding.level, ranks.get(finding.kind, len(ranks))))


def with_findings(verdict: HealthVerdict, findings: Sequence[Finding]) -> tuple[HealthVerdict, list[Finding]]:
    """The verdict on all of it, and the findings that its sentence leaves out, the worst first."""
    ordered = worst_first(findings)
    if not ordered or ordered[0].level <= verdict.level:
        return verdict, ordered
    worst, *others = ordered
    if worst.level == Level.ATTENTION:
        return replace(
            verdict, level=worst.level, text=f"{verdict.text}, but {worst.text}", remedy=worst.remedy
        ), others
    before = [] if verdict.level == Level.WELL else [str(verdict)]
    if verdict.detail:
        before.append(verdict.detail)
    return replace(verdict, level=worst.level, text=worst.text, remedy=worst.remedy, detail="; ".join(before)), others
