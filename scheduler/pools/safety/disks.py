"""Whether a disk survives its host, and how its copies stand. Pure.

Problem: commands, pages, alerts and `node may-stop` must agree about a disk. And an inventory keeps the last word of a
silent host, so it can call a copy current long after that has stopped being true.

Idea: every view shows the result of `judge`. It believes a copy's state only while a host that answers reports the ring,
and counts a copy as current only while the copy's own host answers too.

Rejected: calling a copy away because its host is silent. The host's disk service is another process and may still work,
so guests would be said to wait while they run.

Invariant: only a disk that has lost nothing, needs no backup, and whose copies are all confirmed as current, is `safe`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from operator import attrgetter
from typing import Final

from scheduler.drivers.origins import FetchFacts
from scheduler.drivers.replication import COPIES, CopyState, LostRange
from scheduler.pools.safety.encryption import Encrypted

CURRENT: Final = CopyState.CURRENT.value
BEHIND: Final = CopyState.BEHIND.value
AWAY: Final = CopyState.AWAY.value
FAILED: Final = CopyState.FAILED.value
UNKNOWN: Final = "unknown"


class Safety(StrEnum):
    """The safety of a disk, the worst first."""

    STALLED = "stalled"
    """No majority of its copies is current, so its guest waits."""
    DAMAGED = "damaged"
    UNKNOWN = "unknown"
    LOCAL = "local"
    DEGRADED = "degraded"
    FETCHING = "fetching"
    """All its copies are current, but some of its content is still only in a backup."""
    SHARED = "shared"
    SAFE = "safe"


@dataclass(frozen=True, slots=True)
class Trouble:
    """What an operator should act on. `state` is SAFE if no disk lacks a copy because of it."""

    state: Safety
    text: str
    remedy: str
    subject: str = ""
    """Tells it from other troubles in the same state."""


@dataclass(frozen=True, slots=True)
class Copy:
    """One copy of a disk on the ring. `state` is a value of `CopyState`, or UNKNOWN."""

    state: str
    host: str = ""
    zone: str = ""
    storage: str = ""
    progress: float | None = None
    problem: str = ""
    incoming: bool = False
    """It is being filled to replace another one, and does not count yet."""
    is_full: bool = False
    is_slow: bool = False
    bad_block_count: int = 0
    bad_block_s: float = 0.0
    """See `CopyFacts` for these four."""


@dataclass(frozen=True, slots=True)
class DiskSafety:
    """The verdict on a disk. `survives_host` is None if that is not known; `text` gives the reason and names no host."""

    state: Safety
    survives_host: bool | None
    text: str
    copies: tuple[Copy, ...] = ()
    damage: str = ""
    name: str = ""
    """Set where it is one of a server's disks."""
    scrubbed_s: float = 0.0
    """When its last scrub ended; 0 before the first one, and off the ring."""
    lost: tuple[LostRange, ...] = ()
    has_checksums: bool = False
    unverified_block_count: int = 0
    """See `Replication` for these three."""
    encrypted: Encrypted = Encrypted.NO
    encrypted_text: str = "no"
    """The same in words, with the progress of a conversion."""
    fetch: FetchFacts | None = None

    @property
    def waits_for_room(self) -> bool:
        """Whether it can be read, but too few of its current copies can take new data."""
        if not any(map(_IS_FULL, self.copies)):
            return False
        current = [copy for copy in members(self.copies) if copy.state == CURRENT]
        return sum(not copy.is_full for copy in current) < majority(self.copies) <= len(current)

    def without_hosts(self) -> DiskSafety:
        """The answer for members of a project."""
        if not self.copies:
            return self
        copies = tuple([Copy(c.state, zone=c.zone, progress=c.progress, incoming=c.incoming) for c in self.copies])
        fetch = self.fetch
        if fetch is not None and fetch.problem:
            fetch = replace(fetch, problem="the backup cannot be read now")
        return replace(self, copies=copies, damage="", fetch=fetch)


_IS_FULL: Final = attrgetter("is_full")
NOT_REPORTED: Final = DiskSafety(
    Safety.UNKNOWN, None, "no host reports it", encrypted=Encrypted.UNKNOWN, encrypted_text="unknown"
)
_LOCAL: Final = DiskSafety(Safety.LOCAL, False, "it is on one host's own storage")
_SHARED: Final = DiskSafety(Safety.SHARED, True, "it is on shared storage")


def judge(
    copies: Sequence[Copy] | None,
    *,
    shared: bool = True,
    host: str = "",
    damage: str = "",
    lost: tuple[LostRange, ...] = (),
    fetch: FetchFacts | None = None,
) -> DiskSafety:
    """Judge how safe a disk is.

    `copies` is None outside the ring. `host` has the disk's server; without one, the disk must survive any host.
    """
    if copies is None:
        return _SHARED if shared else _LOCAL
    found = replace(_judge_copies(copies, host, damage), lost=lost, fetch=fetch)
    if fetch is not None and found.state is Safety.SAFE:
        found = replace(found, state=Safety.FETCHING, text=f"{found.text}, but they still need {fetch.origin.title}")
    if lost and found.state not in (Safety.STALLED, Safety.UNKNOWN):
        text = "some of its sectors are damaged in all copies, so reads of them fail"
        found = replace(found, state=Safety.DAMAGED, survives_host=False, text=text)
    if found.waits_for_room:
        found = replace(found, text=f"{found.text}, but the ring is full, so writes wait")
    return found


def _judge_copies(copies: Sequence[Copy], host: str, damage: str) -> DiskSafety:
    states, needed = [copy.state for copy in members(copies)], majority(copies)
    current, wanted = states.count(CURRENT), max(COPIES, len(states))
    count = f"{current} of {wanted} copies are current"
    if current + states.count(UNKNOWN) < needed:
        return DiskSafety(
            Safety.STALLED, False, "too few copies are current, so reads and writes wait", tuple(copies), damage
        )
    if current < needed:
        return DiskSafety(Safety.UNKNOWN, None, "too few hosts answer to tell its state", tuple(copies), damage)
    if damage:
        return DiskSafety(Safety.DAMAGED, False, "a scrub found damage that it could not repair", tuple(copies), damage)
    if current == wanted:
        return DiskSafety(Safety.SAFE, True, count, tuple(copies))
    left = current_without(copies, {host}) if host else current - 1
    return DiskSafety(Safety.DEGRADED, left >= needed, f"only {count}", tuple(copies))


def members(copies: Iterable[Copy]) -> list[Copy]:
    """The copies that count."""
    return [copy for copy in copies if not copy.incoming]


def majority(copies: Iterable[Copy]) -> int:
    """How many must be current for reads and writes."""
    return len(members(copies)) // 2 + 1


def current_without(copies: Iterable[Copy], hosts: Collection[str]) -> int:
    """How many current copies lie on other hosts than these."""
    return sum(copy.state == CURRENT and copy.host not in hosts for copy in members(copies))


def worst(disks: Iterable[DiskSafety]) -> DiskSafety | None:
    """The disk that decides whether a server survives its host."""
    order = list(Safety)
    return min(
        disks, key=lambda disk: ((False, None, True).index(disk.survives_host), order.index(disk.state)), default=None
    )
