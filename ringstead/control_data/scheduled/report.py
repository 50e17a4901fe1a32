"""How the backups of control data stand, for `status`, alerts and metrics.

Invariant: a cluster without a schedule has no finding. It gets one line of advice, and its exit codes stay.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import trio

from proxy.monitoring.health.verdict import Level
from proxy.monitoring.node_metrics import GAUGE, Family
from proxy.store.model import StoreError
from ringstead.control_data.key_deposits import read_deposits
from ringstead.control_data.scheduled.ledger import GOOD, Entry, Ledger, Schedule
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.processes.findings import Finding
from ringstead.settings.cluster_key import load_key_generations
from ringstead_common.control_characters import escape_unprintable
from ringstead_common.duration_text import short_duration

CONTROL_BACKUP: Final = "control-backup"
PROBLEMS: Final = ("none", "old", "failing", "paused", "unpruned", "keyless")
GRACE_S: Final = 900
"""For a machine to take over, and for the backup itself."""


@dataclass(frozen=True, slots=True)
class BackupReport:
    """The state at one moment. `status --json` shows these fields."""

    schedule: Schedule | None = None
    last: Entry | None = None
    """The last good backup at the schedule's target."""
    age_s: int = 0
    kept: int = 0
    problems: tuple[str, ...] = ("none",)
    """Some of PROBLEMS."""
    reason: str = ""
    """Why attempts or deletions fail."""

    @classmethod
    def of(cls, schedule: Schedule, ledger: Ledger, now_s: int) -> BackupReport:
        last = ledger.last_good(schedule.target)
        age_s = now_s - (last.time_s if last else ledger.active_since_s)
        is_active = bool(ledger.active_since_s)
        found = {
            "none": last is None and (not is_active or bool(ledger.failures) or abs(age_s) > GRACE_S),
            # A time in the future tells nothing about the age.
            "old": last is not None and abs(age_s) > 2 * schedule.interval_s + GRACE_S,
            "failing": is_active and bool(ledger.failures),
            "paused": not is_active,
            "unpruned": is_active and bool(ledger.undeleted),
        }
        reason = "; ".join(f"on {one.node}: {one.reason}" for one in ledger.failures) or ledger.undeleted
        kept = len(ledger.in_state(GOOD, schedule.target))
        problems = tuple(name for name in PROBLEMS if found.get(name))
        return cls(schedule, last, max(0, age_s) if last else 0, kept, problems, escape_unprintable(reason))

    @property
    def text(self) -> str:
        """One line for `status`."""
        if self.schedule is None and "keyless" in self.problems:
            return (
                "none is scheduled, and those from before the last rotation lack the cluster key; "
                "`ringstead backup control set --to …` makes new ones"
            )
        if self.schedule is None:
            return "none is scheduled; `ringstead backup control set --to …` protects keys, users and records"
        plan = f"every {short_duration(self.schedule.interval_s, coarse=True)} to {self.schedule.target}"
        last = (
            f"the last {short_duration(self.age_s, coarse=True)} ago, {self.kept:,} kept" if self.last else "none yet"
        )
        parts = ["paused" if "paused" in self.problems else last, plan]
        if self.last and self.last.silent_nodes:
            parts.append(f"the last one lacks the own settings of {self.last.silent_nodes}")
        return escape_unprintable("; ".join(parts))

    @property
    def findings(self) -> list[Finding]:
        """Return the worst problem as a finding, if there is one."""
        if self.schedule is None or not self.problems:
            return []
        remedy = "`ringstead backup control run` makes one now"
        if "paused" in self.problems:
            text = "backups of control data are paused after a restore"
            remedy = "when the restore is complete, run `ringstead backup control resume`"
        elif "failing" in self.problems:
            text = f"backups of control data fail ({self.reason})"
            remedy = "they are retried; `ringstead backup control run` tries now"
        elif "none" in self.problems:
            text = "there is no backup of control data yet"
        elif "keyless" in self.problems:
            text = (
                "the last backup of control data lacks the present cluster key, and the data disks have no copy of it"
            )
        elif "old" in self.problems and self.age_s:
            text = f"the last backup of control data is {short_duration(self.age_s, coarse=True)} old"
        elif "old" in self.problems:
            text = "the last backup of control data has a time in the future"
        else:
            text = f"old backups of control data can't be deleted ({self.reason})"
            remedy = "allow that, or run `ringstead backup control set --keep 0`"
        return [Finding(Level.ATTENTION, text, remedy, CONTROL_BACKUP)]

    def families(self) -> list[Family]:
        """The metrics."""
        scheduled = Family("ringstead_control_backup_scheduled", "1 if backups of control data are scheduled.", GAUGE)
        problem = Family("ringstead_control_backup_problem", "1 while the backups have this problem.", GAUGE)
        time = Family("ringstead_control_backup_time_seconds", "When the last good backup began, since 1970.", GAUGE)
        scheduled.add(self.schedule is not None)
        for name in PROBLEMS:
            problem.add(name in self.problems, problem=name)
        time.add(self.last.time_s if self.last else 0)
        return [scheduled, problem, time]


async def with_keys(report: BackupReport, records: BackupRecords, key_file: Path) -> BackupReport:
    """Add the problem `keyless` if neither the last backup nor a deposit has the present key. Raises StoreError."""
    generations = load_key_generations(key_file)
    present = generations.present
    if present is generations.first:
        return report
    later_ids = [each.id for each in generations.all if each.order >= present.order]
    if report.last and report.last.key_id in later_ids:
        return report
    if any(each.sealed and present.id in each.progress for each in await read_deposits(records.store)):
        return report
    return replace(report, problems=(*report.problems, "keyless"))


async def read_report(records: BackupRecords, timeout_s: float, key_file: Path | None = None) -> BackupReport | None:
    """Read the state of the scheduled backups; None while the store can't tell. See `with_keys` for `key_file`."""
    with trio.move_on_after(timeout_s):
        try:
            report = BackupReport()
            if schedule := await records.schedule():
                report = BackupReport.of(schedule, await records.ledger(), records.now_s())
            return await with_keys(report, records, key_file) if key_file else report
        except StoreError:
            return None
    return None
