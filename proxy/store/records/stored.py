"""Small records that are read, changed and written if unchanged: users, the keyring, the list of nodes, a lease.

Problem: an ordinary object may be read from a minority, and a failed write of it may win later. For a record that brings
back a revoked right, or undoes an acknowledged change.

Idea: a record is an ordinary object, so every release reads and replicates it, with two rules on top.
- A write is one round of Paxos whose ballot is the write's timestamp (see `ballots`).
- A read needs a majority. If the newest version is not on a majority yet, the reader writes it again before using it.
  If full devices refuse that, the reader uses the older version that a majority has.

docs/decisions/records-never-go-back.md has the argument and the rejected options.

Invariants:
- A write that failed or stalled never replaces one that was acknowledged, unless it was based on it.
- `read` never returns an older record than an earlier `read`, in any process.
- RecordChanged means that nothing was written. After any other error the write may still appear.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from proxy.store.cache import Outdated, remember
from proxy.store.entry import object_info, pack_meta, row_payload
from proxy.store.listings.catalogs import catalogs_in
from proxy.store.listings.containers import Containers
from proxy.store.listings.late_rows import LateRows
from proxy.store.listings.pending.entries import has_pending
from proxy.store.model import InsufficientStorage, ListedObject, ListQuery, NoSuchContainer, Overwritten, Unavailable
from proxy.store.names import CONTAINER, ObjectName, container_key
from proxy.store.records.ballots import Ballots, RecordChanged
from proxy.store.replicas.locking import Hold, try_hold
from proxy.store.replicas.newest import Version, choose, find_version
from proxy.store.replicas.quorum import read, shortage
from proxy.store.replicas.upload import Upload
from proxy.store.streams import EMPTY_BODY, VersionStream, looked_up_again, read_all
from storage_node.wire.client import PutBlobHeader
from storage_node.wire.operations import (
    SMALL_BYTES_MAX,
    DeleteObject,
    Found,
    GetCatalog,
    GetObject,
    ObjectEntry,
    PutObject,
    Status,
)

JSON: Final = "application/json"
BYTES: Final = "application/octet-stream"
CHANGE_ATTEMPTS: Final = 20
_READ_ATTEMPTS: Final = 4
_DELETED: Final = frozenset((Status.APPLIED, Status.MISSING))


@dataclass(frozen=True, slots=True)
class Record:
    """One version of a record."""

    data: bytes | None = field(default=None, repr=False)
    """None: there is no such record."""
    etag: str = ""
    """The MD5 of `data`; empty if there is no such record."""
    timestamp: int = 0


class Unconfirmed(Unavailable):
    """No majority confirms the record. Retry when more devices are back."""

    def __init__(self) -> None:
        super().__init__("too few devices that should have this record answer; retry")


def is_locked(error: BaseException | None) -> bool:
    """Whether a read or write of a record failed because another writer's lock was in the way."""
    if isinstance(error, (Outdated, Unconfirmed)):
        error = error.__cause__
    return isinstance(error, RecordChanged) and error.racing


