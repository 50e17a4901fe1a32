"""What `ringstead status` finds besides the devices, and what that does to its verdict.

Problem: the verdict follows from rings and devices alone. It calls a cluster well whose proxy is frozen, or whose only copy
is on the first machine because nobody has approved the other nodes.

Idea: each such finding has a level, a sentence and a remedy, like the verdict. The worst of all is the first line, and the
others follow it. Pure.

Invariant: no finding lowers the verdict's level.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import Level, Verdict
from ringstead.commands.output import count_text
from ringstead.node.pending import Pending
from ringstead.processes.liveness import SUPERVISOR, SilentService


@dataclass(frozen=True)
class Finding:
    """Something that an operator should act on."""

    level: Level
    text: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


def of_pending(pending: Pending, verdict: Verdict) -> Finding:
    """Data that would have more copies after the approval has fewer than it should."""
    names = [*pending.nodes, *pending.disks]
    text = f"{listed(names, 'and')} {'holds' if len(names) == 1 else 'hold'} no data yet"
    level = Level.FEWER_COPIES if verdict.wanted < pending.copies else Level.ATTENTION
    if level == Level.FEWER_COPIES:
        text = f"{verdict.copies} of {pending.copies} copies: {text}"
    return Finding(level, text, "run `ringstead node apply`")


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


def of_held_tasks(count: int) -> Finding:
    """The controller does not run these tasks until the operator decides."""
    text = "1 task is held, because it" if count == 1 else f"{count} tasks are held, because they"
    remedy = "see `ringstead task list`, then `ringstead task run` or `ringstead task drop`"
    return Finding(Level.ATTENTION, f"{text} may have run already", remedy)


def of_pools_down(count: int, problems: Mapping[str, str]) -> Finding:
    """Their servers and volumes cannot be managed. `problems` is by name; controllers of 0.2.0 give only the count."""
    if len(problems) == 1:
        ((name, problem),) = problems.items()
        text = f"pool {name} does not answer ({problem.removeprefix(f'pool {name}: ')})"
    else:
        which = f"pools {listed(sorted(problems), 'and')}" if problems else count_text(count, "pool")
        text = f"{which} {'does' if count == 1 else 'do'} not answer"
    whose = "its" if count == 1 else "each one's"
    return Finding(Level.ATTENTION, text, f"check {whose} master and the network to it, and see `ringstead pool list`")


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
