"""Objects that a device refuses to delete or overwrite, whoever asks.

Problem: proxies decide about object locks. But a lock is there for the day on which something goes wrong: a program of an
earlier release, a tool of an administrator, a proxy whose clock is ahead. The devices have the last word then.

Idea: the metadata of a locked object begin with a few bytes that say until when it stays. A device looks at them when the
object is to be replaced or deleted.

A replica may have missed that a lock was taken off, and would refuse a deletion for ever that all others have done. So a
deletion can say that a majority of the devices was asked and knows of no lock (`DeleteReleased`). Its tombstone says so as
well, and is believed wherever it is copied to. The mode COMPLIANCE is never taken off, only extended, so what a replica
knows of it can't be too much: it ends by the device's own clock alone.

A device that holds an object for a write (`LockObject`) also says what time it is, even if it has missed the object's lock.
So a proxy asks for a deletion only when enough devices will do it, and a single clock that is wrong neither ends a lock nor
leaves half a deletion.

Invariant: pure.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from storage_node.fragments import OBJECT_LOCK_BYTES, OBJECT_LOCK_MARK

HOLD, COMPLIANCE = 1, 2
RELEASED: Final = b"\xc1"
"""The metadata of a tombstone that is believed. No msgpack value begins with this byte, so no other metadata do."""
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


def is_weakened(old: bytes, new: bytes, now_us: int) -> bool:
    """Whether new metadata would take something off a lock that only grows."""
    flags, until_us = lock_of(old)
    if not flags & COMPLIANCE or until_us <= now_us:
        return False
    new_flags, new_until_us = lock_of(new)
    return not new_flags & COMPLIANCE or new_until_us < until_us
