"""Says when a copy to a new major version is given up. Pure.

Problem: a copy waits for two guests and the store, and its source can't be deleted meanwhile. Each step may be repeated,
so nothing else ends it.

Idea: a source that is away or keeps losing its export ends the copy soon. A deadline covers every other cause.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.applications.databases import DatabaseRecord

COPY_DAYS_MAX: Final = 3
"""Then the store deletes the export."""
START_COUNT_MAX: Final = 10


@dataclass
class ExportWatch:
    """What a copy's worker has seen of its source. A new worker begins anew, and the deadline still holds."""

    unreachable_since_s: float | None = None
    start_count: int = 0

    def unreachable_s(self, now_s: float) -> float:
        """Note that the source has not answered, and return for how long. `now_s` is monotonic."""
        if self.unreachable_since_s is None:
            self.unreachable_since_s = now_s
        return now_s - self.unreachable_since_s

    def note_start(self, source_name: str) -> None:
        """Count a start of the export, and raise ServiceError after too many. A guest forgets its job when it restarts."""
        self.start_count += 1
        if self.start_count > START_COUNT_MAX:
            raise ServiceError(
                ErrorKind.CONFLICT,
                f"the guest of {source_name} has lost the export {START_COUNT_MAX} times; see `ringstead database log`",
            )


def check_deadline(record: DatabaseRecord, age_s: float) -> None:
    """Raise ServiceError if a copy has taken more than `COPY_DAYS_MAX`. The message says what it last waited for."""
    if age_s > COPY_DAYS_MAX * 86400:
        last = ": ".join(filter(None, (record.stage, record.fault))) or "starting"
        message = f"the copy of {record.source.name} had not ended after {COPY_DAYS_MAX} days; it was {last}"
        raise ServiceError(ErrorKind.CONFLICT, message)
