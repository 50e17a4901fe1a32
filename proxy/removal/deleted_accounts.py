"""Removing what a deleted account held: every object of every container, and what the dialects keep beside them.

Problem: an account may hold millions of objects; removing them takes hours, may be broken off at any point, and must in the
end leave nothing: neither rows nor multipart uploads in progress nor claims on bucket names.

Idea: the account's own listing is the list of what is left to do. A container leaves it last, after its objects, the
internal containers of its multipart uploads and its claim; the account itself after all its containers, and then the row
that told of its deletion. So whoever begins again goes on where the last one stopped, without anything written down.

Objects are deleted as a client would delete them, so that listings and totals stay right on the way. A row without an object
(its deletion was broken off long ago) is removed as the row that was read: the account's deletion is the order to do so.

A reaper can stall while another one finishes and the account is created again. So it first notes what it will delete, then
reads the mark from a majority, and then deletes only that: an object under the condition of its timestamps, a container
with a timestamp that was taken before. Versions, markers and parts go by name: theirs hold a timestamp or a random id.

Invariant: nothing is removed of an account that does not have the mark of this deletion or an earlier one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from proxy.concurrency import for_each
from proxy.store.bucket_names import BucketNames
from proxy.store.imported import whiteouts_container
from proxy.store.listings.accounts import DELETED, DELETED_ACCOUNTS, UNFINISHED
from proxy.store.listings.expiry_queue import rank_of
from proxy.store.listings.row_batches import DELETIONS_AT_ONCE
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    ContainerNotEmpty,
    ListQuery,
    Metadata,
    NoSuchContainer,
    NoSuchObject,
    StoreError,
    Unavailable,
)
from proxy.store.names import ACCOUNT, CONTAINER, RESERVED_ACCOUNT, ObjectName, account_key, container_key, internal
from proxy.store.replicas.newest import find_version
from proxy.store.store import ObjectStore
from proxy.store.upload_names import parts_container, uploads_container
from proxy.store.version_names import NULL, versions_container
from proxy.store.writes.leftover_segments import Take
from storage_node.timestamp import microseconds, wall_clock_us
from storage_node.wire.operations import Row

PAGE: Final = 500
CONCURRENCY: Final = DELETIONS_AT_ONCE
STALE_US: Final = 3_600_000_000
"""A row of this age for an account that is not marked: whoever wrote it died before the mark."""
_WHITEOUTS: Final = whiteouts_container(b"")

Note = Callable[[int, int], None]
"""Told of each progress: so many objects, so many containers."""


class DeletedAccount(NamedTuple):
    account: str
    timestamp: int
    sub_timestamp: int

    @property
    def name(self) -> bytes:
        """The name of the account's row."""
        return self.account.encode()

    @property
    def deleted_us(self) -> int:
        """The time of the deletion, in microseconds since 1970."""
        return microseconds(self.timestamp)

    def covers(self, items: Metadata | None) -> bool:
        """Whether an account with this metadata is marked as deleted, and not by a later deletion than this one."""
        return items is not None and DELETED in items and int(items[DELETED]) <= self.deleted_us


