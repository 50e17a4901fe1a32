"""Which findings of `ringstead status` a person is told about, and how soon. Pure.

A kind that is not named here is an ordinary alert, so a new finding needs no entry.

Invariant: maintenance hides only what its own nodes explain, and never a failure of requests or servers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from proxy.monitoring.health.forecast import HOUR_S
from proxy.monitoring.health.verdict import Level
from ringstead.alerts.debounce import Condition, Observation
from ringstead.alerts.messages import one_line, time_text
from ringstead.processes.findings import Finding

CONTROLLER_FAILOVER: Final = "controller-failover"
FAILOVER_SHOWN_S: Final = HOUR_S
MAINTENANCE_S_MAX: Final = 6 * HOUR_S
"""After this time somebody may have forgotten to end it."""
SLOW_FACTOR: Final = 15

_EVENTS: Final = frozenset({"failover", CONTROLLER_FAILOVER, "backup-failed", "database-test"})
"""These have happened, so waiting tells nothing more."""
_SLOW: Final = frozenset({"objects", "ring-disks", "pending", "move", "replication"})
"""At the level ATTENTION these usually pass: a repair runs, or an operator is adding nodes."""
_LASTING: Final = ("ring-disks:bad-blocks/", "ring-disks:space")
"""The keys of those that don't pass by themselves."""
_MAINTENANCE: Final = frozenset({"host-maintenance", "node-maintenance"})
_ABSENT: Final = frozenset({"device-down", "node-down", "host-down"})
_ERRORS: Final = _ABSENT | {"drive-failing"}
"""These are sent as errors, even while all data has its copies."""
_OF_A_NODE: Final = _ABSENT | {"service", "controller-down"}
"""Their subject begins with a node's name or address."""
_OF_COPIES: Final = ("objects:", "ring-disks:degraded")


def observation_of(
    findings: Sequence[Finding], knows: Callable[[str], bool], in_maintenance: Collection[str], delay_s: float
) -> Observation:
    """`in_maintenance` has the names and addresses of those nodes. What they explain neither opens nor ends an alert."""
    hidden = {one.key for one in findings if one.kind in _OF_A_NODE and one.subject.split("/")[0] in in_maintenance}
    if in_maintenance and all(one.key in hidden for one in findings if one.kind in _ABSENT):
        hidden |= {one.key for one in findings if one.key.startswith(_OF_COPIES) and one.level < Level.FAILING}
    conditions = [_condition(one, delay_s) for one in findings if one.level > Level.WELL and one.key not in hidden]
    worst = {one.key: one for one in sorted(conditions, key=lambda one: one.level)}
    fails = any(one.level == Level.FAILING or one.kind == "address-down" for one in findings if one.key not in hidden)
    outage = "requests are failing" if fails else ""
    return Observation(list(worst.values()), lambda key: key not in hidden and knows(key), outage)


def has_no_proxy(services: Iterable[Mapping[str, Any]], crashed_elsewhere: Iterable[Sequence[str]]) -> bool:
    """Return whether no proxy is known to run, given this machine's services and what has died on each node that answers.

    `status` finds each dead proxy a small matter, because the others take its requests.
    """
    states = [one["state"] for one in services if one["kind"] == "proxy"]
    if not states or "ready" in states:  # without a supervisor, nothing is known of them
        return False
    return all(any(name.startswith("proxy") for name in crashed) for crashed in crashed_elsewhere)


def of_controller_failover(previous: str, time_s: float, now_s: float) -> list[Finding]:
    """The condition for the last takeover from a controller that had failed, if it is recent."""
    if abs(now_s - time_s) > FAILOVER_SHOWN_S:
        return []
    text = f"{previous} failed, and a standby took over at {time_text(time_s)}"
    remedy = "see `ringstead controller status`, and the log of the controller that failed"
    return [Finding(Level.ATTENTION, text, remedy, kind=CONTROLLER_FAILOVER, subject=previous.rpartition(" ")[2])]


def _condition(finding: Finding, delay_s: float) -> Condition:
    """Return a health finding as a condition, with its level and how long it must last before it alerts."""
    least = Level.FEWER_COPIES if finding.kind in _ERRORS else Level.ATTENTION
    level = Level.FAILING if finding.is_outage else max(least, finding.level)
    hold_s = delay_s
    if finding.kind in _EVENTS:
        hold_s = 0.0
    elif finding.kind in _MAINTENANCE:
        hold_s = MAINTENANCE_S_MAX
    elif finding.level == Level.FAILING:
        hold_s = delay_s / 2
    elif level == Level.ATTENTION and finding.kind in _SLOW and not finding.key.startswith(_LASTING):
        hold_s = SLOW_FACTOR * delay_s
    text, node = finding.text, finding.subject.partition("/")[0]
    if finding.kind == "service" and node not in text:  # `status` does not name its own machine
        text += f" on {node}"
    is_failover = finding.kind in ("failover", CONTROLLER_FAILOVER)
    return Condition(finding.key, int(level), one_line(text), one_line(finding.remedy), hold_s, is_failover)
