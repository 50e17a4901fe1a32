"""What a version says about the site that it came from, and how changes from there are merged into it.

Problem: two sites that replicate to each other must not send a version, or a change of its tags, back and forth.

Idea: as in BGP, whatever travels lists the buckets that it has passed, and is never sent to one of them. The data and the
*description* (headers, user metadata, tags) have a path each, because a client may change a replica's description. Locks
need none: they only grow. Of two descriptions the later wins. A site stamps its own after all that it has received.

Invariants: pure; a change from another site never shortens a retention and never releases a legal hold.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

from proxy.store.bucket_settings.object_lock import (
    COMPLIANCE,
    LEGAL_HOLD,
    ON,
    RETENTION,
    Retention,
    pack_retention,
    retention_of,
)
from proxy.store.model import REDIRECT, TAGGING, Metadata, ObjectInfo, Provenance
from proxy.store.names import container_key
from proxy.store.version_names import parse_id

REPLICA: Final = "sys:replica"
"""The `Provenance` of a replica's data. Only in clusters of data format 3."""
REPLICA_UPDATE: Final = "sys:replica-update"
"""That of a version's description. A client's change removes it."""
PATH_LENGTH_MAX: Final = 16
_ID: Final = "(?!0{16})[0-9a-f]{16}"
_PROVENANCE: Final = re.compile(rf"{_ID}(?:\.{_ID}){{1,{PATH_LENGTH_MAX}}}")
HEADER_ITEMS: Final = ("cache-control", "content-disposition", "content-encoding", "content-language", "expires")
ROBOTS: Final = "x-robots-tag"
SWIFT_ITEMS: Final = (ROBOTS, "dlo", "dlo-inclusive")
"""What a POST can change, and S3 has no header for. X-Delete-At stays at its site: the deletion follows, or does not."""
_DESCRIPTIVE: Final = frozenset((*HEADER_ITEMS, *SWIFT_ITEMS, TAGGING, REDIRECT))


def bucket_id(account: str, container: bytes, created: int) -> str:
    """What paths call this creation of a bucket. A site that is built anew has new ids, and so gets its objects back."""
    return hashlib.sha256(b"%d %b" % (created, container_key(account, container))).hexdigest()[:16]


def pack_provenance(provenance: Provenance) -> str:
    """The provenance as text, for metadata and headers."""
    return ".".join((f"{provenance.timestamp:016x}", *provenance.path))


def unpack_provenance(text: str) -> Provenance | None:
    """The reverse of `pack_provenance`; None for other text."""
    return Provenance(int(text[:16], 16), tuple(text[17:].split("."))) if _PROVENANCE.fullmatch(text) else None


def data_provenance(info: ObjectInfo) -> Provenance:
    """Return when and where a version was first written. The path is empty if that was here."""
    stored = unpack_provenance(info.metadata[REPLICA]) if REPLICA in info.metadata else None
    return Provenance(parse_id(info.version) or (stored or info).timestamp, stored.path if stored else ())


def description_provenance(info: ObjectInfo) -> Provenance:
    """The provenance of the object's description."""
    stored = unpack_provenance(info.metadata[REPLICA_UPDATE]) if REPLICA_UPDATE in info.metadata else None
    return stored or Provenance(max(info.timestamp, info.meta_timestamp))


def description_of(metadata: Metadata) -> dict[str, str]:
    """The items that a replica shares with its origin, apart from locks and checksums."""
    return {name: value for name, value in metadata.items() if name in _DESCRIPTIVE or name.startswith("meta:")}


def locks_of(metadata: Metadata) -> dict[str, str]:
    """The items that lock a version."""
    locks = {RETENTION: metadata[RETENTION]} if RETENTION in metadata else {}
    return {**locks, LEGAL_HOLD: ON} if metadata.get(LEGAL_HOLD) == ON else locks


def stronger_locks(present: Metadata, wanted: Metadata, now_us: int) -> dict[str, str]:
    """The items to set so that a version is locked as long as `wanted` says, and no less than at present."""
    grown = {LEGAL_HOLD: ON} if wanted.get(LEGAL_HOLD) == ON != present.get(LEGAL_HOLD) else {}
    old, new = retention_of(present), retention_of(wanted)
    if new is None or new.until_us <= now_us or (old is not None and new.until_us < old.until_us):
        return grown
    if old is not None and old.mode == COMPLIANCE and old.until_us > now_us:
        new = Retention(COMPLIANCE, new.until_us)
    return grown if new == old else {**grown, RETENTION: pack_retention(new)}


def is_outdated(update: Provenance, info: ObjectInfo) -> bool:
    """Whether the version has this description already, or a later one."""
    return description_provenance(info).timestamp >= update.timestamp
