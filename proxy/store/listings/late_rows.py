"""Retries the listing rows of objects that could not be written together with them.

Problem: an object is on its devices, and then too few devices of its container take the row. The client is told to try
again; if it does not, the object is stored and no listing shows it (or one that is deleted is still shown).

Idea: the object itself, on a majority of its devices, is the durable note that there is a row to be written: its version
says whether there should be one and what it says. So here only names are kept, each is asked for again what the row should
say, and if the proxy crashes, the auditor finds the missing rows later (replicator.daemons.auditor).

A failed write or deletion may lie on one device. If its row were written and that disk failed, the listing would stay wrong.
So these retries and the auditor's repairs wait here until replication has copied it (`repair_row`).

Rejected: a file of rows beside the proxy (one that is not started again keeps them for ever; what it holds is overtaken).

Invariants: memory is bounded (NAMES_MAX; more are left to the auditor); a row is never written from memory, only from what
the object says at that moment.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

import structlog
import trio

from proxy.store.bodies.fragments import stores_fragments
from proxy.store.entry import CorruptEntry, object_info, payload_of
from proxy.store.listings.containers import Containers
from proxy.store.listings.current_rows import show_current, version_payload, version_rows
from proxy.store.listings.row_batches import RowBatches
from proxy.store.model import MODIFIED, NoSuchContainer, NoSuchObject, StoreError, Unavailable
from proxy.store.names import ObjectName, split_object_key
from proxy.store.replicas.newest import Version, find_decided, find_version
from proxy.store.replicas.quorum import WriteResult
from proxy.store.replicas.write_back import NotReplicated
from proxy.store.version_names import is_version, own_name, without_null_row
from storage_node.wire.operations import ObjectEntry, Row

NAMES_MAX: Final = 10_000
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 60.0
ATTEMPTS_MAX: Final = 60
"""After about an hour of failures a name is left to the auditor."""

log = structlog.get_logger("proxy.store.late_rows")


class LateRowsStatistics(NamedTuple):
    backlog: int
    """Objects whose rows are to be written."""
    oldest_s: float
    """How long the oldest of them has waited."""
    written: int
    """Since the start."""
    left: int
    """Left to the auditor since the start."""


@dataclass
class _Late:
    since_s: float
    due_s: float
    attempts: int = 0
    added_again: bool = False
    """Another write of this row failed during the attempt. The attempt may have listed an older version."""


class LateRows:
    """The late rows of one process. Work is done while the cluster is connected."""

    def __init__(self, store: Containers) -> None:
        self._store = store
        self._batches = RowBatches(store.cluster)
        self._late: dict[bytes, _Late] = {}
        self._running = False
        self._written = self._left = 0

    def statistics(self) -> LateRowsStatistics:
        """Return the present statistics. Call it inside trio."""
        now_s = trio.current_time()
        oldest_s = max((now_s - late.since_s for late in self._late.values()), default=0.0)
        return LateRowsStatistics(len(self._late), oldest_s, self._written, self._left)

    async def write(
        self,
        target: ObjectName,
        timestamp: int,
        changed: int,
        size_bytes: int,
        payload: bytes,
        *,
        deleted: bool = False,
    ) -> bool:
        """The row of what has just been written, whatever becomes of the request; raises as `put_row`.

        One that can't be written now is tried again behind the answer.
        """
        if deleted and not (changed or size_bytes or payload):
            with suppress(trio.Cancelled):  # `write_row` sees to a cancelled write
                row = Row(target.name, timestamp, 0, True, 1, 0, b"")
                if await self._batches.write(target.account, {target.container: row}):
                    return False
        return (await self.write_row(target, timestamp, changed, size_bytes, payload, deleted=deleted)).degraded

    async def write_row(
        self,
        target: ObjectName,
        timestamp: int,
        changed: int,
        size_bytes: int,
        payload: bytes,
        *,
        deleted: bool = False,
    ) -> WriteResult:
        """Write a row like `write`, and return all that the devices said."""
        row = timestamp, changed, size_bytes, payload
        try:
            try:
                return await self._store.write_row(target, *row, deleted=deleted)
            except trio.Cancelled:
                # Writing a row twice does no harm, so only a cancelled write pays for a shield. The caller's next
                # checkpoint raises Cancelled again.
                with trio.CancelScope(shield=True):
                    return await self._store.write_row(target, *row, deleted=deleted)
        except NoSuchContainer:
            raise
        except StoreError:
            self.add(target.key)
            raise
        raise AssertionError("shielded")

    async def write_two_rows(
        self,
        first: ObjectName,
        second: ObjectName,
        timestamp: int,
        second_timestamp: int,
        size_bytes: int,
        payload: bytes,
        *,
        second_deleted: bool = False,
    ) -> tuple[WriteResult, WriteResult]:
        """Write a version's row and that of its object, like `write_row`. See `Containers.write_two_rows`."""
        row = timestamp, second_timestamp, size_bytes, payload
        with trio.CancelScope(shield=True):
            try:
                return await self._store.write_two_rows(first, second, *row, second_deleted=second_deleted)
            except NoSuchContainer:
                raise
            except StoreError:
                self.add(first.key)
                raise
        raise AssertionError("shielded")

    async def write_batched(self, account: str, rows: Mapping[bytes, Row], contested: bytes = b"") -> bool:
        """Write rows in a batch with those of other requests; see `RowBatches.write`.

        After False, one of the methods above must follow.
        """
        try:
            return await self._batches.write(account, rows, contested)
        except trio.Cancelled:  # those methods see to a cancelled write, and the next checkpoint raises again
            return False

    async def list_again(self, key: bytes) -> bool:
        """See `list_again` below."""
        return await list_again(self._store, key)

    def add(self, key: bytes) -> None:
        """The row of the object with this key could not be written."""
        if key in self._late:
            self._late[key].added_again = True
            return
        if len(self._late) >= NAMES_MAX:
            self._left += 1
            return
        now_s = trio.current_time()
        self._late[key] = _Late(now_s, now_s + RETRY_FIRST_S)
        if not self._running:
            self._running = True
            self._store.cluster.start_soon(self._run)

    async def _run(self) -> None:
        try:
            while self._late:
                await trio.sleep_until(min(late.due_s for late in self._late.values()))
                now_s = trio.current_time()
                for key in [key for key, late in self._late.items() if late.due_s <= now_s]:
                    await self._try(key)
        finally:
            self._running = False

    async def _try(self, key: bytes) -> None:
        late = self._late[key]
        late.attempts += 1
        late.added_again = False
        try:
            done = await repair_row(self._store, key)
        except (StoreError, CorruptEntry):
            done = False
        if done and late.added_again:
            late.attempts = 0
            late.due_s = trio.current_time() + RETRY_FIRST_S
        elif done:
            self._written += 1
            del self._late[key]
        elif late.attempts >= ATTEMPTS_MAX:
            self._left += 1
            del self._late[key]
            log.error("a row can't be written: the auditor will find it", key=key.decode("utf-8", "replace"))
        else:
            late.due_s = trio.current_time() + min(RETRY_FIRST_S * 2.0 ** min(late.attempts, 10), RETRY_MAX_S)


