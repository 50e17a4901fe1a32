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

from proxy.monitoring.health.verdict import Level, Verdict
from ringstead.processes.liveness import SUPERVISOR, SilentService


@dataclass(frozen=True)
class Finding:
    """Something that an operator should act on."""

    level: Level
    text: str
    remedy: str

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
        return Finding(Level.FAILING, f"some requests hang: {text}", remedy)
    return Finding(Level.ATTENTION, text, remedy)


def of_all_silent(services: Sequence[SilentService], proxy_title: str) -> list[Finding]:
    """One for each. `proxy_title` is the name of this machine's proxy in its settings."""
    return [of_silent(one, is_proxy=one.name == proxy_title or one.name.startswith("proxy")) for one in services]


def with_findings(verdict: Verdict, findings: Sequence[Finding]) -> tuple[Verdict, list[Finding]]:
    """The verdict on all of it, and the findings that its sentence leaves out, the worst first."""
    ordered = sorted(findings, key=lambda finding: -finding.level)
    if not ordered or ordered[0].level <= verdict.level:
        return verdict, ordered
    worst, *others = ordered
    if worst.level == Level.ATTENTION:
        return replace(
            verdict, level=worst.level, text=f"{verdict.text}, but {worst.text}", remedy=worst.remedy
        ), others
    before = [str(verdict)] * (verdict.level != Level.WELL) + [verdict.detail] * bool(verdict.detail)
    return replace(verdict, level=worst.level, text=worst.text, remedy=worst.remedy, detail="; ".join(before)), others
