"""What versions of objects are called inside the store, and to clients.

A container that keeps versions has an internal one beside it (ring.versions, which also places them):

    NUL versions NUL CONTAINER      NAME NUL AGE      a version: its object, and its row
                                    NAME NUL          the row of the null version; its object has the plain name

The null version is what S3 calls an object that was stored while its container kept no versions. There is one at most for
each name, and it is overwritten in place.

To clients a version is called by its timestamp, in sixteen hexadecimal digits.
"""

from __future__ import annotations

from typing import Final

from proxy.store.names import ObjectName, container_key
from ring.versions import SHARED_BYTES, VERSIONS, pack_age, timestamp_of

NULL: Final = "null"
"""The id of what was stored while no versions were kept."""
_DIGITS: Final = 16
_INVERTED: Final = bytes(range(255, -1, -1))


def versions_container(container: bytes) -> bytes:
    """Return the internal container for a container's versions."""
    return VERSIONS + container


def is_version(target: ObjectName) -> bool:
    """Whether this is a version of an object that clients see."""
    return target.container.startswith(VERSIONS)


def version_prefix(target: ObjectName) -> bytes:
    """How the keys of an object's versions begin."""
    return container_key(target.account, versions_container(target.container)) + b"/" + target.name + b"\x00"


def version_name(target: ObjectName, timestamp: int) -> ObjectName:
    """The version of an object that was written at `timestamp`."""
    return ObjectName(target.account, versions_container(target.container), target.name + b"\x00" + pack_age(timestamp))


def null_row(target: ObjectName) -> ObjectName:
    """The row that says of an object's null version what the row of a version says of that."""
    return ObjectName(target.account, versions_container(target.container), target.name + b"\x00")


def without_null_row(target: ObjectName) -> ObjectName:
    """The object that a null version's row is about; any other name itself."""
    return own_name(target) if is_version(target) and target.name.endswith(b"\x00") else target


def own_name(target: ObjectName) -> ObjectName:
    """The object that a version is of; any other object itself."""
    if not target.container.startswith(VERSIONS):
        return target
    return ObjectName(target.account, target.container[len(VERSIONS) :], target.name.rpartition(b"\x00")[0])


def split_row(name: bytes) -> tuple[bytes, int]:
    """The object's name and the version's timestamp out of a row's name; 0 for the null version. Raises ValueError."""
    own, _, age = name.rpartition(b"\x00")
    return own, timestamp_of(age) if age else 0


def stored_name(target: ObjectName, version: str) -> ObjectName | None:
    """The name under which the version with that id is stored; None where it is the id of none."""
    if version == NULL:
        return target
    timestamp = parse_id(version)
    return version_name(target, timestamp) if timestamp else None


def version_id(target: ObjectName) -> str:
    """What clients call a version, or the null version."""
    return id_of(split_row(target.name)[1]) if is_version(target) else NULL


def position(stored: ObjectName, timestamp: int) -> int:
    """What orders a version among its object's: its id, or for the null version the `timestamp` of its entry.

    An entry is stamped later than its id is chosen, so the timestamps of racing writes can be in another order.
    """
    return split_row(stored.name)[1] if is_version(stored) else timestamp


def id_of(timestamp: int) -> str:
    """What clients call the version of that timestamp."""
    return f"{timestamp:0{_DIGITS}x}"


def id_of_hash(placed: bytes) -> str:
    """The version's id, from the hash that places the version."""
    return placed[SHARED_BYTES:].translate(_INVERTED).hex()


def parse_id(text: str) -> int:
    """The timestamp that an id stands for; 0 where it is the id of none."""
    if len(text) != _DIGITS or text.strip("0123456789abcdef"):
        return 0
    return int(text, 16)
