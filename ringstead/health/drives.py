"""The drives of all machines: their findings, and the words that every view uses for them. Pure.

A finding's subject is `ADDRESS/SERIAL`, because the kernel's name for a drive can change with a reboot.

Invariant: a drive's alert does not end because its machine, or its reading, is missing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import Level
from ringstead.drives.judgement import ERRORS, FAILING, HOT, KINDS, UNREAD, WORN
from ringstead.drives.report import STATES, UNSUPPORTED, Drive, DriveReport
from ringstead.drives.smartctl import Values
from ringstead.processes.findings import Finding
from ringstead_common.control_characters import escape_unprintable

READINGS: Final = "drive-readings"
FINDING_KINDS: Final = (*(f"drive-{kind}" for kind in KINDS), READINGS)
_REMEDIES: Final = {
    FAILING: "replace it now",
    ERRORS: "replace it soon",
    WORN: "plan its replacement",
    HOT: "check the fans and the airflow",
    UNREAD: "see `ringstead drive list`, and the kernel's log there",
}
_COLLECTOR_REMEDY: Final = "see `systemctl status ringstead-drives.timer ringstead-drives.service` there"


@dataclass(frozen=True)
class NodeDrives:
    """One machine's drives. Without a report, `silence` says why."""

    node: str
    address: str
    report: DriveReport | None
    silence: str = ""

    @classmethod
    def of_message(cls, node: str, address: str, message: Mapping[str, Any] | None) -> NodeDrives:
        """Decode the report of a node that has answered."""
        if message is None:
            return cls(node, address, None, "it runs an earlier release")
        from cattrs import BaseValidationError, structure

        try:
            return cls(node, address, structure(message, DriveReport))
        except BaseValidationError:
            return cls(node, address, None, "it runs another release")

    @property
    def drives(self) -> Sequence[Drive]:
        return self.report.drives if self.report else ()

    @property
    def remark(self) -> str:
        """Say why its drives are not watched now; empty if they are."""
        if self.report is None:
            return f"the drives of {self.node} are unknown: {self.silence}"
        if self.report.problem:
            return escape_unprintable(f"the drives of {self.node} are not watched: {self.report.problem}")
        if not self.report.has_collector and any(one.state == UNREAD for one in self.drives):
            return f"the drives of {self.node} are not watched: the collector (ringstead-drives.timer) has never run"
        return ""

    def as_json(self) -> dict[str, Any]:
        """`drives` is None if they are unknown."""
        drives = [asdict(drive) for drive in self.drives] if self.report else None
        return {"node": self.node, "address": self.address, "problem": self.remark, "drives": drives}


def drive_findings(nodes: Sequence[NodeDrives]) -> list[Finding]:
    """Make one finding for each trouble of a drive in use, and one for each collector that has stopped."""
    findings: dict[str, Finding] = {}  # a drive with several paths or namespaces is listed once for each
    for node in nodes:
        for finding in _findings_of(node):
            findings.setdefault(finding.key, finding)
    return sorted(findings.values(), key=lambda finding: FINDING_KINDS.index(finding.kind))


def unknown_of(nodes: Sequence[NodeDrives]) -> Iterator[str]:
    """Name the findings that may be missing, as `Health.unknown` does."""
    for node in nodes:
        unread = [one for one in node.drives if one.uses and one.state == UNREAD]
        if node.report is None or not node.report.has_collector:
            yield from (f"{kind}:{node.address}" for kind in FINDING_KINDS)
        elif any(not one.values and not one.troubles for one in unread):  # nothing says which drive that is
            yield from (f"drive-{kind}:{node.address}" for kind in KINDS)


def summary_text(nodes: Sequence[NodeDrives]) -> str:
    """Count the drives in use by their state, for `status`. Empty if there is nothing to say."""
    counts = Counter(drive.state for node in nodes for drive in node.drives if drive.uses)
    parts = [", ".join(f"{counts[state]} {state_text(state)}" for state in STATES if counts[state])]
    if unknown := [node.node for node in nodes if node.report is None]:
        parts.append(f"unknown on {listed(unknown, 'and')}")
    if unwatched := [node.node for node in nodes if node.report and node.remark]:
        parts.append(f"not watched on {listed(unwatched, 'and')}")
    return "; ".join(filter(None, parts))


def state_text(state: str) -> str:
    return {UNSUPPORTED: "without SMART", ERRORS: "with errors"}.get(state, state)


def error_texts(values: Values) -> list[str]:
    """Name each count that is not 0, or say "none". Empty if the drive keeps no counts."""
    counts = {
        "reallocated": values.reallocated_sectors,
        "pending": values.pending_sectors,
        "uncorrectable": values.uncorrectable_errors,
    }
    if all(count is None for count in counts.values()):
        return []
    return [f"{count:,} {name}" for name, count in counts.items() if count] or ["none"]


def remarks_of(drive: Drive) -> list[str]:
    """Explain a drive's state. Each remark is the rest of a sentence that begins with the drive."""
    remarks = [trouble.text for trouble in drive.troubles]
    if drive.reason and all(trouble.kind != UNREAD for trouble in drive.troubles):
        remarks.append(f"gives no SMART values ({drive.reason})")
    return remarks


def _findings_of(node: NodeDrives) -> Iterator[Finding]:
    used = [drive for drive in node.drives if drive.uses]
    if node.report and node.report.problem and any(drive.state != UNSUPPORTED for drive in used):
        yield Finding(Level.ATTENTION, node.remark, _COLLECTOR_REMEDY, READINGS, node.address)
    for drive in used:
        subject = f"{node.address}/{drive.serial or drive.name}"
        for trouble in drive.troubles:
            if trouble.kind in _REMEDIES:  # a later release may know more kinds
                text = escape_unprintable(f"drive {drive.title} of {node.node} {trouble.text}")
                yield Finding(Level.ATTENTION, text, _REMEDIES[trouble.kind], f"drive-{trouble.kind}", subject)
