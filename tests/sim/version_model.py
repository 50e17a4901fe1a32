"""The model of a name in a bucket that keeps versions: what any answer may be, given all that was asked before.

A name is a set of versions, ordered by id. The rules:

- each write gets an id of its own, above every version that was surely there when it began;
- an acknowledged version is read by its id and listed until somebody who may tries to delete it by that id;
- a version whose deletion was acknowledged, or whose write was refused, is never seen again;
- a read without an id gives no version below one that is surely there;
- no deletion succeeds under a legal hold, or before the retention is over by the clocks of two machines.

As in model.py, a request without an answer may have happened, and a degraded answer counts once the cluster has healed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import md5

from proxy.store.bucket_settings.object_lock import GOVERNANCE, Retention
from proxy.store.version_names import parse_id
from tests.sim.model import NEVER
from tests.sim.world import Violation

HEALED = 1e12
"""The time of the last look, from which degraded answers count too."""


@dataclass
class Version:
    """A write that was tried. `value` None: a delete marker."""

    value: bytes | None
    id: str = ""
    """Known once it is acknowledged."""
    stored_s: float = NEVER
    """From when it must be seen."""
    deleted_s: float = NEVER
    """From when it must not."""
    deletions: int = 0
    """Those that succeeded, or may have."""
    retention: Retention | None = None
    """The longest that was acknowledged."""
    held: bool = False
    released: bool = False
    """Somebody tried to take its legal hold off."""
    etag: str = field(init=False)

    def __post_init__(self) -> None:
        self.etag = "" if self.value is None else md5(self.value, usedforsecurity=False).hexdigest()

    def is_there(self, at_s: float) -> bool:
        """Whether a request that began then must see it."""
        return self.stored_s < at_s and not self.deletions

    def is_retained(self, clock_us: int, *, bypass: bool) -> bool:
        """Whether its retention forbids a deletion at that time."""
        retention = self.retention
        return retention is not None and retention.until_us > clock_us and not (bypass and retention.mode == GOVERNANCE)


def counts_from(now_s: float, degraded: bool) -> float:
    """From when others must see what is acknowledged now."""
    return HEALED - 1 if degraded else now_s


@dataclass
class History:
    """The versions of one name."""

    container: bytes
    name: bytes
    versions: list[Version] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.container.decode()}/{self.name.decode()}"

    def begin(self, value: bytes | None) -> Version:
        """A write is about to be tried."""
        self.versions.append(Version(value))
        return self.versions[-1]

    def acknowledged(self, version: Version, id_: str, began_s: float, now_s: float, *, degraded: bool) -> None:
        """The write got this id."""
        if any(other.id == id_ for other in self.versions):
            raise Violation(f"{self}: two writes got the id {id_}")
        if not degraded:
            self.newest(id_, began_s)
        version.id, version.stored_s = id_, counts_from(now_s, degraded)

    def seen(self, id_: str, etag: str, began_s: float) -> None:
        """A request that began then met this version."""
        known = [version for version in self.versions if version.id == id_]
        found = [version for version in known or self.versions if version.id in ("", id_) and version.etag == etag]
        if not found:
            raise Violation(f"{self}: nobody wrote {id_} with the ETag {etag!r}")
        if all(version.deleted_s < began_s for version in found):
            raise Violation(f"{self}: {id_} was deleted or refused, and is there")

    def newest(self, id_: str | None, began_s: float) -> None:
        """A request that began then took this version for the newest; None: it found none."""
        for version in self.versions:
            if version.is_there(began_s) and (id_ is None or parse_id(version.id) > parse_id(id_)):
                raise Violation(f"{self}: {id_} is the newest, though {version.id} is acknowledged")

    def missing(self, version: Version, began_s: float) -> None:
        """A request that began then did not find this version."""
        if version.is_there(began_s):
            raise Violation(f"{self}: {version.id} is lost")

    def listed(self, lines: Sequence[tuple[str, str]], began_s: float) -> None:
        """A listing of versions that began then showed these ids and ETags."""
        ids = [id_ for id_, _ in lines]
        if ids != sorted(set(ids), key=parse_id, reverse=True):
            raise Violation(f"{self}: listed twice or out of order: {ids}")
        for id_, etag in lines:
            self.seen(id_, etag, began_s)
        for version in self.versions:
            if version.id not in ids:
                self.missing(version, began_s)

    def current(self, etag: str, began_s: float) -> None:
        """The bucket's own listing showed this ETag, or "" for no line. It is exact unless some outcome is still open."""
        there = [version for version in self.versions if version.deleted_s >= began_s]
        if all(version.is_there(began_s) for version in there):
            newest = max(there, key=lambda version: parse_id(version.id), default=Version(None))
            if newest.etag != etag:
                raise Violation(f"{self}: listed with the ETag {etag!r}, which is not that of {newest.id}")
