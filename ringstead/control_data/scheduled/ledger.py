"""The schedule of control-data backups, and the ledger of those that were made. Pure.

Problem: any machine may make the next backup, stall in the middle, or have a wrong clock. And a cluster that was just
restored has the name of the one whose backups it needs, and none of its data.

Idea: the ledger lists each backup before it is written, and is changed by compare-and-swap. A backup is deleted only after
the ledger has condemned it, and a condemned one can't become good. The ledger is in no backup. So a restored cluster knows
no backup that it could delete, and its schedule waits for the operator.

Rejected: pruning by a listing and the times in it. That deletes what another life of the cluster has written, by one clock.

Invariants:
- A good backup is condemned only when `keep` later ones were read back, and are still there. No clock has a part in that.
- At most one entry is being written. Beginning another condemns it.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any, Final

from ringstead.errors import RingsteadError

INTERVAL_S_MIN: Final = 60
INTERVAL_S_MAX: Final = 31 * 86_400
KEEP_MAX: Final = 1000
ENTRIES_MAX: Final = 2 * KEEP_MAX
"""The ledger forgets older entries. Their backups stay."""
FAILURES_MAX: Final = 3

WRITING: Final = "writing"
GOOD: Final = "good"
CONDEMNED: Final = "condemned"


class Superseded(RingsteadError):
    """Nobody's fault: another run has begun, or the schedule was removed."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """What the operator has set."""

    target: str
    """An absolute path, or REMOTE/BUCKET[/FOLDER]."""
    interval_s: int = 6 * 3600
    keep: int = 28
    """0: delete none."""
    proxy_file: str = ""
    """A proxy's settings, in a cluster that has no data folder."""

    @property
    def remote(self) -> str:
        """The remote's name; empty for a folder."""
        return self.target.partition("/")[0]


@dataclass(frozen=True, slots=True)
class Entry:
    """One backup."""

    name: str
    target: str
    time_s: int
    node: str
    state: str = WRITING
    size_bytes: int = 0
    has_scheduler: bool = False
    needs_controller: bool = False
    """The scheduler's records were not replicated, so a copy of them in the store is out of date."""
    silent_nodes: str = ""
    """The names of the nodes that did not answer, as text. The backup lacks their own settings."""
    key_id: str = ""
    """The id of the newest cluster key in it."""


@dataclass(frozen=True, slots=True)
class Failure:
    """A machine's last attempt, which failed."""

    node: str
    reason: str


@dataclass(frozen=True, slots=True)
class Ledger:
    """The defaults are those of a new or restored cluster."""

    active_since_s: int = 0
    """When the schedule was set or resumed; 0 while it must not run."""
    number: int = 0
    """Of the last backup that was begun."""
    heartbeats: int = 0
    """Grows while a backup is written."""
    entries: tuple[Entry, ...] = ()
    """The oldest first."""
    failures: tuple[Failure, ...] = ()
    """Since the last good backup, the newest last."""
    undeleted: str = ""
    """Why the last pruning failed."""
    requested: int = 0
    """A backup with at least this number is wanted now; 0 if none is."""

    @classmethod
    def of(cls, fields: dict[str, Any]) -> Ledger:
        """The reverse of `asdict`."""
        entries = tuple(Entry(**one) for one in fields["entries"])
        failures = tuple(Failure(**one) for one in fields["failures"])
        return cls(**{**fields, "entries": entries, "failures": failures})

    @property
    def writing(self) -> Entry | None:
        return next((one for one in self.entries if one.state == WRITING), None)

    def in_state(self, state: str, target: str) -> list[Entry]:
        return [one for one in self.entries if (one.state, one.target) == (state, target)]

    def last_good(self, target: str) -> Entry | None:
        return next(reversed(self.in_state(GOOD, target)), None)

    def begun(self, entry: Entry, number: int) -> Ledger:
        """Return the ledger with a backup that is about to be written. Raises Superseded."""
        if number <= self.number or not self.active_since_s:
            raise Superseded("another backup has just begun, or the schedule was removed")
        entries = (*self.abandoned().entries, entry)
        return replace(self, number=number, entries=entries[-ENTRIES_MAX:])

    def abandoned(self) -> Ledger:
        """Return the ledger with the backup that is being written condemned."""
        return self._condemning([self.writing.name] if self.writing else [])

    def finished(self, entry: Entry) -> Ledger:
        """Return the ledger with a backup that was read back. Raises Superseded."""
        good = replace(entry, state=GOOD)
        if good in self.entries:  # by a write that seemed to have failed
            return self
        if self.writing is None or self.writing.name != entry.name:
            raise Superseded("a later backup has begun meanwhile, or the schedule was removed")
        entries = tuple(good if one.state == WRITING else one for one in self.entries)
        requested = self.requested if self.requested > self.number else 0
        return replace(self, entries=entries, failures=(), requested=requested)

    def with_request(self) -> Ledger:
        """Return the ledger with the wish for a backup that has not begun yet."""
        return replace(self, requested=self.number + 1)

    def failed(self, failure: Failure, name: str) -> Ledger:
        """Return the ledger with a failed attempt. `name` is that of its backup, if it had begun one."""
        others = [one for one in self.failures if one.node != failure.node]
        ledger = self.abandoned() if self.writing and self.writing.name == name else self
        return replace(ledger, failures=(*others, failure)[-FAILURES_MAX:])

    def pruned(self, schedule: Schedule, present: Collection[str]) -> Ledger:
        """Return the ledger with the good backups beyond `keep` condemned. Only those with a name in `present` count."""
        if not schedule.keep:
            return self
        names = [one.name for one in self.in_state(GOOD, schedule.target) if one.name in present]
        return self._condemning(names[: -schedule.keep])

    def without(self, deleted: Collection[str], undeleted: str) -> Ledger:
        """Return the ledger without the backups that a pruning has deleted."""
        entries = tuple(one for one in self.entries if one.name not in deleted)
        return replace(self, entries=entries, undeleted=undeleted)

    def _condemning(self, names: Collection[str]) -> Ledger:
        entries = tuple(replace(one, state=CONDEMNED) if one.name in names else one for one in self.entries)
        return replace(self, entries=entries)
