"""Object lock: which versions may not be deleted yet, and what may be changed about that, decided.

Problem: a backup is to outlive the mistakes of its owner and whoever got hold of the owner's keys. So a version says itself
until when it stays, and nobody gets around that: neither another dialect, nor a lifecycle rule, nor deleting the account.

Idea: a version's metadata hold its retention and its legal hold. They are decided on while the version is held on a majority
of its devices (`object_writes`), so a deletion and a new retention that come at the same time see each other. Changes of
other metadata leave both as they are.

A retention in the mode GOVERNANCE can be shortened or got around by whoever is allowed to (`bypass`); in the mode COMPLIANCE
it only grows. A legal hold has no end until it is taken off.

The devices know of locks as well, and refuse what should never reach them. A lock ends when it is over by the clocks of a
majority of the version's devices (`DeviceTime`).

A bucket's default retention is applied to each version as it is written.

Source: "Locking objects with Object Lock" and "Object Lock considerations" of the Amazon S3 User Guide.

Invariant: pure.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, NamedTuple

from proxy.store.model import Metadata, ObjectLocked
from storage_node.device.writes.retention import COMPLIANCE as COMPLIANCE_FLAG
from storage_node.device.writes.retention import HOLD, lock_of, pack_lock

OBJECT_LOCK: Final = "sys:object-lock"
"""Where a container's metadata say that its versions can be locked (`BucketLock`)."""
RETENTION: Final = "sys:retention"
"""Where a version's metadata have its mode, and until when it stays, in microseconds since 1970."""
LEGAL_HOLD: Final = "sys:legal-hold"
"""ON, OFF, or nothing where it was never set."""
GOVERNANCE: Final = "GOVERNANCE"
COMPLIANCE: Final = "COMPLIANCE"
MODES: Final = (GOVERNANCE, COMPLIANCE)
ON: Final = "ON"
_OF_LOCKS: Final = frozenset((RETENTION, LEGAL_HOLD))
_SECOND_US: Final = 1_000_000
_DAY_US: Final = 86_400_000_000
_YEAR_DAYS: Final = 365


class Retention(NamedTuple):
    """The mode of a version's lock, and the time until which it stays."""

    mode: str
    until_us: int


def device_lock(metadata: Metadata) -> bytes:
    """What the devices look at (storage_node.device.writes.retention)."""
    if _OF_LOCKS.isdisjoint(metadata):
        return b""
    retention = retention_of(metadata)
    flags = HOLD if metadata.get(LEGAL_HOLD) == ON else 0
    if retention is None:
        return pack_lock(flags, 0) if flags else b""
    return pack_lock(flags | (COMPLIANCE_FLAG if retention.mode == COMPLIANCE else 0), retention.until_us)


def enforced_retention(meta: bytes) -> Metadata:
    """The COMPLIANCE that the devices enforce. The replicator may have added it (replicator.copying.lock_conflicts)."""
    flags, until_us = lock_of(meta)
    return {RETENTION: pack_retention(Retention(COMPLIANCE, until_us))} if flags & COMPLIANCE_FLAG else {}


class BucketLock(NamedTuple):
    """What a bucket says of locks."""

    mode: str = ""
    """The mode of the default retention; empty if there is none."""
    days: int = 0
    years: int = 0
    """One of the two."""

    @property
    def retention_us(self) -> int:
        """How long versions stay by default."""
        return (self.days + self.years * _YEAR_DAYS) * _DAY_US


def pack_bucket_lock(lock: BucketLock) -> str:
    return f"Enabled {lock.mode} {lock.days} {lock.years}" if lock.mode else "Enabled"


def unpack_bucket_lock(text: str) -> BucketLock | None:
    """The reverse; None where versions can't be locked."""
    if not text:
        return None
    _, *default = text.split()
    return BucketLock(default[0], int(default[1]), int(default[2])) if default else BucketLock()


def moment(text: str) -> int | None:
    """Microseconds since 1970 of an ISO 8601 date; without a time zone it is UTC. None for what is none.

    In whole seconds, as it is shown, and never earlier than it says.
    """
    try:
        found = datetime.fromisoformat(text.strip())
        return math.ceil((found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp()) * 1_000_000
    except (ValueError, OverflowError):
        return None


def pack_retention(retention: Retention) -> str:
    return f"{retention.mode} {retention.until_us}"


def retention_of(metadata: Metadata) -> Retention | None:
    """Return a version's retention, also one that is over; None if it has none."""
    text = metadata.get(RETENTION)
    if not text:
        return None
    mode, _, until = text.partition(" ")
    return Retention(mode, int(until))


def check_deletion(metadata: Metadata, now_us: int, *, bypass: bool) -> None:
    """Refuse to delete a version that has to stay.

    Raises ObjectLocked. `bypass`: somebody who may get around GOVERNANCE asks.
    """
    if metadata.get(LEGAL_HOLD) == ON:
        raise ObjectLocked("the version is under a legal hold")
    retention = retention_of(metadata)
    if retention is not None and retention.until_us > now_us and not (bypass and retention.mode == GOVERNANCE):
        raise ObjectLocked(f"the version is retained, mode {retention.mode}")


def check_retention(metadata: Metadata, new: Retention | None, now_us: int, *, bypass: bool) -> None:
    """Check that a version may get that retention in place of its present one. Raises ObjectLocked."""
    old = retention_of(metadata)
    if old is None or old.until_us <= now_us or (bypass and old.mode == GOVERNANCE):
        return
    if new is None or new.until_us < old.until_us or new.mode != old.mode:
        raise ObjectLocked(f"the version is retained, mode {old.mode}: that can only be extended")


def with_default(lock: BucketLock | None, metadata: Metadata, now_us: int) -> Metadata:
    """The metadata of a version that is written now, retained as its bucket says unless its writer said so."""
    if lock is None or not lock.mode or RETENTION in metadata:
        return metadata
    # In whole seconds, as it is shown: a client that sends the date back must not be shortening it.
    until_us = -(-(now_us + lock.retention_us) // _SECOND_US) * _SECOND_US
    return {**metadata, RETENTION: pack_retention(Retention(lock.mode, until_us))}


def without_locks(metadata: Metadata) -> Metadata:
    """What a copy takes over."""
    return {name: value for name, value in metadata.items() if name not in _OF_LOCKS}


def with_locks_of(metadata: Metadata, old: Mapping[str, str]) -> Metadata:
    """New metadata that leave the locks as they are."""
    if not (_OF_LOCKS & metadata.keys() or _OF_LOCKS & old.keys()):
        return metadata
    return {**without_locks(metadata), **{name: old[name] for name in _OF_LOCKS if name in old}}
