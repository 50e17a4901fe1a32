"""Daemons as `ringstead daemon` and `ringstead status` show them to people."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ringstead.commands.figures import rate_text
from ringstead_common.duration_text import short_duration

if TYPE_CHECKING:
    from rich.table import Table

Described = Mapping[str, Any]
"""A daemon as `DaemonControl.describe` gives it."""
_COUNTER_NAMES = {"rotten": "corrupt", "mended": "repaired"}
"""Counters whose released names stay in JSON and metrics."""


def state_of(described: Described, *, impeded: bool = False) -> tuple[str, str]:
    """A daemon's state in a word, and its colour. `impeded`: requests fail, also those that daemons make."""
    statistics = described["statistics"]
    if statistics["paused"]:
        return "paused", "yellow"
    if described["failing"]:
        return "failing", "red"
    if statistics["backlog"]:
        return "behind", "yellow"
    # What differs from a device that does not answer is not known, and so in no backlog.
    return ("waiting", "yellow") if impeded or statistics.get("silent") else ("ok", "green")


def rates_of(described: Described) -> str:
    """All rates in a line, the one that is meant when none is named first."""
    return ", ".join(
        f"{rate_text(name, rate['value'])}{' *' if rate['kept'] else ''}" for name, rate in described["rates"].items()
    )


def daemon_table(daemons: Mapping[str, Described], *, impeded: bool = False) -> Table:
    """One line a daemon. A rate that was set by hand has a star. `impeded`: see `state_of`."""
    from rich.table import Table

    table = Table(box=None, pad_edge=False, header_style="bold")
    for heading in ("DAEMON", "STATE", "BACKLOG", "OLDEST", "RATE LIMITS"):
        table.add_column(heading, justify="right" if heading in ("BACKLOG", "OLDEST") else "left")
    for name, described in daemons.items():
        statistics = described["statistics"]
        state, colour = state_of(described, impeded=impeded)
        oldest = short_duration(statistics["oldest_s"]) if statistics["backlog"] else ""
        table.add_row(name, f"[{colour}]{state}[/]", f"{statistics['backlog']:,}", oldest, rates_of(described))
    return table


def daemon_lines(name: str, described: Described) -> list[str]:
    """All that there is to say of one daemon."""
    statistics = dict(described["statistics"])
    backlog, oldest_s = statistics.pop("backlog"), statistics.pop("oldest_s")
    statistics.pop("paused")
    state, _ = state_of(described)
    waits = f"{backlog:,} {described['waits']}" + (f", the oldest for {short_duration(oldest_s)}" if backlog else "")
    lines = [f"{name} is {state}. {described['text']}", f"backlog  {waits}"]
    if described["failures"]:
        lines.append(f"failed   {described['failures']} times and was restarted; last: {described['last_failure']}")
    for rate_name, rate in described["rates"].items():
        setting = f" (set by hand; {rate_text(rate_name, rate['setting'])} in the settings)" if rate["kept"] else ""
        lines.append(f"rate     {rate_name} {rate_text(rate_name, rate['value'])}{setting}: {rate['text']}")
        statistics.pop(rate_name, None)
    lines += [f"         {_COUNTER_NAMES.get(field, field)} {_figure(value)}" for field, value in statistics.items()]
    return lines


def change_lines(name: str, action: str, described: Described) -> list[str]:
    """What a daemon is after a change, and how to undo that."""
    state, _ = state_of(described)
    paused = described["statistics"]["paused"]
    lasts = ", even after a restart" if action == "pause" else ""
    rates = ", ".join(f"{rate} {rate_text(rate, found['value'])}" for rate, found in described["rates"].items())
    if action != "rate":
        undo = f"`ringstead daemon {name} {'resume' if paused else 'pause'}` {'resumes it' if paused else 'pauses it'}"
        return [f"{name} is {state}{lasts}", undo]
    by_hand = any(found["kept"] for found in described["rates"].values())
    undo = f"`ringstead daemon {name} rate default` restores the settings" if by_hand else "as the settings say"
    return [f"{name} is {state}; at most {rates}", undo]


def _figure(value: object) -> str:
    if isinstance(value, float):
        return f"{value:,.3f}"
    if isinstance(value, int):
        return f"{value:,}"
    if isinstance(value, (list, tuple)):
        return " ".join(map(str, value)) or "none"
    if isinstance(value, dict):
        return ", ".join(f"{key} {_figure(item)}" for key, item in value.items()) or "none"
    return str(value)