class DeletedAccounts:
    """Deleted accounts of one cluster. `now_us` is the wall clock, in microseconds."""

    def __init__(self, store: ObjectStore, now_us: Callable[[], int] = wall_clock_us) -> None:
        self._store = store
        self._now_us = now_us
        self._bucket_names = BucketNames(store, now_us)

    def rank(self) -> int | None:
        """How near the list of deleted accounts is to this machine (see `rank_of`)."""
        return rank_of(self._store, container_key(RESERVED_ACCOUNT, DELETED_ACCOUNTS))

    async def pending(self) -> Sequence[DeletedAccount]:
        """Deleted accounts that are not removed yet. Raises Unavailable."""
        found: list[DeletedAccount] = []
        marker = b""
        while True:
            query = ListQuery(marker=marker, limit=PAGE)
            rows = await self._store.list_rows(CONTAINER, container_key(RESERVED_ACCOUNT, DELETED_ACCOUNTS), query)
            found += [DeletedAccount(row.name.decode(), row.timestamp, row.sub_timestamp) for row in rows]
            if len(rows) < PAGE:
                return found
            marker = rows[-1].name

    async def remove(self, deleted: DeletedAccount, take: Take, note: Note) -> bool:
        """Remove a deleted account and all that it holds; False where something is left. Raises StoreError.

        `take` is waited for before each deletion.
        """
        store = self._store
        items = await store.account_metadata(deleted.account)
        if items is not None and DELETED not in items and self._now_us() - deleted.deleted_us < STALE_US:
            return False
        if items is not None and DELETED in items:
            if not deleted.covers(items):
                return False  # the next look finds the row of the later deletion
            while rows := await store.list_rows(ACCOUNT, account_key(deleted.account), ListQuery(limit=PAGE)):
                for row in rows:
                    if not await self._remove_container(deleted, row, take, note):
                        return False
                    note(0, 1)
            if not await self._remove(deleted, UNFINISHED, take, note):
                return False
            if not await store.purge_account(deleted.account):
                return False
        await store.put_row(
            RESERVED_ACCOUNT,
            DELETED_ACCOUNTS,
            deleted.name,
            deleted.timestamp,
            deleted.sub_timestamp + 1,
            0,
            b"",
            deleted=True,
        )
        return True

    graves, reap = pending, remove
    """The names in version 0.1.0."""

    async def _confirm(self, deleted: DeletedAccount) -> None:
        """Raise Unavailable if another reaper has finished: the name may be in use again."""
        if not deleted.covers(await self._store.account_metadata(deleted.account)):
            raise Unavailable("the account is no longer marked as deleted")

    async def _release(self, deleted: DeletedAccount, bucket: bytes) -> None:
        """Give up a bucket's name. A claim does not say which creation it is for, so a late release is undone."""
        await self._confirm(deleted)
        await self._bucket_names.release(bucket, deleted.account)
        if DELETED not in (await self._store.account_metadata(deleted.account) or {}):
            await self._bucket_names.claim_if_used(bucket, deleted.account)

    async def _remove_container(self, deleted: DeletedAccount, row: Row, take: Take, note: Note) -> bool:
        """Remove a container of a deleted account; False where something is left."""
        account, container = deleted.account, row.name
        with suppress(NoSuchContainer):
            if (await self._store.containers.settings(account, container)).object_lock is not None:
                await self._empty(deleted, container, take, note)  # what has to stay keeps its parts
        for name in (uploads_container(container), versions_container(container)):
            if not await self._remove(deleted, name, take, note):
                return False
        await self._empty(deleted, container, take, note)
        if not await self._is_empty(account, container):
            return False  # a locked object may be among what is left, and needs its parts
        for name in (parts_container(container), whiteouts_container(container)):
            if not await self._remove(deleted, name, take, note):
                return False
        await self._release(deleted, container)
        if not await self._remove(deleted, container, take, note):
            return False
        await self._store.unlist_container(account, row)
        return True

    async def _is_empty(self, account: str, container: bytes) -> bool:
        """Whether a majority lists nothing in a container."""
        try:
            page = await self._store.containers.list_objects(account, container, ListQuery(limit=1))
        except NoSuchContainer:
            return True
        return not page.items and not page.container.consistency.degraded

    async def _remove(self, deleted: DeletedAccount, container: bytes, take: Take, note: Note) -> bool:
        """Empty a container and delete it; False where something was put into it meanwhile."""
        await self._empty(deleted, container, take, note)
        try:
            await self._store.delete_container(deleted.account, container, partial(self._confirm, deleted))
        except NoSuchContainer:
            return True
        except ContainerNotEmpty:
            return False
        return True

    async def _empty(self, deleted: DeletedAccount, container: bytes, take: Take, note: Note) -> None:
        """Delete every object of a container. Raises StoreError where one could not be deleted."""
        key = container_key(deleted.account, container)
        marker = b""
        failures: list[StoreError] = []

        async def delete(row: Row) -> None:
            await take()
            try:
                await self._delete(deleted, container, row)
            except StoreError as error:
                failures.append(error)
            else:
                note(1, 0)

        while rows := await self._store.list_rows(CONTAINER, key, ListQuery(marker=marker, limit=PAGE)):
            await self._confirm(deleted)
            await for_each(rows, delete, CONCURRENCY)
            if failures:
                raise failures[0]
            marker = rows[-1].name

    async def _as_it_is(self, deleted: DeletedAccount, target: ObjectName) -> Conditions:
        """Conditions that only the deleted account's object of this name meets. Raises Unavailable."""
        entry = (await find_version(self._store.cluster, target.key, data=False)).entry
        await self._confirm(deleted)
        return Conditions(if_state=(0, 0) if entry is None else (entry.timestamp, entry.meta_timestamp))

    async def _delete(self, deleted: DeletedAccount, container: bytes, row: Row) -> None:
        account = deleted.account
        try:
            target = ObjectName(account, container, row.name)
            reusable = not internal(container) or container.startswith(_WHITEOUTS)
            conditions = await self._as_it_is(deleted, target) if reusable else NO_CONDITIONS
            kept = not internal(container) and await self._store.containers.versioning(target)
            archived = self._store.containers.last_settings(target).archive is not None
            await self._store.delete_object(*target, conditions, version=NULL if kept or archived else None)
        except NoSuchContainer:
            return
        except NoSuchObject:
            version = row.timestamp, row.sub_timestamp + 1
            await self._store.put_row(account, container, row.name, *version, 0, b"", deleted=True)
