"""What a writer and a copy say to each other. A copy answers each request, in order, so replies need no ids."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final

REQUEST: Final = struct.Struct("<BIQIQ")
"""Kind, file, offset, length, tag. A body of that length follows if the kind is in WITH_BODY."""
REPLY: Final = struct.Struct("<BI")
"""Outcome, and the length of the body that follows."""
PAIR: Final = struct.Struct("<QQ")
"""An extent's start and end, or a region's key and stamp."""
DAMAGE: Final = struct.Struct("<IQI")
"""File, offset and length."""
TAG_MASK: Final = (1 << 64) - 1
DIGEST_BYTES: Final = 16
NO_DIGEST: Final = bytes(DIGEST_BYTES)
"""Stands for a block that cannot be read."""

WRITE: Final = 0
"""Adds the tag to the stamps of its regions. Without a body it changes only the stamp.

If it covers a part of a damaged block, it takes effect, and the reply is UNREADABLE with a `DAMAGE`. So for ZERO.
"""
HELLO: Final = 1
"""The body is a `Hello`, and the reply a `Status`."""
RECORD: Final = 2
"""Sync, and store the record in the body."""
JOIN: Final = 3
"""Like `RECORD`, and join the promised epoch."""
ZERO: Final = 4
FLUSH: Final = 5
READ: Final = 6
PROMISE: Final = 7
"""The offset is the epoch, and the tag is `Status.is_repairing`. The reply is a `Status`. Only HELLO needs no promise."""
EXTENTS: Final = 8
"""The first parts of a range that may hold data. The tag is how many at most."""
DIGESTS: Final = 9
"""A digest of each block in the range. Disks with checksums use CHECK instead."""
STAMPS: Final = 10
"""Those of all regions. With a length, only that of the region at the offset."""
PING: Final = 11
"""With the tag FOR_AN_ELECTION, the writes up to the next JOIN may use the store's reserve."""
FOR_AN_ELECTION: Final = 1

# These are sent only if the record has `checksums`.
KEEP_SUMS: Final = 12
"""Write and verify checksums from now on."""
CHECK: Final = 13
"""The reply has a byte for whether the region is checked, the checksums of the range's data, and the stored ones."""
SET_SUMS: Final = 14
"""Store the checksums in the body, from the block at the offset on."""
CHECKED: Final = 15
"""The region at the offset has been compared, and each of its blocks has its checksum."""
UNCHECKED: Final = 16
"""Like STAMPS, for the regions that are not checked."""
SUMS: Final = 17
"""A digest of the stored checksums of the region at the offset. Empty if it is not checked."""
LOSE: Final = 18
"""Like WRITE, but it marks the sectors as lost."""
WRITTEN: Final = 19
"""The slices of the copy's `WriteList`. The reply is UNREADABLE if it has none."""
SET_WRITTEN: Final = 20
"""Before JOIN: take the slices in the body as the list whose id is the offset. Without a body, have no list."""

WITH_BODY: Final = frozenset((WRITE, HELLO, RECORD, JOIN, SET_SUMS, SET_WRITTEN))

OK: Final = 0
UNREADABLE: Final = 1
REFUSED: Final = 2
"""Another writer has a later promise. This and FAILED end the connection."""
FAILED: Final = 3
"""The body says why."""


@dataclass(frozen=True, slots=True)
class Hello:
    """Which copy a connection is for, and the uuid of the writer's host."""

    store: str
    group: str
    host: str
    knows_checksums: bool = False
    """False from release 0.4, whose writer would drop the list of lost sectors from the record."""
    knows_keys: bool = False
    """False from a writer that would drop the keys from the record."""


def region_key(file: int, region: int) -> int:
    """Return one number that names a region of a file."""
    return file << 32 | region


def split_key(key: int) -> tuple[int, int]:
    """Return the file and the region that a `region_key` names."""
    return divmod(key, 1 << 32)
