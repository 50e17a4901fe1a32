"""Brings one key up to date at a target: read its history, plan, act, and record each step in the ledger.

Changes, retries and the comparison all come here. So a step that is repeated, or that a crash has left half done, needs
no code of its own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

from proxy.migration.history import SourceRow
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.history import is_on_primaries, read_changed, read_history
from proxy.sites.plan import History, Item, Plan, came_from, headers_digest, keep_shared_copies, plan, wanted
from proxy.sites.target import Target, copy_of
from proxy.sites.upload import Stored
from proxy.store.model import NoSuchObject, Provenance, StoreError, Unavailable
from proxy.store.replica_marks import REPLICA_UPDATE, bucket_id, locks_of, pack_provenance
from proxy.store.site_rules import Link
from proxy.store.sites.changes import Change, Kind
from proxy.store.sites.ledger import Copy, Ledger
from proxy.store.version_names import NULL
from storage_node.timestamp import microseconds

Listed: TypeAlias = Mapping[str, SourceRow]
"""One key's rows, by version id."""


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
        if target.state.id and changes and not whole and all(change.kind != Kind.DELETED for change in changes):
            history = await read_changed(store, self._ledger, name, changes)
        else:
            history = await read_history(store, self._ledger, name, changes, whole=whole)
        if listed is not None:
            await self._forget_lost(key, history, listed)
        steps = plan(self._link, key, history, target.state, versioned=bool(target.source.versioning))
        for item in steps.adopt:
            unchanged = item.info.meta_timestamp <= item.info.timestamp
            await self._record(key, item, copy_of(item, Stored("", item.info.etag), current=unchanged))
        refusals = await self._send(key, steps.send, history) if steps.send else []
        for item in steps.update:
            assert item.copy is not None
            await self._update(key, item if item.copy.updated else self._as_changed_now(item), item.copy)
        if not target.state.id and target.state.versioning and any(NULL in copy.remote_ids for copy in steps.delete):
            keep_shared_copies(steps, await read_history(store, self._ledger, name, (), whole=True))
        refusals += await self._remove(key, steps)  # last, so that a key is not left without any version
        if refusals:
            raise refusals[0]
        if unseen:
            raise SiteError("a change has not moved from handoffs to its primaries yet; it will be retried")

    def _as_changed_now(self, item: Item) -> Item:
        """For a repair (`mark_outdated`), which has to win over a later change at the target."""
        source, now = self._target.source, self._target.store.cluster.clock.stamp()
        mark = pack_provenance(Provenance(now, (bucket_id(source.account, source.container, source.created),)))
        return replace(item, info=replace(item.info, metadata={**item.info.metadata, REPLICA_UPDATE: mark}))

    async def _forget_lost(self, key: bytes, history: History, listed: Listed) -> None:
        """The listing may be older than a copy, and MinIO does not list every key. So a HEAD decides."""
        target = self._target
        for item in wanted(self._link, key, history):
            if item.copy is None or came_from(target.state, item.info):
                continue
            version_id, null = target.ids_of(item.copy)[-1], listed.get(NULL)
            if null is not None and not item.version and null.etag in (item.info.etag, item.copy.remote_etag):
                continue
            if null is not None and not target.state.versioning:
                lost = null.modified_us < microseconds(item.written)  # the target was restored to an earlier state
            else:
                lost = version_id not in listed and (not version_id or await target.head(key, version_id) is None)
            if lost:
                await self._ledger.forget(key, item.version)
                del history.copies[item.version]

    async def _remove(self, key: bytes, steps: Plan) -> list[Exception]:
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
        target, refusals = self._target, list[Exception]()
        found, current_etag = await target.find(key, items, history)
        sequence = max((copy.sequence for copy in history.copies.values()), default=0)
        for index, item in enumerate(items):
            if index < len(found):
                copy = found[index]
            elif 0 < index == len(refusals) and item.copy and item.copy.headers_digest == headers_digest(item.info):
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
            await self._record(key, item, copy._replace(sequence=sequence))
        return refusals

    async def _record(self, key: bytes, item: Item, copy: Copy) -> None:
        if copy.updated == item.info.meta_timestamp:
            await self._ledger.record(key, copy)
        else:
            await self._update(key, item, copy)

    async def _update(self, key: bytes, item: Item, copy: Copy) -> None:
        info = item.info
        found = info.delete_marker or await self._target.update(key, item, copy)
        if not found and not came_from(self._target.state, info):
            return  # deleted or replaced there: it stays PENDING, and the next comparison decides
        await self._ledger.record(key, copy._replace(updated=info.meta_timestamp, locks=locks_of(info.metadata)))
