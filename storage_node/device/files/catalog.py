"""What replicas know of a catalog, merged: its metadata items, and the times of its life. Pure.

Shared by the device and by the replicator, which must come to the same result, in whatever order replicas meet.

Items are kept as msgpack of [[name, value, timestamp], ...] in the order of their names: equal items are equal bytes, so a
digest over the bytes compares two replicas. A removed item stays, with an empty value, until the catalog itself is deleted:
a late write of an older value must not bring it back.

A catalog is created, used, deleted, created again. A device decides operations as they come, so replicas that saw the same
ones in another order may hold different times of one life. The join of their states:

- It is alive if its latest use (`touched`: the latest creation that found or made it alive) is after its latest deletion.
- Its creation is the earliest that is after that deletion; if none is known, the latest use stands for it.
- Metadata items that are not after the deletion belong to a former life.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgpack

from storage_node.errors import CorruptData

Items = dict[bytes, tuple[bytes, int]]
FIRST_CREATED = "sys:first-created"
"""The item of a catalog whose deletion was undone, which moves its creation: the creation timestamp that it had at first."""
POLICY_ITEM = b"sys:storage-policy"
"""The item that holds a container's storage policy. Its value is also the payload of the container's row in its account."""


def pack_items(items: Mapping[bytes, tuple[bytes, int]]) -> bytes:
    if not items:
        return b""
    return bytes(msgpack.packb([(name, value, timestamp) for name, (value, timestamp) in sorted(items.items())]))


def unpack_items(packed: bytes) -> Items:
    """Back from the stored form; raises CorruptData where it is no such form."""
    if not packed:
        return {}
    try:
        return {name: (value, timestamp) for name, value, timestamp in msgpack.unpackb(packed, raw=True)}
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise CorruptData(f"catalog metadata of {len(packed)} bytes can't be read: {error}") from error


def merge_items(held: Items, changes: Mapping[bytes, tuple[bytes, int]], newer_than: int) -> Items:
    """The union, of each item the newer (of equal timestamps the greater value, so that order does not matter).

    Items not newer than `newer_than`, the catalog's deletion, belong to its former life and are dropped.
    """
    result = {name: item for name, item in held.items() if item[1] > newer_than}
    for name, (value, timestamp) in changes.items():
        if timestamp <= newer_than:
            continue
        there = result.get(name)
        if there is None or (timestamp, value) > (there[1], there[0]):
            result[name] = (value, timestamp)
    return result


def listed_policy(items: Mapping[bytes, tuple[bytes, int]]) -> bytes:
    """The payload of the account's row for a container with these items."""
    return items[POLICY_ITEM][0] if POLICY_ITEM in items else b""


class Life(NamedTuple):
    """The times of a catalog, as one replica or all of them have it."""

    created: int
    deleted: int
    touched: int

    @property
    def live(self) -> bool:
        """Whether the catalog exists for clients."""
        return self.created > self.deleted


def join_lives(lives: Iterable[Life]) -> Life:
    """What follows from all of them together. There must be at least one."""
    known = list(lives)
    deleted = max(life.deleted for life in known)
    touched = max(max(life.touched, life.created) for life in known)
    if touched <= deleted:
        return Life(max(life.created for life in known), deleted, touched)
    created = min((life.created for life in known if life.created > deleted), default=touched)
    return Life(created, deleted, touched)
