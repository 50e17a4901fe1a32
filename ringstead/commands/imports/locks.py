"""Retention and legal hold of imported versions: sent with the copy, verified, and followed by later runs.

Problem: locks show in no listing, and backup tools extend them long after a version was written.

Idea: each run asks the source about every version of a bucket with object lock. Where the answer is not the noted one,
the difference is applied to the copy.

Invariant: an import never shortens a retention, and releases only a hold that it has seen at the source.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from ringstead.commands.imports.endpoints import Endpoint


@dataclass(frozen=True)
class Locks:
    """What keeps a version from being deleted."""

    mode: str = ""
    until: datetime | None = None
    hold: bool = False

    @property
    def headers(self) -> dict[str, str]:
        """What asks for them in a write."""
        headers = {"x-amz-object-lock-legal-hold": "ON"} if self.hold else {}
        if self.until is not None:
            headers["x-amz-object-lock-mode"] = self.mode
            headers["x-amz-object-lock-retain-until-date"] = self.until.isoformat()
        return headers

    @property
    def note(self) -> str:
        """The locks as the text that `memory` keeps."""
        return f"{'hold' if self.hold else 'free'} {self.mode} {self.until}"


def locks_of(answer: Mapping[str, Any]) -> Locks:
    """Read the locks from a GET or HEAD. A retention that is over is left out: S3 refuses to set one."""
    hold, until = answer.get("ObjectLockLegalHoldStatus") == "ON", answer.get("ObjectLockRetainUntilDate")
    if not answer.get("ObjectLockMode") or until is None or until <= datetime.now(UTC):
        return Locks(hold=hold)
    return Locks(answer["ObjectLockMode"], until, hold)


def follow(target: Endpoint, copy: Mapping[str, Any], there: Locks, noted: str) -> None:
    """Apply the source's locks to a copy (its Bucket, Key and VersionId). Raises S3Failure."""
    answer = target.ask("head_object", **copy)
    here = locks_of(answer)
    released_here = not noted and answer.get("ObjectLockLegalHoldStatus") == "OFF"
    if there.hold not in (here.hold, noted.startswith("hold")) and not released_here:
        target.ask("put_object_legal_hold", **copy, LegalHold={"Status": "ON" if there.hold else "OFF"})
    if there.until is None:
        return
    mode = "COMPLIANCE" if here.mode == "COMPLIANCE" else there.mode
    until = max(there.until, here.until or there.until)
    if (mode, until) != (here.mode, here.until):
        retention = {"Mode": mode, "RetainUntilDate": until}
        target.ask("put_object_retention", **copy, Retention=retention, BypassGovernanceRetention=mode != here.mode)
