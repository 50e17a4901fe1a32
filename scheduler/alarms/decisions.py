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
_DISPOSITIONS: Final[Mapping[str | None, str]] = {ALARM: "outside", OK: "inside"}
"""By state: Aodh's word for where the values lie."""
_Aggregate = Callable[[Sequence[float]], float]


def _mean(values: Sequence[float]) -> float:
    return sum(values) / len(values)


class _Method(NamedTuple):
    """An aggregation method: first over one server's samples in a period, then over the servers."""

    over_time: _Aggregate
    over_servers: _Aggregate


_METHODS: Final[Mapping[str, _Method]] = {
    "mean": _Method(_mean, _mean),
    "min": _Method(min, min),
    "max": _Method(max, max),
    "sum": _Method(_mean, sum),
    "median": _Method(median, median),
    "last": _Method(lambda values: values[-1], _mean),
}


@dataclass(frozen=True, slots=True)
class Decision:
    """The state that an alarm should have, and why. `data` is Aodh's `reason_data`.

    With the state None, the alarm stays as it is and repeats no action.
    """

    state: str | None
    reason: str
    data: Mapping[str, Any] = field(default_factory=dict)


class Reading(NamedTuple):
    """One server's value in each period, oldest first. `is_new` says that its age explains its gaps."""

    name: str
    values: Sequence[float | None]
    is_new: bool = False


def reading(rule: AlarmRule, server: ServerRecord, periods: Sequence[Sequence[float]], now_s: float) -> Reading:
    """Return a server's value in each period, in the metric's unit.

    `periods` has the measured slots of each period. One has no value unless more than half of its slots were measured.
    """
    meter = METERS[rule.metric]
    over_time = _METHODS[rule.aggregation_method.removeprefix(RATE)].over_time
    counted_s = rule.granularity if meter.is_counter else 1
    capacity = getattr(server, meter.share_of, 1) or 1
    scale = meter.scale * counted_s / capacity
    half_of_slots = rule.granularity // slot_s(rule.window_s) // 2
    values = [over_time(slots) * scale if len(slots) > half_of_slots else None for slots in periods]
    age_s = now_s - server.created_s
    return Reading(server.name, values, is_new=0 <= age_s < rule.window_s + GRACE_S)


def decide_threshold(rule: AlarmRule, readings: Sequence[Reading], previous: str) -> Decision:
    """Decide the state of a threshold alarm whose state is now `previous`.

    `readings` has every server that should be running, measured or not.
    """
    if not readings:
        return Decision(NO_DATA, "It watches no running server")
    values = _group_values(rule, readings)
    crossed = [compare(rule.comparison_operator, value, rule.threshold) for value in values]
    state = _state_of(values, crossed, previous)
    reason = "" if state == NO_DATA else _values_text(rule, values, sum(crossed), len(readings))

    unmeasured = [each for each in readings if None in each.values]
    if unmeasured:
        names = _names_text([each.name for each in unmeasured])
        shows_high_load = state == _HIGH_STATE.get(rule.comparison_operator, "")
        if shows_high_load:
            reason += f"; data is missing for {names}"
        else:
            state = None if _can_keep_state(unmeasured, values, crossed, previous) else NO_DATA
            reason = f"Data is missing for {names}"
    elif state is None and previous == NO_DATA:
        state = NO_DATA
        reason = "The limit is crossed, but not yet in every period"
    data = {
        "type": "threshold",
        "disposition": _DISPOSITIONS.get(state, "unknown"),
        "count": len(values),
        "most_recent": values[-1],
        "values": values,
        "unit": METERS[rule.metric].unit,
        "servers": len(readings),
        "unmeasured": len(unmeasured),
    }
    return Decision(state, reason, data)


def _group_values(rule: AlarmRule, readings: Sequence[Reading]) -> list[float | None]:
    """Return each period's value over all servers that were measured in it; None if no server was."""
    over_servers = _METHODS[rule.aggregation_method.removeprefix(RATE)].over_servers
    values: list[float | None] = []
    for period in zip(*(each.values for each in readings), strict=True):
        measured = [value for value in period if value is not None]
        values.append(round(over_servers(measured), 3) if measured else None)
    return values


def _state_of(values: Sequence[float | None], crossed: Sequence[bool], previous: str) -> str | None:
    """Return the state that the periods' values lead to, or None if they disagree.

    `crossed` says for each period whether it is beyond the limit. An alarm without a state is ok if the newest is not.
    """
    if None in values:
        return NO_DATA
    if all(crossed):
        return ALARM
    if not any(crossed):
        return OK
    if previous == NO_DATA and not crossed[-1]:
        return OK
    return None


def _can_keep_state(
    unmeasured: Sequence[Reading], values: Sequence[float | None], crossed: Sequence[bool], previous: str
) -> bool:
    """Return whether an alarm may keep its state although these servers have gaps.

    Each of them must be new, or be measured again while all known periods agree with that state.
    """
    if previous == NO_DATA:
        return False
    was_crossed = previous == ALARM
    known = [is_crossed for is_crossed, value in zip(crossed, values, strict=True) if value is not None]
    agrees = all(is_crossed == was_crossed for is_crossed in known)
    return all(each.is_new or (agrees and each.values[-1] is not None) for each in unmeasured)


def _values_text(rule: AlarmRule, values: Sequence[float | None], crossed_count: int, server_count: int) -> str:
    """Return a decision's reason, such as `cpu_util of 3 servers was above 80 % in 1 of 2 periods: 70, 95 %`."""
    unit = METERS[rule.metric].unit
    subject = f"{rule.metric} of {server_count} servers" if server_count > 1 else rule.metric
    verb = "was" if crossed_count else "was not"
    limit = f"{RELATIONS[rule.comparison_operator]} {number_text(rule.threshold)} {unit}"
    share = f" in {crossed_count} of {len(values)} periods" if 0 < crossed_count < len(values) else ""
    shown = ", ".join(number_text(each) for each in values[-NAMED_MAX:] if each is not None)
    if len(values) > NAMED_MAX:
        shown = f"…, {shown}"
    return f"{subject} {verb} {limit}{share}: {shown} {unit}"


def decide_members(members: Sequence[MemberRecord], is_up: Mapping[str, bool], now_s: float) -> Decision:
    """Decide the state of an alarm on a pool's members: it fires if an enabled one fails its health check, and is not new.

    `is_up` has the members that a health monitor has checked.
    """
    checked = [each for each in members if each.enabled and each.id in is_up]
    if not checked:
        return Decision(NO_DATA, "No member of the pool has been checked; it needs a health monitor and a live host")
    down = [each for each in checked if not is_up[each.id]]
    failed = [each for each in down if now_s - each.created_s >= GRACE_S]
    data = {"unhealthy_members": [{"id": m.id, "address": m.address, "protocol_port": m.port} for m in failed]}
    if failed:
        addresses = _names_text([each.address for each in failed])
        return Decision(ALARM, f"The health check fails on {len(failed)} of {len(checked)} members: {addresses}", data)
    if down:
        return Decision(None, "A new member has not passed its health check yet")
    return Decision(OK, "Every checked member is healthy", data)


def _names_text(names: Sequence[str]) -> str:
    """Return the names in order, with commas. Those beyond NAMED_MAX are only counted."""
    text = ", ".join(sorted(names)[:NAMED_MAX])
    if len(names) > NAMED_MAX:
        text += f" and {len(names) - NAMED_MAX} more"
    return text
