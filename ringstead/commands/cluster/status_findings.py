"""The findings of `ringstead status` about nodes, tasks and pools (see `ringstead.processes.findings`). Pure."""

from __future__ import annotations

from collections.abc import Mapping

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import Level, Verdict
from ringstead.commands.output import count_text
from ringstead.node.pending import Pending
from ringstead.processes.findings import Finding as Finding
from ringstead.processes.findings import of_silent as of_silent
from ringstead.processes.findings import with_findings as with_findings
from ringstead.rings.move_rules import Wait
from ringstead.settings.isolation import OFF_IN_COPY, PROMOTE


def of_pending(pending: Pending, verdict: Verdict) -> Finding:
    """Data that would have more copies after the approval has fewer than it should."""
    names = [*pending.nodes, *pending.disks]
    text = f"{listed(names, 'and')} {'holds' if len(names) == 1 else 'hold'} no data yet"
    level = Level.FEWER_COPIES if verdict.wanted < pending.copies else Level.ATTENTION
    if level == Level.FEWER_COPIES:
        text = f"{verdict.copies} of {pending.copies} copies: {text}"
    return Finding(level, text, "run `ringstead node apply`")


def of_wait(wait: Wait) -> Finding:
    """A ring move does not end until the operator acts."""
    return Finding(Level.ATTENTION, wait.text, wait.remedy)


def of_copy() -> Finding:
    """The cluster is a copy of another one."""
    return Finding(Level.ATTENTION, f"this cluster is a copy: {OFF_IN_COPY}", PROMOTE)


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
