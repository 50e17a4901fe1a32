"""The daemons that work through the store: what the expirer, the reaper, the aborter, the lifecycle daemon and the auditor
see of it.

`replicator` knows no proxy and `proxy` no replicator; here the two meet. The store's errors, which mean "not now", become
the answers that the daemons understand. `now_us` is the time by which things are deleted, and 0 while that is not known.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Literal

import structlog

from old_imports import renamed_in
from proxy.removal.deleted_accounts import (
    DeletedAccount,
    DeletedAccounts,
)
from proxy.removal.expiry import Expiry
from proxy.removal.orphans import (
    AGE_S,
    remove_orphan,
)
from proxy.s3.buckets.expiration import Expiration, Page
from proxy.s3.buckets.transitions import LifecycleTransitions, TransitionPage
from proxy.s3.objects.unfinished import Held, Unfinished, bucket_of
from proxy.store.bucket_settings.lifecycle import DAY_US, LIFECYCLE
from proxy.store.entry import CorruptEntry
from proxy.store.listings.catalogs import is_live
from proxy.store.listings.expiry_queue import (
    SHARD_COUNT,
    QueuedExpiry,
)
from proxy.store.listings.late_rows import repair_row
from proxy.store.listings.version_audit import is_listed_despite_change, mend_version_rows
from proxy.store.model import StoreError
from proxy.store.replicas.write_back import NotReplicated
from proxy.store.store import ObjectStore
from storage_node.timestamp import wall_clock_us
from storage_node.wire.operations import Catalog

NOTES_PAGE: Final = 500
NOTES_WAIT_US: Final = 20_000_000
"""So long whoever noted parts is left to delete them; then the node of the notes' first device does, later the others'."""

_RULES: Final = LIFECYCLE.encode()
_NOT_NOW: Final = (StoreError, CorruptEntry)

log = structlog.get_logger("ringstead.store_daemons")

Take = Callable[[], Awaitable[None]]


class StoreQueue:
    """The queue of what expires (a `replicator.daemons.expirer.Queue`)."""

    shard_count = SHARD_COUNT

    def __init__(self, store: ObjectStore, now_us: Callable[[], int] = wall_clock_us) -> None:
        self._store = store
        self._expiry = Expiry(store, now_us)
        self._now_us = now_us

    def rank(self, shard: int) -> int | None:
        return self._store.expiry_queue.rank(shard)

    async def due(
        self, shard: int, start_s: int, until_s: int, marker: bytes, limit: int
    ) -> Sequence[QueuedExpiry] | None:
        try:
            return await self._store.expiry_queue.due(shard, start_s, until_s, marker, limit)
        except _NOT_NOW:
            return None

    async def settle(self, row: QueuedExpiry, take: Take) -> Literal["deleted", "dropped", "early", "failed"]:
        try:
            return await self._expiry.settle(row, take)
        except _NOT_NOW:
            return "failed"

    async def clear_leftovers(self, take: Take) -> int:
        leftover_segments = self._store.leftover_segments
        rank = leftover_segments.rank()
        if rank is None:
            return 0
        until_us = self._now_us() - (1 + rank) * NOTES_WAIT_US
        left, marker = 0, b""
        while True:
            try:
                page = await leftover_segments.page(marker, NOTES_PAGE)
            except _NOT_NOW:
                return max(left, 1)
            for leftover, noted_us in page.notes:
                try:
                    left += noted_us > until_us or not await leftover_segments.clear(leftover, take, self._now_us())
                except _NOT_NOW:
                    left += 1
            marker = page.next_marker
            if not marker:
                return left

    clear_leavings = clear_leftovers
    """The name in version 0.1.0."""


class StoreDeletedAccounts:
    """The deleted accounts (a `replicator.daemons.reaper.DeletedAccounts`)."""

    def __init__(self, store: ObjectStore, now_us: Callable[[], int] = wall_clock_us) -> None:
        self._deleted = DeletedAccounts(store, now_us)

    def rank(self) -> int | None:
        return self._deleted.rank()

    async def pending(self) -> Sequence[DeletedAccount] | None:
        try:
            return await self._deleted.pending()
        except _NOT_NOW:
            return None

    async def remove(self, deleted: DeletedAccount, take: Take, note: Callable[[int, int], None]) -> bool:
        try:
            return await self._deleted.remove(deleted, take, note)
        except _NOT_NOW:
            return False

    graves, reap = pending, remove
    """The names in version 0.1.0."""


__getattr__ = renamed_in(__name__)


class StoreUploads:
    """The unfinished uploads (a `replicator.daemons.aborter.Uploads`)."""

    def __init__(self, store: ObjectStore, now_us: Callable[[], int] = wall_clock_us) -> None:
        self._unfinished = Unfinished(store, now_us)
        self._now_us = now_us

    def bucket_of(self, container_key: bytes) -> tuple[str, bytes] | None:
        return bucket_of(container_key)

    def leads(self, bucket: tuple[str, bytes]) -> bool:
        return self._unfinished.leads(*bucket)

    async def tend(self, bucket: tuple[str, bytes], age_s: float, take: Take) -> Held | None:
        if not self._now_us():
            return None
        try:
            return await self._unfinished.maintain(*bucket, int(age_s * 1_000_000), take)
        except _NOT_NOW:
            return None


class StoreRules:
    """The buckets with lifecycle rules (a `replicator.daemons.lifecycle.Buckets` and `Transitions`)."""

    def __init__(self, store: ObjectStore, day_us: int = DAY_US, now_us: Callable[[], int] = wall_clock_us) -> None:
        self._expiration = Expiration(store, day_us, now_us)
        self._transitions = LifecycleTransitions(store, self._expiration, day_us)

    def state_of(self, container: Catalog) -> int:
        rules, changed_at = container.meta.get(_RULES, (b"", 0))
        return changed_at if rules and is_live(container) else 0

    def rank(self, bucket: tuple[str, bytes]) -> int | None:
        return self._expiration.rank(*bucket)

    async def rules_version(self, bucket: tuple[str, bytes]) -> int | None:
        try:
            return await self._expiration.rules_version(*bucket)
        except _NOT_NOW:
            return None

    async def expire_page(self, bucket: tuple[str, bytes], marker: bytes, until_us: int, take: Take) -> Page | None:
        if until_us <= 0:
            return None
        try:
            return await self._expiration.expire_page(*bucket, marker, until_us, take)
        except _NOT_NOW:
            return None

    async def transitions_version(self, bucket: tuple[str, bytes]) -> int | None:
        try:
            return await self._expiration.transitions_version(*bucket)
        except _NOT_NOW:
            return None

    async def transition_page(
        self, bucket: tuple[str, bytes], marker: bytes, until_us: int, take: Callable[[float], Awaitable[None]]
    ) -> TransitionPage | None:
        if until_us <= 0:
            return None
        try:
            return await self._transitions.transition_page(*bucket, marker, until_us, take)
        except _NOT_NOW:
            return None


async def mend_row(
    store: ObjectStore, key: bytes, now_us: Callable[[], int] = wall_clock_us, orphan_age_s: float = AGE_S
) -> bool:
    """List an object that no listing shows, or the reverse (an auditor's `Relist`). Does not raise.

    One that a deleted container left is removed instead.
    """
    try:
        if await is_listed_despite_change(store.containers, key):
            return False
        return await repair_row(store.containers, key) or await remove_orphan(store, key, now_us, orphan_age_s)
    except NotReplicated as early:
        store.late_rows.add(early.key)
        return False
    except _NOT_NOW as error:
        log.warning("a listing can't be repaired now", key=key.decode("utf-8", "replace"), reason=str(error))
        return False


async def mend_versions(store: ObjectStore, key: bytes) -> bool:
    """Let the listings show the newest version of the object that this is a version of (a `Relist`). Does not raise."""
    try:
        return await mend_version_rows(store.containers, key)
    except NotReplicated as early:
        for each in dict.fromkeys((early.key, key)):  # the current row must be mended even if that write is lost
            store.late_rows.add(each)
        return False
    except _NOT_NOW as error:
        log.warning("a listing can't be checked now", key=key.decode("utf-8", "replace"), reason=str(error))
        return False
