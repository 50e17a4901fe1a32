"""Where the versions of an object are placed: beside the object, in the order of their age.

Problem: a read of an object that has a thousand versions must find the newest in one look-up, on the devices that hold the
object itself, and every other part of the store (replication, audit, compaction) should not have to know of versions.

Idea: a version is an object of its own, in an internal container beside the one that clients see:

    /account/NUL versions NUL container/NAME NUL AGE

AGE is the version's timestamp subtracted from the greatest one, so that names sort newest first. The hash of such a key is
not that of its bytes: the first half is that of the object's own key, so they share a partition, and the second half is the
AGE. A device that keeps its entries in the order of hashes has an object's versions side by side, the newest in front.

AGE is written in eleven bytes of six bits each, 0x80 to 0xbf. No delimiter that a client may give begins with one of these
(they are no beginning of a character in UTF-8), so listings can be rolled up as those of any container.

The container of versions has the hash of the container that it belongs to, but for the last bit: rows of both go to the same
devices, in one message.

Two objects share the first half of their hashes once in 2^64 pairs. Whoever looks for versions compares the keys.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from xxhash import xxh3_128_digest

VERSIONS: Final = b"\x00versions\x00"
"""What the name of a container of versions begins with."""
VERSIONS_MARK: Final = b"/" + VERSIONS
SHARED_BYTES: Final = 8
"""What the hashes of an object and of its versions have in common."""
AGE_BYTES: Final = 11
_AGE_MAX: Final = (1 << 64) - 1


@lru_cache(maxsize=1024)
def pack_age(timestamp: int) -> bytes:
    """The end of a version's name. The greater the timestamp, the earlier it sorts."""
    age = _AGE_MAX - timestamp
    return bytes([0x80 | age >> shift & 0x3F for shift in range(60, -1, -6)])


@lru_cache(maxsize=1024)  # a write asks several times
def timestamp_of(age: bytes) -> int:
    """The reverse of `pack_age`. Raises ValueError."""
    if len(age) != AGE_BYTES or not 0x80 <= age[0] <= 0x8F or min(age) < 0x80 or max(age) > 0xBF:
        raise ValueError(f"{age!r} is not a valid age for a version")
    value = 0
    for byte in age:
        value = value << 6 | byte & 0x3F
    return _AGE_MAX - value


def hash_beside(key: bytes, seed: int) -> bytes:
    """The hash of a key that holds VERSIONS_MARK: of a container of versions, of a version, or of anything else."""
    _, account, container, *rest = key.split(b"/", 3)
    if not container.startswith(VERSIONS):
        return xxh3_128_digest(key, seed=seed)  # the mark is inside an object's name
    own = b"/%s/%s" % (account, container[len(VERSIONS) :])
    if not rest:
        found = xxh3_128_digest(own, seed=seed)
        return found[:-1] + bytes((found[-1] ^ 1,))
    name, _, age = rest[0].rpartition(b"\x00")
    try:
        place = _AGE_MAX - timestamp_of(age)
    except ValueError:
        return xxh3_128_digest(key, seed=seed)
    return xxh3_128_digest(own + b"/" + name, seed=seed)[:SHARED_BYTES] + place.to_bytes(8, "big")
