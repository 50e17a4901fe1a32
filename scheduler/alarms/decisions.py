"""Turns measurements into an alarm's state. Pure.

Problem: a server that is not measured may be idle or overloaded. Taking it for idle would shrink its group during an
outage. Waiting for it would keep the group from growing while the other members carry its load.

Idea: values from part of a group can show that the load is high, but never that it is low.

Rejected: Aodh's rule that the newest period decides an alarm without a state. After a gap, one quiet minute would pass
for ten.

Invariants: a gap is never zero. The state `alarm` needs every period of the rule.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any, Final, NamedTuple

from scheduler.alarms.filters import compare
from scheduler.alarms.meters import METERS, RATE, number_text, slot_s
from scheduler.alarms.wording import RELATIONS
from scheduler.records.applications.alarms import ALARM, NO_DATA, OK, AlarmRule
from scheduler.records.network.balancers import MemberRecord
from scheduler.records.types import ServerRecord

GRACE_S: Final = 120.0
"""How long a new server may take to start and be measured, or to pass a health check. Aodh waits as long."""
NAMED_MAX: Final = 10
"""The values, servers or members that one sentence lists."""
_HIGH_STATE: Final = {"gt": ALARM, "ge": ALARM, "lt": OK, "le": OK}
"""By comparison: the state that a high load leads to."""
_Aggregate = Callable[[Sequence[float]], float]


def _mean(values: Sequence[float]) -> float:
    return sum(values) / len(values)


_METHODS: Final[Mapping[str, tuple[_Aggregate, _Aggregate]]] = {
    "mean": (_mean, _mean),
    "min": (min, min),
    "max": (max, max),
    "sum": (_mean, sum),
    "median": (median, median),
    "last": (lambda values: values[-1], _mean),
}
"""The function over one server's samples in a period, and the function over the servers."""


@dataclass(frozen=True, slots=True)
class Decision:
    """With the state None, the alarm stays as it is and repeats no action. `data` is Aodh's `reason_data`."""

    state: str | None
    reason: str
    data: Mapping[str, Any] = field(default_factory=dict)


class Reading(NamedTuple):
    """One server's value in each period, oldest first. `is_new` says that its age explains its gaps."""

    name: str
    values: Sequence[float | None]
    is_new: bool = False


def reading(rule: AlarmRule, server: ServerRecord, periods: Sequence[Sequence[float]], now_s: float) -> Reading:
    """From the measured slots of each period. A period needs more than half of its slots."""
    meter, over_time = METERS[rule.metric], _METHODS[rule.aggregation_method.removeprefix(RATE)][0]
    scale = meter.scale * (rule.granularity if meter.is_counter else 1) / (getattr(server, meter.share_of, 1) or 1)
    half = rule.granularity // slot_s(rule.window_s) // 2
    values = [over_time(slots) * scale if len(slots) > half else None for slots in periods]
    return Reading(server.name, values, 0 <= now_s - server.created_s < rule.window_s + GRACE_S)


def decide_threshold(rule: AlarmRule, readings: Sequence[Reading], previous: str) -> Decision:
    """`readings` has every server that should be running, measured or not."""
    if not readings:
        return Decision(NO_DATA, "It watches no running server")
    over_servers = _METHODS[rule.aggregation_method.removeprefix(RATE)][1]
    columns = ([v for v in column if v is not None] for column in zip(*(each.values for each in readings), strict=True))
    values = [round(over_servers(column), 3) if column else None for column in columns]
    crossed = [compare(rule.comparison_operator, value, rule.threshold) for value in values]
    is_inside = not any(crossed) or (previous == NO_DATA and not crossed[-1])
    state = NO_DATA if None in values else ALARM if all(crossed) else OK if is_inside else None

    reason = "" if state == NO_DATA else _values_text(rule, values, sum(crossed), len(readings))
    if unmeasured := [each for each in readings if None in each.values]:
        names = _listed([each.name for each in unmeasured])
        if state == _HIGH_STATE.get(rule.comparison_operator, ""):
            reason += f"; data is missing for {names}"
        else:
            agrees = all(c == (previous == ALARM) for c, v in zip(crossed, values, strict=True) if v is not None)
            can_wait = all(each.is_new or (agrees and each.values[-1] is not None) for each in unmeasured)
            state, reason = None if can_wait and previous != NO_DATA else NO_DATA, f"Data is missing for {names}"
    elif state is None and previous == NO_DATA:
        state, reason = NO_DATA, "The limit is crossed, but not yet in every period"
    data = {
        "type": "threshold",
        "disposition": "outside" if state == ALARM else "inside" if state == OK else "unknown",
        "count": len(values),
        "most_recent": values[-1],
        "values": values,
        "unit": METERS[rule.metric].unit,
        "servers": len(readings),
        "unmeasured": len(unmeasured),
    }
    return Decision(state, reason, data)


def _values_text(rule: AlarmRule, values: Sequence[float | None], crossed_count: int, server_count: int) -> str:
    shown = ", ".join(number_text(each) for each in values[-NAMED_MAX:] if each is not None)
    of = f" of {server_count} servers" if server_count > 1 else ""
    unit = METERS[rule.metric].unit
    limit = f"{RELATIONS[rule.comparison_operator]} {number_text(rule.threshold)} {unit}"
    share = f" in {crossed_count} of {len(values)} periods" if 0 < crossed_count < len(values) else ""
    earlier = "…, " * (len(values) > NAMED_MAX)
    return f"{rule.metric}{of} was {'' if crossed_count else 'not '}{limit}{share}: {earlier}{shown} {unit}"


def decide_members(members: Sequence[MemberRecord], is_up: Mapping[str, bool], now_s: float) -> Decision:
    """`is_up` has the members that a health monitor has checked."""
    checked = [each for each in members if each.enabled and each.id in is_up]
    if not checked:
        return Decision(NO_DATA, "No member of the pool has been checked; it needs a health monitor and a live host")
    down = [each for each in checked if not is_up[each.id]]
    failed = [each for each in down if now_s - each.created_s >= GRACE_S]
    data = {"unhealthy_members": [{"id": m.id, "address": m.address, "protocol_port": m.port} for m in failed]}
    if failed:
        addresses = _listed([each.address for each in failed])
        return Decision(ALARM, f"The health check fails on {len(failed)} of {len(checked)} members: {addresses}", data)
    if down:
        return Decision(None, "A new member has not passed its health check yet")
    return Decision(OK, "Every checked member is healthy", data)


def _listed(names: Sequence[str]) -> str:
    return ", ".join(sorted(names)[:NAMED_MAX]) + f" and {len(names) - NAMED_MAX} more" * (len(names) > NAMED_MAX)
