"""Objects that a device refuses to delete or overwrite, whoever asks.

Problem: proxies decide about object locks. But a lock is there for the day on which something goes wrong: a program of an
earlier release, a tool of an administrator, a proxy whose clock is ahead. The devices have the last word then.

Idea: the metadata of a locked object begin with a few bytes that say until when it stays. A device looks at them when the
object is to be replaced or deleted.

A replica may have missed that a lock was taken off, and would refuse a deletion for ever that all others have done. So a
deletion can say that a majority of the devices was asked and knows of no lock (`DeleteReleased`). Its tombstone says so as
well, and is believed wherever it is copied to, except by a replica whose lock is later than the deletion. Nor does it
count against the mode COMPLIANCE, which ends by the device's clock.

A request for COMPLIANCE can fail after one device has stored it. That device must not refuse later changes for ever. So
in data format 4, changes say that they were decided under a ballot, on what a majority holds. A device still checks such a
change when its writer proposes it, but takes every copy of it (docs/decisions/failed-writes.md).

A device that holds an object for a write (`LockObject`) also says what time it is, even if it has missed the object's lock.
So a proxy asks for a deletion only when enough devices will do it, and a single clock that is wrong neither ends a lock nor
leaves half a deletion.

Invariant: pure.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from storage_node.fragments import OBJECT_LOCK_BYTES, OBJECT_LOCK_MARK
from storage_node.wire.operations import DeleteByBallot, DeleteObject, DeleteReleased, ObjectEntry

HOLD, COMPLIANCE = 1, 2
BALLOT: Final = 4
"""No lock: the metadata were decided under a ballot. Only in data format 4."""
RELEASED: Final = b"\xc1"
"""The metadata of a tombstone that is believed. No msgpack value begins with this byte, so no other metadata do."""
BY_BALLOT: Final = RELEASED + bytes((BALLOT,))
"""The metadata of a tombstone that was decided under a ballot. Only in data format 4."""
DETAIL: Final = "the object is locked"
"""How the reason begins that a device gives."""
_LOCK: Final = Struct(">BBQ")
_MARK: Final = RELEASED[0]
assert (RELEASED, _LOCK.size) == (OBJECT_LOCK_MARK, OBJECT_LOCK_BYTES)


def pack_lock(flags: int, until_us: int) -> bytes:
    """What the metadata of a locked object begin with. `until_us`: microseconds since 1970, 0 for a hold alone."""
    return _LOCK.pack(_MARK, flags, until_us)


def without_lock(meta: bytes) -> bytes:
    """The metadata without what a device looks at."""
    return meta[_LOCK.size :] if meta[:1] == RELEASED else meta


def lock_of(meta: bytes) -> tuple[int, int]:
    """Flags, and until when the object stays; (0, 0) for one that is not locked."""
    if meta[:1] != RELEASED or len(meta) < _LOCK.size:
        return 0, 0
    _, flags, until_us = _LOCK.unpack_from(meta)
    return flags, until_us


def is_kept(meta: bytes, now_us: int, *, released: bool) -> bool:
    """Whether an object with these metadata may neither be deleted nor replaced."""
    flags, until_us = lock_of(meta)
    retained = until_us > now_us
    if flags & COMPLIANCE and retained:
        return True
    return not released and (bool(flags & HOLD) or retained)


def is_released(tombstone: bytes, timestamp: int, meta_timestamp: int) -> bool:
    """Whether a deletion with these metadata and timestamp has taken a lock of `meta_timestamp` into account."""
    return tombstone == BY_BALLOT or (tombstone == RELEASED and timestamp > meta_timestamp)


def is_weakened(old: bytes, new: bytes, now_us: int) -> bool:
    """Whether new metadata would take something off a lock that only grows."""
    flags, until_us = lock_of(old)
    if not flags & COMPLIANCE or until_us <= now_us:
        return False
    new_flags, new_until_us = lock_of(new)
    return not new_flags & COMPLIANCE or new_until_us < until_us


def with_ballot(meta: bytes) -> bytes:
    """The metadata, marked as decided under a ballot."""
    flags, until_us = lock_of(meta)
    return pack_lock(flags | BALLOT, until_us) + without_lock(meta)


def with_compliance_of(meta: bytes, locked: bytes) -> bytes:
    """The metadata in the mode COMPLIANCE, until the later one of their own date and that of `locked`."""
    flags, until_us = lock_of(meta)
    return pack_lock(flags | COMPLIANCE, max(until_us, lock_of(locked)[1])) + without_lock(meta)


def refuses_metadata(old: bytes, new: bytes, now_us: int, *, copy: bool) -> bool:
    """Whether a device refuses new metadata. `copy`: they come without their writer's lock."""
    return is_weakened(old, new, now_us) and not (copy and lock_of(new)[0] & BALLOT)


def refuses_copy(old: ObjectEntry, new: ObjectEntry, now_us: int) -> bool:
    """Whether the object lock of `old` makes its device refuse a copy of the newer entry `new`."""
    if old.deleted or new.meta == BY_BALLOT:
        return False
    if old.timestamp == new.timestamp:
        return refuses_metadata(old.meta, new.meta, now_us, copy=True)
    return is_kept(old.meta, now_us, released=is_released(new.meta, new.timestamp, old.meta_timestamp))


def tombstone_copy(hash_: bytes, key: bytes, tombstone: ObjectEntry) -> DeleteObject | DeleteReleased | DeleteByBallot:
    """The operation that gives another device this tombstone."""
    if tombstone.meta == BY_BALLOT:
        return DeleteByBallot(hash_, key, tombstone.timestamp)
    return (DeleteReleased if tombstone.meta == RELEASED else DeleteObject)(hash_, key, tombstone.timestamp)
