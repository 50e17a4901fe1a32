"""One report of servers, volumes, backups and objects by project, for the API and for `ringstead usage`."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import NamedTuple

from proxy.metering.counters import HOUR_S, Traffic
from proxy.metering.ledger import AccountUsage, Ledger
from proxy.store.names import project_of
from ringstead_common.messages import short


class Period(NamedTuple):
    """Seconds since 1970. The end is not part of it."""

    start_s: float
    end_s: float

    @property
    def hours(self) -> range:
        """The hours that begin in it, so that periods in a row share none."""
        return range(math.ceil(self.start_s / HOUR_S), math.ceil(self.end_s / HOUR_S))


@dataclass(frozen=True, slots=True, kw_only=True)
class ProjectUsage:
    """One line of the report; docs/operation/usage.md explains the figures."""

    project: str
    server_hours: float = 0.0
    vcpu_hours: float = 0.0
    memory_gib_hours: float = 0.0
    disk_gib_hours: float = 0.0
    volume_gib_hours: float = 0.0
    object_gib_hours: float
    reads: int
    writes: int
    received_bytes: int
    sent_bytes: int
    backup_gib_hours: float = 0.0


def parse_period(start: str, end: str, now_s: float) -> Period:
    """Parse a report's period.

    Without `end` it lasts until now; without `start` it begins with the end's month. Raises ValueError.
    """
    end_s = _parse_time(end) if end.strip() else now_s
    start_s = _parse_time(start.strip() or f"{datetime.fromtimestamp(max(0, end_s - 0.001), UTC):%Y-%m}")
    if start_s >= end_s:
        raise ValueError("the period is empty: its start must be before its end, which defaults to now")
    return Period(start_s, end_s)


def _parse_time(text: str) -> float:
    text = text.strip().upper()
    try:
        if day := re.fullmatch(r"([0-9]{4})[-/.]([0-9]{1,2})(?:[-/.]([0-9]{1,2}))?", text):
            moment = datetime(int(day[1]), int(day[2]), int(day[3] or 1), tzinfo=UTC)
        else:
            moment = datetime.fromisoformat(text)
        if 1970 < moment.year < 9999:
            return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    except ValueError:
        pass
    raise ValueError(f"{short(text)!r} is not a time after 1970; write it like 2026-12, 2026-12-24 or 2026-12-24T18:00")


async def report(
    ledger: Ledger, cloud: Mapping[str, Mapping[str, float]], period: Period, project: str = ""
) -> list[ProjectUsage]:
    """The usage of one project, or of all that used anything. `cloud` has the scheduler's totals. Raises Unavailable."""
    stored: dict[str, AccountUsage] = {}
    for account, used in (await ledger.usage(period.hours)).items():
        total = stored.setdefault(project_of(account), AccountUsage())
        total.byte_hours += used.byte_hours
        total.traffic = Traffic(*map(sum, zip(total.traffic, used.traffic, strict=True)))
    lines = []
    for name in [project] if project else sorted({*stored, *cloud}):
        used = stored.get(name, AccountUsage())
        figures = {**cloud.get(name, {}), **used.traffic._asdict()}
        lines.append(ProjectUsage(project=name, object_gib_hours=used.byte_hours / 1024**3, **figures))
    return lines
