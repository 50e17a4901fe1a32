"""What a link has copied, what it could not copy, and how far its comparison has come.

Problem: a plain S3 server chooses its own version ids, so only the source can know which copy belongs to which version.
And clients delete their originals when a version's status says COMPLETED, so that must not be a guess.

Idea: one row for each copy, named as in the listing of versions: `KEY NUL AGE`, or `KEY NUL` for the null version.

Rejected: the status in the version's metadata. That is a locked write for each copy, and it is lost with the version, just
when a deletion needs it.

Invariant: a row that is neither `deleted` nor `in_doubt` is written only after the target has confirmed what it says.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgpack

from proxy.store.bucket_settings.site_rules import Link
from proxy.store.listings.containers import Containers
from proxy.store.listings.row_table import RowTable
from proxy.store.model import NO_METADATA, ListQuery, ObjectInfo
from proxy.store.replica_marks import data_provenance
from proxy.store.sites.changes import Change, queue_of
from proxy.store.version_names import id_of, parse_id
from ring.versions import pack_age
from storage_node.wire.operations import Row

COMPLETED: Final = "COMPLETED"
PENDING: Final = "PENDING"
FAILED: Final = "FAILED"
CHANGES_PER_FAILURE_MAX: Final = 100
"""The latest are kept. A retry finds older ones in the listing and the ledger."""
_GONE: Final = "gone:"
_PROGRESS: Final = b"\x00site-progress"


class Copy(NamedTuple):
    """One version at the target."""

    version: int
    written: int
    """As in `Change`."""
    remote_ids: tuple[str, ...] = ()
    """Its version ids there, the newest last. It has several if it was sent again to become the current one."""
    remote_etag: str = ""
    updated: int = 0
    """The timestamp of the source's metadata that it has; 0: not known."""
    headers_digest: int = 0
    locks: Mapping[str, str] = NO_METADATA
    """What the source had when they were last sent."""
    sequence: int = 0
    """When it was sent, in microseconds. It orders the copies of a key as a plain S3 server lists them."""
    delete_marker: bool = False
    deleted: bool = False
    """The source's version was deleted, and the target has not followed yet."""

    def gone_at_origin(self, permit: int = 0) -> Copy:
        """Mark a version that came from the target, which no longer has it. With a permit it is to be sent back.

        The mark takes the place of the remote ids, which such a row does not need. So every release can read the row, and
        lifecycle rules do not wait for a version that the target itself has deleted.
        """
        return self._replace(remote_ids=(_GONE + id_of(permit),))

    @property
    def refill_permit(self) -> int:
        """The permit of `gone_at_origin`, or 0."""
        return next((parse_id(one.removeprefix(_GONE)) for one in self.remote_ids if one.startswith(_GONE)), 0)

    @property
    def in_doubt(self) -> bool:
        """Whether the target must be asked before this counts as copied."""
        return not self.updated or any(one.startswith(_GONE) for one in self.remote_ids)


class Failure(NamedTuple):
    """Why a key is not replicated."""

    reason: str
    since_us: int
    changes: tuple[Change, ...] = ()
    """What has left the queue without being followed. It may be in no listing and have no tombstone."""


class Progress(NamedTuple):
    """The state of a link's comparison with its target."""

    rules_changed: int = 0
    target_digest: str = ""
    """What the comparison is of. If either changes, it starts again."""
    marker: bytes | None = b""
    """The last key that was compared; None between two comparisons."""
    compared_count: int = 0
    begun_us: int = 0
    finished_us: int = 0
    """When the last one ended; 0 until the existing objects are copied."""
    problem: str = ""
    """Why nothing can be copied at present."""

    def doubts(self, key: bytes, copy: Copy) -> bool:
        """Whether a copy is older than a first comparison that has not reached it. The target may have been replaced."""
        return not self.finished_us and key > (self.marker or b"") and copy.sequence < self.begun_us


def row_name(key: bytes, version: int) -> bytes:
    """The name of a copy's row."""
    return key + b"\x00" + (pack_age(version) if version else b"")


def copy_in(row: Row) -> Copy:
    return Copy(*msgpack.unpackb(row.payload, use_list=False))


def _packed(copy: Copy) -> bytes:
    packed: bytes = msgpack.packb(copy._replace(locks=dict(copy.locks)))
    return packed


def failure_in(row: Row) -> Failure:
    """The failure in a row of failures, which is named by the key."""
    reason, since_us, *changes = msgpack.unpackb(row.payload, use_list=False)
    return Failure(reason, since_us, tuple(Change(row.name, *fields) for fields in changes))


class Ledger:
    """The tables of one link. Every asynchronous method raises Unavailable."""

    def __init__(self, containers: Containers, link_id: str) -> None:
        self._id = link_id.encode()
        self.queue = queue_of(containers, link_id)
        self.copies = RowTable(containers, b"\x00site-copies\x00" + self._id)
        self.failures = RowTable(containers, b"\x00site-failures\x00" + self._id)
        self._progress = RowTable(containers, _PROGRESS)

    async def copy_of(self, key: bytes, version: int) -> Copy | None:
        """Read the record of a version's copy from a majority."""
        name = row_name(key, version)
        rows, _ = await self.copies.confirmed_page(ListQuery(prefix=name, limit=1))
        return copy_in(rows[0]) if rows and rows[0].name == name else None

    async def record(self, key: bytes, copy: Copy) -> None:
        """Add or replace a copy."""
        await self.copies.put(row_name(key, copy.version), _packed(copy))

    async def record_all(self, copies: Mapping[bytes, Copy]) -> None:
        """`record` for one copy of each of these keys."""
        await self.copies.put_all({row_name(key, copy.version): _packed(copy) for key, copy in copies.items()})

    async def forget(self, key: bytes, version: int) -> None:
        await self.copies.discard(row_name(key, version))

    async def fail(self, key: bytes, reason: str, now_us: int, changes: Sequence[Change] = ()) -> bool:
        """Note a key that is to be retried; whether it is new."""
        row = await self.failures.get(key)
        old = failure_in(row) if row else Failure(reason, now_us)
        kept = [change[1:] for change in dict.fromkeys((*old.changes, *changes))][-CHANGES_PER_FAILURE_MAX:]
        await self.failures.put(key, msgpack.packb((reason, old.since_us, *kept)))
        return row is None

    async def progress(self) -> Progress:
        row = await self._progress.get(self._id)
        return Progress() if row is None else Progress(*msgpack.unpackb(row.payload))

    async def save(self, progress: Progress) -> None:
        await self._progress.put(self._id, msgpack.packb(progress))

    async def clear(self) -> None:
        for table in (self.queue, self.failures, self.copies):
            await table.drop()
        await self._progress.discard(self._id)


async def replication_status(containers: Containers, links: Sequence[Link], key: bytes, info: ObjectInfo) -> str:
    """COMPLETED once all targets have the version as it is now; empty if no rule applies. Raises Unavailable."""
    status = ""
    for link in links:
        if link.rule_for(key, info) is None:
            continue
        ledger = Ledger(containers, link.id)
        copy = await ledger.copy_of(key, parse_id(info.version))
        if copy is not None and (copy.written, copy.updated) == (data_provenance(info).timestamp, info.meta_timestamp):
            status = PENDING if (await ledger.progress()).doubts(key, copy) else status or COMPLETED
        elif await ledger.failures.get(key) is not None:
            return FAILED
        else:
            status = PENDING
    return status
