"""What the machines' clocks add to the verdict on a cluster. Pure.

A wrong clock needs attention even though the cluster works around it: a second one could make a majority. Where too few
clocks can be read, deletion by age waits. That is said, but the devices that are down decide the level.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import HealthVerdict, Level
from ringstead_common.duration_text import rounded_duration
from storage_node.cluster_time import ClockReport

WRONG_S: Final = 5.0
"""A clock further off than this is reported. Two slow readings of right clocks differ by less."""


def wrong_clocks(report: ClockReport) -> dict[str, float]:
    """The offsets of the machines whose clocks are wrong."""
    return {machine: offset_s for machine, offset_s in sorted(report.offsets_s.items()) if abs(offset_s) > WRONG_S}


def deletion_waits(report: ClockReport) -> bool:
    """Whether too few machines tell their time. A single machine that does not has worse to report."""
    return report.machine_count > 1 and len(report.offsets_s) <= report.machine_count // 2


def clock_problem(report: ClockReport) -> tuple[str, str]:
    """What is wrong with the clocks, and the remedy. Both are empty if nothing is."""
    wrong = wrong_clocks(report)
    if not wrong:
        return "", ""
    if len(report.offsets_s) - len(wrong) > report.machine_count // 2:
        said = [
            f"the clock of {machine} is {rounded_duration(abs(offset_s))} {'ahead' if offset_s > 0 else 'behind'}"
            for machine, offset_s in wrong.items()
        ]
        return listed(said, "and"), f"set {'it' if len(said) == 1 else 'them'} with NTP"
    ordered = sorted(report.offsets_s.items(), key=lambda item: item[1])
    (slow, slow_s), (fast, fast_s) = ordered[0], ordered[-1]
    text = f"the clock of {fast} is {rounded_duration(fast_s - slow_s)} ahead of that of {slow}, and no majority agrees"
    return text, "set all clocks with NTP; until then deletion by age may be late and certificates are not renewed"


def with_clocks(verdict: HealthVerdict, report: ClockReport) -> HealthVerdict:
    """The verdict with the clocks' problem: as its first sentence if all else is well, else behind its detail."""
    text, remedy = clock_problem(report)
    details = [verdict.detail]
    if text and verdict.level == Level.WELL:
        verdict = replace(verdict, level=Level.ATTENTION, text=f"{verdict.text}, but {text}", remedy=remedy)
    elif text:
        details.append(f"{text}: {remedy}")
    if deletion_waits(report):
        count = f"{len(report.offsets_s)} of {report.machine_count}"
        details.append(f"nothing is deleted by age while only {count} machines tell their time")
    detail = "; ".join(filter(None, details))
    return replace(verdict, detail=detail, advises_removal=verdict.advises_removal and detail == verdict.detail)