async def repair_row(store: Containers, key: bytes) -> bool:
    """`list_again` for a repair that no client waits for.

    Raises NotReplicated if the newest entry has too few copies. What lies under such a write is listed first.
    """
    version = await find_version(store.cluster, _entry_key(key), data=False, newest=True)
    if version.degraded or version.replicated == version.entry:
        return await _list(store, version, version.entry)
    if version.live:
        await _list(store, version, version.replicated)
    raise NotReplicated(key)


async def list_again(store: Containers, key: bytes) -> bool:
    """Let its container's listing say of the object with that key what is so; whether anything was done.

    A proxy may have died between the object and its row, or between the tombstone and the row's. Nothing is done
    for what is not there, not in a live container, or left by an earlier container of the name. Raises Unavailable.
    """
    version = await find_decided(store.cluster, _entry_key(key), newest=True)
    return not version.undecided and await _list(store, version, version.entry)


def _entry_key(key: bytes) -> bytes:
    return without_null_row(ObjectName(*split_object_key(key))).key


async def _list(store: Containers, version: Version, entry: ObjectEntry | None) -> bool:
    """Write the rows of `entry`, the newest or the replicated one of `version`."""
    if entry is None or version.degraded:
        return False
    target = ObjectName(*split_object_key(version.key))
    try:
        rows = await version_rows(store, target)
        if entry.deleted:
            await store.head_container(target.account, target.container, totals=False)
            size_bytes, payload, changed = 0, b"", 0
        else:
            info = object_info(entry)
            if not await store.check_home(target, entry.timestamp, info.container_timestamp or entry.timestamp):
                raise Unavailable("too few devices that should know this container answer; retry")
            size_bytes, changed = info.size_bytes, info.changed_timestamp
            payload = version_payload(target, info) if rows else payload_of(info)
            if MODIFIED in info.metadata and any(map(stores_fragments, version.placement.primaries)):
                # A transition changes the row but not Last-Modified: the row gets a later time than it shows.
                # Release 0.1 can't read such a row, and before format 3 there are no transitions.
                shown = info.timestamp if rows and not is_version(target) else info.modified_timestamp
                changed, payload = info.meta_timestamp, payload_of(info, shown)
        for row in rows or (target,):
            await store.put_row(*row, entry.timestamp, changed, size_bytes, payload, deleted=entry.deleted)
        if rows:
            return await show_current(store, own_name(target))
    except (NoSuchContainer, NoSuchObject):
        return False
    return True
