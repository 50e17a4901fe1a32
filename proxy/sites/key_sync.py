"""Brings one key up to date at a target: read its history, plan, act, and record each step in the ledger.

Changes, retries and the comparison all come here. So a step that is repeated, or that a crash has left half done, needs
no code of its own.

Invariant: `sync` raises unless each version that it looked at is at the target, as far as is known.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Final

from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.history import is_on_primaries, read_changed, read_history
from proxy.sites.plan import History, Item, SyncPlan, came_from, headers_digest, keep_shared_copies, plan, wanted
from proxy.sites.target import Listed, Target, copy_of, doubted
from proxy.sites.upload import Stored
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import NoSuchObject, Provenance, StoreError, Unavailable
from proxy.store.replica_marks import REPLICA_UPDATE, bucket_id, locks_of, pack_provenance
from proxy.store.sites.changes import Change, ChangeKind
from proxy.store.sites.ledger import Copy, Ledger
from proxy.store.version_names import NULL
from storage_node.timestamp import microseconds

LOST: Final = "the target has deleted or replaced it; run `ringstead bucket compare --repair`"


class KeySync:
    """The keys of one link. `confirm` runs before each deletion, and raises if the link has changed.

    `gather` waits until several keys can write their rows together.
    """

    def __init__(
        self,
        link: Link,
        ledger: Ledger,
        target: Target,
        confirm: Callable[[], Awaitable[None]],
        gather: Callable[[], Awaitable[None]],
    ) -> None:
        self._gather = gather
        self._link = link
        self._ledger = ledger
        self._target = target
        self._confirm = confirm

    async def sync(
        self, key: bytes, changes: Sequence[Change] = (), listed: Listed | None = None, *, whole: bool = False
    ) -> None:
        """Follow `changes`, or look at all versions. `listed` is what a listing of the target has.

        `whole`: look at all versions in spite of `changes`. Raises SiteError, StoreError.
        """
        target = self._target
        store, name = target.store, target.name_of(key)
        unseen = [change for change in changes if not await is_on_primaries(store, name, change)]
        if target.state.id and changes and not whole and all(change.kind != ChangeKind.DELETED for change in changes):
            history = await read_changed(store, self._ledger, name, changes)
        else:
            history = await read_history(store, self._ledger, name, changes, whole=whole)
        if obstacle := target.key_obstacle(key):
            await self._refuse(key, history, obstacle)
        else:
            if listed is not None:
                await self._find_lost(key, history, listed)
            await self._carry_out(key, history)
        if unseen:
            raise SiteError("a change has not moved from handoffs to its primaries yet; it will be retried")

    def _plan(self, key: bytes, history: History) -> SyncPlan:
        return plan(self._link, key, history, self._target.state, versioned=bool(self._target.source.versioning))

    async def _carry_out(self, key: bytes, history: History) -> None:
        target, steps, refusals = self._target, self._plan(key, history), list[Exception]()
        for item in steps.adopt:
            unchanged = item.info.meta_timestamp <= item.info.timestamp
            refusals += await self._record(key, item, copy_of(item, Stored("", item.info.etag), current=unchanged))
        if steps.send:
            refusals += await self._send(key, steps.send, history)
        for item in steps.update:
            assert item.copy is not None
            refusals += await self._update(key, item if item.copy.updated else self._as_changed_now(item), item.copy)
        if not target.state.id and target.state.versioning and any(NULL in copy.remote_ids for copy in steps.delete):
            keep_shared_copies(steps, await read_history(target.store, self._ledger, target.name_of(key), whole=True))
        refusals += await self._remove(key, steps)  # last, so that a key is not left without any version
        if refusals:
            raise refusals[0]

    async def _refuse(self, key: bytes, history: History, obstacle: str) -> None:
        """Send no request for this key. An earlier release may have copied it, perhaps over another key.

        So the row of a live version is in doubt. It stays, because only a row shows that a deletion is due.
        """
        steps = self._plan(key, history)
        deletions, items = [*steps.delete, *steps.cover], wanted(self._link, key, history)
        if deletions and await self._is_listed(key, versions=bool(steps.delete and self._target.state.versioning)):
            raise SiteError("a deletion of this key could hit another object at the target; delete it there yourself")
        for copy in (*steps.forget, *deletions):
            await self._ledger.forget(key, copy.version)
        for item in items:
            if item.copy is not None:
                await self._doubt(key, item, item.copy)
        if items:
            raise SiteError(obstacle)

    async def _is_listed(self, key: bytes, *, versions: bool) -> bool:
        """Whether the target lists this key.

        It asks for two rows. For a page of one, MinIO looks the prefix up as a key, and so finds the other object.
        """
        try:
            async with aclosing(self._target.client.rows(key, versions=versions, page=2)) as rows:
                row = await anext(rows, None)
        except RemoteError as error:
            if error.status != 400:  # MinIO refuses such a prefix
                raise
            return False
        return row is not None and row.key.encode() == key

    def _as_changed_now(self, item: Item) -> Item:
        """The item for a repair (`mark_outdated`), which has to win over a later change at the target."""
        source, now = self._target.source, self._target.store.cluster.clock.stamp()
        mark = pack_provenance(Provenance(now, (bucket_id(source.account, source.container, source.created),)))
        return replace(item, info=replace(item.info, metadata={**item.info.metadata, REPLICA_UPDATE: mark}))

    async def _find_lost(self, key: bytes, history: History, listed: Listed) -> None:
        """Have lost copies sent again.

        Not so a version that came from the target, that somebody has written over there, or whose deletion there is
        still being replicated. Its row stays in doubt.
        """
        target = self._target
        for item in target.expected(key, wanted(self._link, key, history)):
            is_theirs = came_from(target.state, item.info)
            copy = item.copy or (doubted(target.state, item, None) if is_theirs else None)
            if copy is None or copy.refill_permit or target.lists(copy, listed) or await target.has(key, item, copy):
                continue
            # First, so that the copy does not count as done if the target fails to answer below.
            history.copies[item.version] = await self._doubt(key, item, copy)
            null = None if target.state.versioning else listed.get(NULL)
            # An older object there means that the target was restored to an earlier state.
            is_replaced = null is not None and null.modified_us >= microseconds(item.written)
            if is_theirs or is_replaced or await target.is_deleting(key, item):
                continue
            await self._ledger.forget(key, item.version)
            del history.copies[item.version]

    async def _remove(self, key: bytes, steps: SyncPlan) -> list[Exception]:
        """A deletion that does not succeed is noted in the ledger, because its tombstone may not last."""
        refusals: list[Exception] = []
        for copy in steps.forget:
            await self._ledger.forget(key, copy.version)
        for copy in (*steps.delete, *steps.cover):
            await self._confirm()
            done = True
            try:
                if steps.cover:
                    await self._target.cover(key, copy)
                else:
                    done = await self._target.delete(key, copy)
            except RemoteError as error:
                if not error.status:
                    raise
                done = False
                refusals.append(error)
            if done:
                await self._ledger.forget(key, copy.version)
            elif not copy.deleted:
                await self._ledger.record(key, copy._replace(deleted=True))
        return refusals

    async def _send(self, key: bytes, items: Sequence[Item], history: History) -> list[Exception]:
        """A version that is refused for good does not hold up the later ones."""
        target, refusals, lost = self._target, list[Exception](), list[Exception]()
        found, current_etag = await target.find(key, items, history)
        sequence = max((copy.sequence for copy in history.copies.values()), default=0)
        for index, item in enumerate(items):
            if index < len(found):
                copy = found[index]
            elif not target.state.id and 0 < index == len(refusals) and _has_its_headers(item):
                assert item.copy is not None
                copy = item.copy  # the newest version, which nothing has covered after all
            else:
                try:
                    copy = await target.send(key, item, current_etag)
                except NoSuchObject:
                    continue
                except (SiteError, StoreError) as error:
                    if isinstance(error, Unavailable) or (isinstance(error, RemoteError) and error.transient):
                        raise
                    refusals.append(error)
                    continue
                current_etag = copy.remote_etag
            sequence = max(sequence + 1, target.store.now_us())
            if item is items[-1]:
                await self._gather()
            lost += await self._record(key, item, copy._replace(sequence=sequence))
        return refusals + lost

    async def _record(self, key: bytes, item: Item, copy: Copy) -> list[Exception]:
        if copy.updated != item.info.meta_timestamp:
            return await self._update(key, replace(item, copy=None), copy)
        await self._ledger.record(key, copy)
        return []

    async def _update(self, key: bytes, item: Item, copy: Copy) -> list[Exception]:
        """A copy that is gone is not sent again here, because its deletion may be on its way back."""
        target, info = self._target, item.info
        is_theirs = came_from(target.state, info)
        # The update of a delete marker, or of a version that came from there, may send no request that would tell.
        if copy.in_doubt and (is_theirs or info.delete_marker) and not await target.has(key, item, copy):
            return await self._lost(key, item, copy)
        if info.delete_marker or await target.update(key, item, copy):
            current = copy._replace(updated=info.meta_timestamp, locks=locks_of(info.metadata))
            await self._ledger.record(key, current._replace(remote_ids=("",)) if is_theirs else current)
        elif not await target.has(key, item, copy):
            return await self._lost(key, item, copy)
        return []  # if another write there has the same bytes, the version stays PENDING

    async def _lost(self, key: bytes, item: Item, copy: Copy) -> list[Exception]:
        await self._doubt(key, item, copy)
        return [SiteError(LOST)]

    async def _doubt(self, key: bytes, item: Item, copy: Copy) -> Copy:
        marked = doubted(self._target.state, item, copy)
        if marked != item.copy:
            await self._ledger.record(key, marked)
        return marked


def _has_its_headers(item: Item) -> bool:
    return item.copy is not None and item.copy.headers_digest == headers_digest(item.info)