class StoredRecords:
    """The records of one cluster, in internal containers. Methods raise Unavailable, writes also InsufficientStorage."""

    def __init__(self, containers: Containers, late_rows: LateRows) -> None:
        self._cluster = containers.cluster
        self._containers = containers
        self._late_rows = late_rows
        self._ballots = Ballots(containers.cluster)
        self._seen: dict[ObjectName, int] = {}
        """The timestamp of the last version that was confirmed here."""

    # ----------------------------------------------------------------------------------------------------------- reads

    async def read(self, name: ObjectName, *, known_etag: str = "", final: bool = False) -> Record:
        """The record by a majority of its replicas: it has every acknowledged change.

        If it has `known_etag`, its data is not fetched and is left empty. `final` costs one more read, and ends all
        failed writes: every later version is then based on this one.
        """
        version = cause = None
        for _ in range(_READ_ATTEMPTS):
            version, cause = await find_version(self._cluster, name.key, data=not known_etag), None
            if version.degraded:
                break
            try:
                record = await self._confirm(name, version, known_etag, final)
            except (RecordChanged, Overwritten) as error:
                cause = error
                continue
            except Unavailable:
                break
            except InsufficientStorage:
                if final or (older := await self._version_on_majority(version)) is None:
                    break
                record = await self._fetch(older)
            remember(self._seen, name, record.timestamp)
            return record
        assert version is not None
        if _timestamp(version.entry) > self._seen.get(name, math.inf):
            raise Outdated("the record has changed, and too few of its devices answer to confirm it; retry") from cause
        raise Unconfirmed from cause

    async def read_degraded(self, name: ObjectName) -> Record:
        """The record as any replica has it, but not older than this process has seen. It must not decide anything."""

        async def attempt() -> Record:
            version = await find_version(self._cluster, name.key, data=True)
            if version.degraded and (not version.live or _timestamp(version.entry) < self._seen.get(name, 0)):
                raise Unconfirmed
            return await self._fetch(version)

        return await looked_up_again(attempt)

    async def etags(self, account: str, container: bytes, prefix: str = "") -> dict[str, str]:
        """The etags of a container's records, by name, as a majority lists them. Failed writes may be missing."""
        query, found = ListQuery(prefix=prefix.encode()), dict[str, str]()
        while True:
            try:
                page = await self._containers.list_objects(account, container, query)
            except NoSuchContainer:
                return found
            if page.container.consistency.degraded:
                raise Unconfirmed
            found.update((one.name.decode(), one.etag) for one in page.items if isinstance(one, ListedObject))
            if not page.truncated:
                return found
            query = replace(query, marker=page.next_marker)

    async def digest(self, account: str, container: bytes) -> bytes:
        """A value that every acknowledged change of `etags` changes. Empty while no majority agrees on one."""
        key = container_key(account, container)
        placement = self._cluster.place(key)
        answers, degraded = await read(self._cluster, placement, lambda _: GetCatalog(CONTAINER, placement.hash, key))
        found = catalogs_in(answers)
        digests = {catalog.digest for catalog in found}
        is_agreed = len(digests) == 1 and len(found) == len(answers) and not (degraded or has_pending(key, found))
        return digests.pop() if is_agreed else b""

    async def _confirm(self, name: ObjectName, version: Version, known_etag: str, final: bool) -> Record:
        """The record of that version, once no later read can miss it."""
        entry = version.entry
        if await self._is_on_majority(version) and not (final and await self._has_open_write(name, entry)):
            if known_etag and known_etag == _etag(entry):
                return Record(b"", known_etag, _timestamp(entry))
            return await self._fetch(version)
        record = await self._fetch(version)
        content_type = object_info(entry).content_type if entry is not None and version.live else BYTES

        def is_not_replaced(held: ObjectEntry | None) -> bool:
            return _timestamp(held) <= record.timestamp or _etag(held) == record.etag

        return await self._write(name, record.data, content_type, is_not_replaced, record.timestamp)

    async def _is_on_majority(self, version: Version) -> bool:
        placement, etag = version.placement, _etag(version.entry)
        if version.entry is None or placement.suffices(version.sources):
            return True
        question = GetObject(placement.hash, version.key, False)
        answers, _ = await read(self._cluster, placement, lambda _: question, everyone=True)
        holders = [replica for replica, one in answers if isinstance(one, Found) and _etag(one.entry) == etag]
        if placement.suffices(holders):
            return True
        if holders and all(replica.old_copy for replica in holders):
            raise Unavailable("only a restored device has this record, which may have been deleted since")
        return False

    async def _version_on_majority(self, newest: Version) -> Version | None:
        """What a majority of the primaries agrees on, if anything. A read that asked only those would return it."""
        placement = newest.placement
        trusted = {replica for replica in placement.primaries if replica.filled and not replica.old_copy}
        question = GetObject(placement.hash, newest.key, False)
        answers, _ = await read(self._cluster, placement, lambda _: question, everyone=True)
        found = [(replica, one) for replica, one in answers if replica in trusted and isinstance(one, Found)]
        for _, candidate in found:
            same = [(replica, one) for replica, one in found if _etag(one.entry) == _etag(candidate.entry)]
            if placement.suffices(replica for replica, _ in same):
                return choose(placement, newest.key, [pair for pair in same if pair[1].entry is not None], False)
        return None

    async def _has_open_write(self, name: ObjectName, entry: ObjectEntry | None) -> bool:
        return await self._ballots.highest(name) > _timestamp(entry)

    async def _fetch(self, version: Version) -> Record:
        entry, data = version.entry, version.data
        if entry is None or entry.deleted:
            return Record(timestamp=_timestamp(entry))
        if data is None:
            where = self._cluster, version.placement, version.key, entry.timestamp, version.sources
            data = await read_all(VersionStream(*where, 0, entry.size_bytes))
        return Record(bytes(data), _etag(entry), entry.timestamp)

    # ---------------------------------------------------------------------------------------------------------- writes

    async def change(
        self, name: ObjectName, change: Callable[[bytes | None], bytes | None], content_type: str = BYTES
    ) -> Record:
        """Store what `change` makes of the record's data, where None stands for no record.

        `change` runs again if another writer was quicker. Unchanged data is written too: that ends earlier failed writes.
        """
        for _ in range(CHANGE_ATTEMPTS):
            before = await self.read(name)
            try:
                data = change(before.data)
            except Exception:
                # "There is no such key" must stay true: a failed write that added the key may not appear afterwards.
                if (await self.read(name, known_etag=before.etag, final=True)).etag == before.etag:
                    raise
                continue
            with suppress(RecordChanged):
                return await self.replace(name, before.etag, data, content_type)
        raise Unavailable("other requests keep changing the record; retry")

    async def replace(self, name: ObjectName, etag: str, data: bytes | None, content_type: str = BYTES) -> Record:
        """Store `data`, or delete the record for None, if the record has this etag. Raises RecordChanged."""
        return await self._write(name, data, content_type, lambda held: _etag(held) == etag, self._seen.get(name, 0))

    async def _write(
        self,
        name: ObjectName,
        data: bytes | None,
        content_type: str,
        condition: Callable[[ObjectEntry | None], bool],
        above: int,
    ) -> Record:
        home = await self._container_timestamp(name)
        prepare = partial(self._ballots.bid, partial(self._prepare, name, condition), above)
        if data is None:
            hold = await prepare()
            await hold.commit(DeleteObject(hold.placement.hash, name.key, hold.timestamp, hold.timestamp), _DELETED)
            remember(self._seen, name, hold.timestamp)
            await self._late_rows.write(name, hold.timestamp, 0, 0, b"", deleted=True)
            return Record(timestamp=hold.timestamp)
        etag = hashlib.md5(data, usedforsecurity=False).hexdigest()
        timestamp = await self._put(name, data, pack_meta(etag, content_type, len(data), {}, home), prepare)
        remember(self._seen, name, timestamp)
        degraded = await self._late_rows.write(name, timestamp, 0, len(data), row_payload(etag, content_type, ""))
        if degraded and condition(None):  # whoever changes all records of a kind would miss the new one
            raise Unavailable("too few devices have listed the new record; retry")
        return Record(data, etag, timestamp)

    async def _container_timestamp(self, name: ObjectName) -> int:
        """Return when the record's container was created. It creates a missing one."""
        try:
            await self._containers.ensure_container(name.account, name.container)
        except NoSuchContainer:
            await self._containers.create_container(name.account, name.container, {})
        return self._containers.container_timestamp(name.account, name.container)

    async def _prepare(self, name: ObjectName, condition: Callable[[ObjectEntry | None], bool], timestamp: int) -> Hold:
        """Lock the record for a write that no earlier one can replace. Raises Contended, RecordChanged."""

        def check(held: ObjectEntry | None) -> None:
            if not condition(held):
                raise RecordChanged

        # The first lock only keeps writers from outbidding each other. What counts is read after the ballot is stored.
        hold = await try_hold(self._cluster, name.key, timestamp, check)
        try:
            await self._ballots.store(name, timestamp)
            hold = await try_hold(self._cluster, name.key, timestamp, check)
            await self._ballots.check(name, timestamp)
        except BaseException:
            await hold.release()
            raise
        return hold

    async def _put(self, name: ObjectName, data: bytes, meta: bytes, prepare: Callable[[], Awaitable[Hold]]) -> int:
        """Commit the data under the lock that `prepare` takes; its timestamp."""
        placement = self._cluster.place(name.key)
        if len(data) <= SMALL_BYTES_MAX:
            hold = await prepare()
            await hold.commit(PutObject(placement.hash, name.key, hold.timestamp, meta, data, False, hold.timestamp))
            return hold.timestamp
        upload = Upload(self._cluster, placement)
        await upload.open()
        try:
            await upload.send([data], EMPTY_BODY)
            hold = await prepare()
            result = await upload.commit(
                PutBlobHeader(placement.hash, name.key, hold.timestamp, meta, False, hold.timestamp)
            )
        finally:
            await upload.abort()
        if result.applied < placement.need or result.degraded:
            await hold.release()
            raise shortage(result.statuses, result.detail, result.applied_primaries, placement.need)
        return hold.timestamp


def _etag(entry: ObjectEntry | None) -> str:
    return "" if entry is None or entry.deleted else object_info(entry).etag


def _timestamp(entry: ObjectEntry | None) -> int:
    return 0 if entry is None else entry.timestamp
