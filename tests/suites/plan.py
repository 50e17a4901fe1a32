"""Which suites run. Pure: digests, record and times are arguments."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from tests.suites.definitions import Definitions, Size, Suite
from tests.suites.digests import Digests
from tests.suites.record import Record, counting_for

NEVER = datetime.min.replace(tzinfo=UTC)
MARGIN = 1.1
"""A suite's time varies by about a tenth between runs on one machine."""
START_SECONDS = 60
"""What a further run of pytest costs, on CI's machine: collecting, and idle cores at its end."""


@dataclass(frozen=True)
class SuitePlan:
    """What `.ci/run` does with each suite."""

    core: list[Suite]
    changed: list[Suite]
    """Changed suites that fit."""
    overdue: list[Suite]
    """Changed suites that don't fit. CI fails until they have a newer pass."""
    optional: list[Suite]
    """Unchanged suites, the one that passed longest ago first."""
    long_only: list[Suite]
    """Suites that have only a full size. CI neither runs nor demands them, changed or not."""


def last_pass(suite: Suite, record: Record) -> datetime:
    return max((record[key].date for size in Size if (key := (suite.name, size)) in record), default=NEVER)


def has_passed(suite: Suite, size: Size, now: Digests, record: Record, since: datetime = NEVER) -> bool:
    """Tell whether a recorded pass counts for this size and these files."""
    passes = (record.get((suite.name, each)) for each in counting_for(size))
    return any(last and last.digest_at(size) == now.at(size) and last.date >= since for last in passes)


def plan_ci(
    definitions: Definitions, record: Record, now: Mapping[str, Digests], released: Mapping[str, Digests]
) -> SuitePlan:
    """`now` and `released` are the suites' digests in the working tree and in the last release."""

    def is_changed(suite: Suite) -> bool:
        if last_pass(suite, record) == NEVER:
            return now[suite.name].usual != released[suite.name].usual
        return not has_passed(suite, Size.USUAL, now[suite.name], record)

    core = [suite for suite in definitions.suites.values() if suite.core]
    others = [suite for suite in definitions.suites.values() if not suite.core]
    usual = [suite for suite in others if suite.smallest_size is Size.USUAL]
    changed = sorted(filter(is_changed, usual), key=lambda suite: suite.seconds_at(Size.USUAL))
    fitting = _fitting(changed, room_seconds(definitions))
    unchanged = [suite for suite in usual if suite not in changed]
    return SuitePlan(
        core=core,
        changed=fitting,
        overdue=[suite for suite in changed if suite not in fitting],
        optional=sorted(unchanged, key=lambda suite: last_pass(suite, record)),
        long_only=[suite for suite in others if suite not in usual],
    )


def room_seconds(definitions: Definitions) -> float:
    """The stated time that CI has for changed suites."""
    budget = definitions.budget
    left = budget.limit_seconds - budget.install_seconds - budget.test_seconds - budget.other_seconds
    return left / MARGIN - stated_seconds(suite for suite in definitions.suites.values() if suite.core)


def next_optional(waiting: Sequence[Suite], left_seconds: float, pace: float) -> list[Suite]:
    """The first suites that fit into the real time left. `pace` is this run's real time divided by its stated time."""
    return _fitting(waiting, left_seconds / pace / MARGIN - START_SECONDS)


def stated_seconds(suites: Iterable[Suite]) -> int:
    return sum(suite.seconds_at(Size.USUAL) for suite in suites)


def _fitting(suites: Iterable[Suite], room: float) -> list[Suite]:
    chosen: list[Suite] = []
    for suite in suites:
        if stated_seconds([*chosen, suite]) <= room:
            chosen.append(suite)
    return chosen
