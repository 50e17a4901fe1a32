"""The restorable moments of an instance as a timeline, and moments as text. Pure.

The server draws all of it, and takes the chosen moment from the query. timeline.js only ties the slider to the text field.

Invariant: a moment is always shown in UTC, and says so. Other times in the console are in the browser's zone.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

from ringstead.api.console.cloud.things import key_of
from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.view import Custom, Refused
from ringstead.errors import UsageError
from ringstead.settings.figures import parse_moment
from scheduler.records.applications.databases import BaseBackup, DatabaseBackupRecord, RepositoryRecord
from scheduler.transactions.display_names import displayed

_DAY_S: Final = 86_400
_STEPS_S: Final = (1, 5, 15, 60, 300, 900, 3600, 3 * 3600, 6 * 3600, 12 * 3600, _DAY_S, 2 * _DAY_S, 7 * _DAY_S)
_TICKS_MAX: Final = 5
"""So many labels fit on a phone."""
_MOMENT_S_MAX: Final = 253_402_300_799
"""The end of the year 9999. A guest can report any time."""


class Mark(NamedTuple):
    """A tick or a backup on the timeline, `percent` of the way from its start."""

    percent: float
    text: str
    kind: str = ""
    moment: str = ""
    """What its link chooses; empty for the latest moment."""


def moment_text(moment_s: float) -> str:
    """Write a moment as `2026-12-31 14:05:00 UTC`, rounded down. Empty for 0."""
    if moment_s > 0:
        moment = datetime.fromtimestamp(min(moment_s, _MOMENT_S_MAX), UTC)
        return f"{moment:%F %T} UTC"
    return ""


def whole_seconds(repository: RepositoryRecord) -> tuple[int, int]:
    """Return the first and the last whole second of the restorable range. Those are the ones that can be typed."""
    first_s = math.ceil(min(repository.earliest_s, _MOMENT_S_MAX))
    last_s = math.floor(min(repository.latest_s, _MOMENT_S_MAX))
    return first_s, max(first_s, last_s)


def chosen_moment(inputs: Inputs) -> float | None:
    """Parse the input `moment`, or return None for the latest moment. A time without a zone is UTC. Raises Refused."""
    text = inputs.text("moment", "")
    if not text:
        return None
    try:
        return parse_moment(text)
    except UsageError as error:
        raise Refused(f"{error}.", field="moment") from None


def timeline(
    repository: RepositoryRecord, bases: Sequence[BaseBackup], named: Sequence[DatabaseBackupRecord], inputs: Inputs
) -> Custom:
    """Return the block that draws the restorable range with its backups, and lets the user choose a moment.

    The repository must have a restorable moment.
    """
    first_s, last_s = whole_seconds(repository)

    def percent(at_s: float) -> float:
        """Return where a time lies on the timeline, from 0 to 100."""
        share = (at_s - first_s) / (last_s - first_s or 1)
        return round(100 * min(1, max(0, share)), 2)

    def link_text(at_s: float) -> str:
        """Return the moment that a backup's link chooses. It is rounded down, so that nothing after the backup is chosen."""
        return moment_text(max(first_s, at_s)) if first_s <= repository.latest_s else ""

    backups = [(each.ended_s, "Full backup" if each.is_full else "Incremental backup", "base") for each in bases]
    backups += [(each.moment_s, displayed(each), "named") for each in named]
    marks = [
        Mark(percent(at_s), f"{text}, {moment_text(at_s)}", kind, link_text(at_s))
        for at_s, text, kind in backups
        if first_s - 1 <= at_s <= last_s + 1
    ]
    problem = ""
    try:
        chosen_s = chosen_moment(inputs)
    except Refused as refused:
        chosen_s = None
        problem = str(refused)
    values = {
        "key": key_of(repository),
        "first_s": first_s,
        "last_s": last_s,
        "first": moment_text(first_s),
        "last": moment_text(last_s),
        "ticks": [Mark(percent(at_s), text) for at_s, text in _ticks(first_s, last_s)],
        "marks": marks,
        "moment": inputs.text("moment", "").removesuffix(" UTC"),
        "chosen_s": last_s if chosen_s is None else math.floor(chosen_s),
        "problem": problem,
    }
    return Custom("timeline.html", values)


def _ticks(first_s: int, last_s: int) -> list[tuple[int, str]]:
    """Return a few round times within a range, each with its label. Midnight is labelled with its date."""
    least_s = (last_s - first_s) / _TICKS_MAX
    whole_days_s = math.ceil(least_s / _DAY_S) * _DAY_S
    step_s = next((each for each in _STEPS_S if each > least_s), whole_days_s)
    clock = "%H:%M" if step_s >= 60 else "%H:%M:%S"
    first_tick_s = first_s + -first_s % step_s
    ticks = []
    for at_s in range(first_tick_s, last_s + 1, step_s):
        pattern = clock if at_s % _DAY_S else "%-d %b"
        ticks.append((at_s, format(datetime.fromtimestamp(at_s, UTC), pattern)))
    return ticks
