"""The ballots that order the changes of a stored version, whatever the clocks say (docs/decisions/failed-writes.md).

Problem: a failed change can sit on one replica, where the next writer does not see it. It wins later if its timestamp is
higher, or if it is a deletion.

Idea: a writer stores its timestamp as the object's *ballot* while it takes the lock, as in the first phase of Paxos. Devices
refuse a ballot that is not higher than theirs. A deletion also stores it as the version's *deletion ballot*. Later writers
then know that a tombstone may exist, even if they can't see it.

A ballot is the tombstone of a version that never exists. So it lies on the object's devices, shares the lock's sync, fits
on a full device, and is replicated and reclaimed like any tombstone, also by earlier releases.

Invariant: pure.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from proxy.store.names import ObjectName, split_object_key
from proxy.store.version_names import own_name, position, version_prefix
from ring.versions import pack_age
from storage_node.timestamp import microseconds

_DELETIONS: Final = 1 << 52
"""The ids of deletion ballots begin here. They are dates in January 1970, so they sort behind all real versions."""


class Ballot(Enum):
    """What a lock is taken for."""

    NONE = "none"
    """A write of new data."""
    CHANGE = "change"
    """New metadata, or a transition."""
    DELETION = "deletion"


def ballot_keys(key: bytes, ballot: Ballot) -> tuple[bytes, ...]:
    """Return the keys under which a lock of the entry with this key stores its timestamp."""
    if ballot is Ballot.NONE:
        return ()
    stored = ObjectName(*split_object_key(key))
    prefix = version_prefix(own_name(stored))
    shared = prefix + pack_age(0)
    return (shared,) if ballot is Ballot.CHANGE else (shared, prefix + _deletion_age(stored))


def deletion_key(key: bytes) -> bytes:
    """The key of an entry's deletion ballot."""
    stored = ObjectName(*split_object_key(key))
    return version_prefix(own_name(stored)) + _deletion_age(stored)


def _deletion_age(stored: ObjectName) -> bytes:
    return pack_age(_DELETIONS + microseconds(position(stored, 0)))
