"""Containers: their own state, and the listings of what is in them.

Problem: create, describe, list and delete containers with a majority of their replicas, such that a client sees at once
what it has done, whichever proxy it asks next.

Idea: a container is a catalog (proxy.store.listings.catalogs) whose rows are its objects; one that exists is a live row in
its account, which is created with its first container.

Deleting a container is two steps, look, then delete, since "empty" must hold on a majority; a row that arrives in between
brings the container back.

A container may be deleted and another one created under its name. An object without a row, which a proxy that crashed left
in the first, must not appear in the second. So an object says when its container was created (proxy.store.entry). Where
that is earlier than the creation of today's container, the rows decide: an acknowledged object has one, since no container
is deleted while it holds any, and a deletion that failed half-way leaves the container with a later creation. An object
without a row was left by an earlier container, and is treated as missing (`check_home`).

A container's settings (proxy.store.bucket_settings.settings) are *confirmed* by a read from a majority of its primaries, for
`CACHE_S` from the moment that read began. A minority may have missed a change, so its answer confirms nothing. It is kept
only as "last seen", for the owner's degraded reads. Internal containers have no settings, and any answer confirms that they
exist.

Invariants:
- `cached_settings`, `settings` and `versioning` give only confirmed settings, unless the caller asks for `stale` ones.
  They include every change that was acknowledged more than `CACHE_S` before the call, or recalled since
  (proxy.store.replicas.recalls).
- Where too few devices answer to tell which container an object belongs to, it is treated as existing.
- Internal containers (proxy.store.names) have no row in their account, so that no listing or total shows them.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import trio

from proxy.store.bucket_settings.settings import ENABLED, ContainerSettings, parse
from proxy.store.cache import ENTRIES_MAX, remember
from proxy.store.entry import listed_objects
from proxy.store.listings.catalogs import ROW_SUCCESS, Catalogs, catalogs_in, is_live, items_of
from proxy.store.listings.listing import rows_in
from proxy.store.listings.object_page import ObjectPage
from proxy.store.listings.pending.entries import has_pending
from proxy.store.model import (
    Consistency,
    ContainerInfo,
    ContainerNotEmpty,
    ListedObject,
    ListedPrefix,
    ListQuery,
    Metadata,
    NoSuchContainer,
    NoSuchObject,
    ObjectListing,
    Overwritten,
    StoreError,
    Unavailable,
)
from proxy.store.names import ACCOUNT, CONTAINER, ObjectName, account_key, container_key, internal
from proxy.store.replicas.cluster import Placement
from proxy.store.replicas.newest import find_version
from proxy.store.replicas.quorum import Confirm, WriteResult, read, shortage, write, write_together
from proxy.store.version_names import own_name, versions_container
from storage_node.device.files.catalog import FIRST_CREATED, listed_policy
from storage_node.device.reads.stored_rows import StoredRows
from storage_node.wire.operations import (
    Answer,
    Catalog,
    CommonPrefix,
    FoundCatalog,
    FoundRows,
    GetCatalog,
    ListRows,
    PutCatalog,
    PutRow,
    Row,
    Status,
)

CACHE_S = 5.0
"""How long a read from a majority confirms a container and its settings. The devices check again with each row."""
HOME_CACHE_S = 1.0
"""Like `CACHE_S`, for reads of its objects, which ask whether it is still the container that they were written to."""
READS_MAX = 8
"""Reads in a row that recalls may overtake. One change brings a recall from each primary."""
SETTLE_S = (0.005, 0.02, 0.05, 0.1, 0.2, 0.4)
"""Waits between looks at a container that is empty by the newest rows, but not at every replica yet."""


class Containers:
    def __init__(self, catalogs: Catalogs) -> None:
        self.catalogs = catalogs
        self.cluster = catalogs.cluster
        self._cache: OrderedDict[tuple[str, bytes], tuple[float, ContainerSettings]] = OrderedDict()
        """When the read began that confirmed each (minus infinity: none did), and its settings. The oldest come first."""
        self.watched: set[bytes] = set()
        """The names of those that were seen with access logs or notifications, in any account."""
        self.with_cors: set[bytes] = set()
        """The names of those that were seen with CORS rules, in any account."""
        self._home_cache: dict[tuple[str, bytes], tuple[float, int, bool]] = {}
        """The reads' cache: until when an entry counts; the creation, 0 if unknown; whether it has versions."""
        self.initial_metadata: Callable[[Metadata], Awaitable[Metadata]] | None = None
        """Adds the cluster's defaults to the metadata of a client's new container."""
        self.cluster.cached_settings.caches.add(self)

    async def create_container(
        self, account: str, container: bytes, metadata: Metadata, *, only_if_new: bool = False
    ) -> bool:
        """Create a container, or merge metadata into it unless `only_if_new`; True if it is new."""
        key = container_key(account, container)
        reading = self.cluster.cached_settings.begin_read(key)
        find = self.catalogs.find_settings if internal(container) else self.catalogs.find_created
        catalog, consistency = await find(CONTAINER, key)
        new = catalog is None or not is_live(catalog)
        if only_if_new and consistency.degraded:
            raise Unavailable("too few devices that should know this container answer; retry")
        if only_if_new and not new:
            metadata = {}
        # After a degraded read the container may exist after all, and defaults would replace its settings.
        if new and self.initial_metadata is not None and not internal(container) and not consistency.degraded:
            metadata = await self.initial_metadata(metadata)
        if new or metadata:
            put = self.catalogs.put_settings if metadata and not internal(container) else self.catalogs.put_catalog
            await put(CONTAINER, key, metadata, create=True)
            if not new and not internal(container):
                await self.catalogs.announce(account, container)
            reading = self.cluster.cached_settings.begin_read(key)
            catalog, consistency = await self.catalogs.find_settings(CONTAINER, key)
            if catalog is None or not is_live(catalog):
                raise Unavailable("the container was deleted by another client while it was created; retry")
        assert catalog is not None
        created = catalog.created_timestamp  # of several who create it at once the first one's
        if not internal(container):
            policy = listed_policy(catalog.meta)
            await self._put_account_row(account, container, created, deleted=False, only_if_new=not new, policy=policy)
        self._learn(account, container, _container_info(catalog, consistency), reading.began_s)
        return new

    async def head_container(self, account: str, container: bytes, *, totals: bool = True) -> ContainerInfo:
        """A container's totals and metadata, perhaps degraded. Raises NoSuchContainer, Unavailable.

        Without `totals` these are approximate, and no object is asked about its pending entry.
        """
        key = container_key(account, container)
        find = self.catalogs.find_totals if totals else partial(self.catalogs.find_settings, CONTAINER)
        for _ in range(READS_MAX):
            reading = self.cluster.cached_settings.begin_read(key)
            catalog, consistency = await find(key)
            if not reading.recalled:
                break
        if catalog is not None and has_pending(key, (catalog,)):
            catalog = catalog._replace(row_count=catalog.object_count)
        info = _visible_container(catalog, consistency)
        self._learn(account, container, info, reading.began_s)
        return info

    async def confirmed_container(self, account: str, container: bytes) -> ContainerInfo:
        """`head_container` for a caller that acts on the metadata: raises Unavailable without a majority."""
        info = await self.head_container(account, container, totals=False)
        if info.consistency.degraded:
            raise Unavailable("too few devices that should know this container's settings answer; retry")
        return info

    async def update_container(self, account: str, container: bytes, changes: Mapping[str, str]) -> None:
        """Merge metadata; an empty value removes its item. Raises NoSuchContainer, Unavailable."""
        if not await self.catalogs.put_settings(CONTAINER, container_key(account, container), changes, create=False):
            raise NoSuchContainer("the container does not exist")
        if not internal(container):
            await self.catalogs.announce(account, container)
        try:
            await self.confirmed_container(account, container)  # so that the change is felt here at once
        except StoreError:
            self.expire(account, container)

    async def delete_container(self, account: str, container: bytes, confirm: Confirm | None = None) -> None:
        """Delete a container without objects or versions. Raises NoSuchContainer, ContainerNotEmpty.

        `confirm`: see `Catalogs.delete_catalog`.
        """
        info = await self.confirmed_container(account, container)
        await self._until_empty(account, container)
        if not internal(container):
            with suppress(NoSuchContainer):
                await self.delete_container(account, versions_container(container), confirm)
        self.forget_container(account, container)
        restored = {FIRST_CREATED: str(info.timestamp), **info.metadata}
        key = container_key(account, container)
        self.cluster.observe(key, info.meta_timestamp)  # an item later than the deletion would outlive it
        timestamp = await self.catalogs.delete_catalog(
            CONTAINER, key, restored, info.timestamp, confirm, info.meta_timestamp
        )
        if not timestamp:
            raise ContainerNotEmpty("an object has just been stored in the container")
        await self.catalogs.announce(account, container)
        if not internal(container):
            await self._put_account_row(account, container, timestamp, deleted=True, only_if_new=False)

    async def unlist_container(self, account: str, row: Row) -> None:
        """Take a container that is gone out of its account's listing, where whoever deleted it did not come to that."""
        catalog = await self.catalogs.certain_catalog(CONTAINER, container_key(account, row.name))
        if catalog is not None and is_live(catalog):
            return
        timestamp = max(row.timestamp + 1, catalog.deleted_timestamp if catalog is not None else 0)
        await self._put_account_row(account, row.name, timestamp, deleted=True, only_if_new=False)

    async def _until_empty(self, account: str, container: bytes) -> None:
        """Wait until every replica at hand says that the container is empty. Raises ContainerNotEmpty, Unavailable.

        A minority's word is not enough: what was acknowledged may be in the rows of the others, and the deleter would be
        told that it is gone, until replication undoes the deletion.

        Deletions that a majority has acknowledged may be on their way to the last replica for some milliseconds; a
        replica whose device is dead stays behind, and is not waited for longer than SETTLE_S.
        """
        key = container_key(account, container)
        placement = self.cluster.place(key)
        operation = GetCatalog(CONTAINER, placement.hash, key)
        for delay_s in SETTLE_S:
            answers, degraded = await read(self.cluster, placement, lambda _: operation, everyone=True)
            if degraded:
                raise Unavailable("too few devices that should know what is in this container answer; retry")
            found = [a.catalog for _, a in answers if isinstance(a, FoundCatalog) and a.catalog is not None]
            if not any(catalog.row_count for catalog in found):
                return
            listing = await self.list_objects(account, container, ListQuery(limit=1))
            if listing.items:
                raise ContainerNotEmpty("the container still holds objects")
            if has_pending(key, found):
                if listing.container.consistency.degraded:
                    raise Unavailable("too few devices that should have this container's latest objects answer; retry")
                pending = self.catalogs.pending
                # Waiting out a lease is slow, so it is done once, just before the last attempt.
                await (pending.clear_abandoned if delay_s == SETTLE_S[-2] else pending.clear_finished)(key)
            await trio.sleep(delay_s)

    async def list_objects(self, account: str, container: bytes, query: ListQuery) -> ObjectListing:
        """A page of a container's objects. Raises NoSuchContainer."""
        key = container_key(account, container)
        catalog, consistency, rows, truncated = await self.catalogs.page_of(CONTAINER, key, query)
        info = _visible_container(catalog, consistency)
        items = _listed(rows)
        last = rows[-1] if rows else None
        marker = b"" if last is None else last.prefix if isinstance(last, CommonPrefix) else last.name
        return ObjectListing(info, items, truncated, marker)

    async def ensure_container(self, account: str, container: bytes) -> None:
        """Raise NoSuchContainer unless the container exists, or was seen to exist a few seconds ago."""
        cached = self._cache.get((account, container))
        if cached is None or self.cluster.monotonic() > cached[0] + CACHE_S:
            await self.head_container(account, container, totals=False)

    def cached_settings(self, account: str, container: bytes, now_s: float | None = None) -> ContainerSettings | None:
        """The settings of a container that a majority confirmed in the last seconds; None if none did."""
        cached = self._cache.get((account, container))
        if cached is None or (self.cluster.monotonic() if now_s is None else now_s) > cached[0] + CACHE_S:
            return None
        return cached[1]

    def lease(self, account: str, container: bytes) -> tuple[float, int]:
        """Return what `has_lapsed` needs: until when `cached_settings` gives what it gives now, and the number of recalls
        so far.
        """
        cached = self._cache.get((account, container))
        return -math.inf if cached is None else cached[0] + CACHE_S, self.cluster.cached_settings.recall_count

    def has_lapsed(self, lease: tuple[float, int]) -> bool:
        """Whether the settings of a `lease` have expired, or may have been recalled."""
        return self.cluster.monotonic() > lease[0] or self.cluster.cached_settings.recall_count != lease[1]

    async def settings(self, account: str, container: bytes, *, stale: bool = False) -> ContainerSettings:
        """The settings of a container, read now from a majority. Raises NoSuchContainer, Unavailable.

        `stale`: without a majority, the settings as they were last seen, or the defaults. The devices are then asked once
        a second, so that not every reader waits for them.
        """
        place = (account, container)
        home = self._home_cache.get(place)
        if stale and home is not None and not home[1] and self.cluster.monotonic() <= home[0]:
            return self._last_seen(place)
        try:
            await (self.head_container if internal(container) else self.confirmed_container)(account, container)
        except Unavailable:
            if not stale:
                raise
            if self.cached_settings(account, container) is None:
                remember(self._home_cache, place, (self.cluster.monotonic() + HOME_CACHE_S, 0, False))
        return self._last_seen(place)

    async def versioning(self, target: ObjectName) -> str:
        """What the container says of versions (see `ContainerSettings`), also where this is a version itself.

        Raises NoSuchContainer, Unavailable.
        """
        account, container, _ = target
        if internal(container):
            account, container, _ = own_name(target)
            if internal(container):
                return ""
        settings = self.cached_settings(account, container)
        return (settings or await self.settings(account, container)).versioning

    async def check_replaceable(self, target: ObjectName, archived: bool = False) -> None:
        """Raise Unavailable unless settings that are confirmed right now let a write replace what this name holds.

        Await nothing between this and sending the write. Versions and internal objects always pass.
        `archived`: as in `Conditions`.
        """
        account, container, _ = target
        if internal(container):
            return
        settings = self.cached_settings(account, container) or await self._confirmed(account, container)
        if settings.versioning == ENABLED or (settings.archive is not None and not archived):
            raise Unavailable("the container's versioning was changed during this request; retry")

    async def check_no_object_lock(self, target: ObjectName) -> None:
        """Check, like `check_replaceable`, for a version that is deleted without taking its lock."""
        account, container, _ = own_name(target)
        if (await self._confirmed(account, container)).object_lock is not None:
            raise Unavailable("the container's object lock was enabled during this request; retry")

    async def _confirmed(self, account: str, container: bytes) -> ContainerSettings:
        settings = self.cached_settings(account, container)
        if settings is None:
            await self.settings(account, container)
            settings = self.cached_settings(account, container)
            if settings is None:
                raise Unavailable("the container's settings could not be confirmed in time; retry")
        return settings

    def last_settings(self, target: ObjectName) -> ContainerSettings:
        """What was read last of a container's settings, also where `target` is a version in it."""
        account, container, _ = own_name(target)
        return self._last_seen((account, container))

    def _last_seen(self, place: tuple[str, bytes]) -> ContainerSettings:
        cached = self._cache.get(place)
        return cached[1] if cached is not None else ContainerSettings(*place)

    def container_timestamp(self, account: str, container: bytes) -> int:
        """The creation timestamp of a container that was seen lately; 0 if it was not."""
        cached = self._cache.get((account, container))
        return cached[1].created if cached is not None else 0

    def plain_home(self, account: str, container: bytes) -> int:
        """The creation timestamp of a container without versions that was seen in the last second; else 0.

        All that the usual read needs of `cached_settings` and `is_home`, in one look-up.
        """
        cached = self._home_cache.get((account, container))
        return 0 if cached is None or cached[2] or self.cluster.monotonic() > cached[0] else cached[1]

    def is_home(self, account: str, container: bytes, home: int) -> bool:
        """Whether an object that was written to the container created at `home` is in today's, as far as is known here."""
        cached = self._home_cache.get((account, container))
        return cached is not None and 0 < cached[1] <= home and self.cluster.monotonic() <= cached[0]

    async def check_home(self, target: ObjectName, timestamp: int, home: int) -> bool:
        """Raise NoSuchObject, NoSuchContainer for an object of that version that an earlier container of the name left.

        `home`: the creation timestamp of the container that it was written to. False: too few devices answer to tell.
        Raises Overwritten if the object may be an orphan, and a later write has replaced it and its row.
        """
        account, container, _ = target
        cached = self._home_cache.get((account, container))
        if cached is not None and not cached[1] and self.cluster.monotonic() <= cached[0]:
            return False
        gone: NoSuchContainer | None = None
        try:
            info = await self.head_container(account, container, totals=False)
            if home >= info.timestamp:
                return not info.consistency.degraded or self.cached_settings(account, container) is not None
        except NoSuchContainer as error:
            gone = error
        except Unavailable:
            remember(self._home_cache, (account, container), (self.cluster.monotonic() + HOME_CACHE_S, 0, False))
            return False
        try:
            rows, degraded = await self.rows_of(target)
            has_later_row = any(row.timestamp > timestamp for row in rows)
            now = await find_version(self.cluster, target.key, data=False, newest=True) if has_later_row else None
        except Unavailable:
            return False
        if now is not None:
            if now.entry is not None and now.entry.timestamp > timestamp:
                raise Overwritten("the object was replaced meanwhile; retry")
            return not now.degraded
        if _lists(rows, timestamp):
            return True
        if degraded:
            return False
        raise gone or NoSuchObject("the object does not exist")

    async def rows_of(self, target: ObjectName) -> tuple[list[Row], bool]:
        """An object's rows on a majority, tombstones and pending entries included, and whether too few answered.

        Raises Unavailable.
        """
        key = container_key(target.account, target.container)
        placement = self.cluster.place(key)
        question = row_question(placement.hash, key, target.name)
        answers, degraded = await read(self.cluster, placement, lambda _: question)
        rows = rows_in(answer for _, answer in answers)
        found = catalogs_in(answers)
        if has_pending(key, found):
            resolved = await self.catalogs.pending.resolve(key, target.name)
            return [*rows, *resolved.rows.values()], degraded or resolved.degraded
        if not degraded and len({catalog.digest for catalog in found}) > 1:
            # One replica may have answered before the row arrived, and another after its entry was removed.
            answers, degraded = await read(self.cluster, placement, lambda _: question)
            rows += rows_in(answer for _, answer in answers)
        return rows, degraded

    def forget_container(self, account: str, container: bytes) -> None:
        """A device said that the container is not there: look again next time."""
        self._cache.pop((account, container), None)
        self._home_cache.pop((account, container), None)

    def expire(self, account: str, container: bytes) -> None:
        """Look again next time, but keep the settings for the writes that are under way (`last_settings`)."""
        place = (account, container)
        if place in self._cache:
            self._cache[place] = (-math.inf, self._cache[place][1])
        self._home_cache.pop(place, None)

    def drop(self, key: bytes) -> None:
        """Obey a recall: `expire` the container with this key, and its listing of versions; with b"", all."""
        account, _, container = key[1:].partition(b"/")
        named = [(account.decode(errors="replace"), each) for each in (container, versions_container(container))]
        for place in named if key else list(self._cache):
            self.expire(*place)

    async def put_row(
        self,
        account: str,
        container: bytes,
        name: bytes,
        timestamp: int,
        sub_timestamp: int,
        size_bytes: int,
        payload: bytes,
        *,
        deleted: bool = False,
    ) -> bool:
        """List an object (or its deletion) on a majority; True where handoffs were needed. Raises NoSuchContainer."""
        target = ObjectName(account, container, name)
        return (await self.write_row(target, timestamp, sub_timestamp, size_bytes, payload, deleted=deleted)).degraded

    async def write_row(
        self,
        target: ObjectName,
        timestamp: int,
        sub_timestamp: int,
        size_bytes: int,
        payload: bytes,
        *,
        deleted: bool = False,
    ) -> WriteResult:
        """Write a row like `put_row`.

        `replaced_timestamp` of the result is later than `timestamp` where a later row stands already.
        """
        cluster = self.cluster
        account, container, _ = target
        placement, row = self._row(target, timestamp, sub_timestamp, size_bytes, payload, deleted)
        result = await write(cluster, placement, row, ROW_SUCCESS)
        if result.applied >= placement.need:
            return result
        if Status.NO_CATALOG in result.statuses:
            self.expire(account, container)
            return await self._settle_no_catalog(account, container, placement, row)
        raise shortage(result.statuses, result.detail, result.applied, placement.need)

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
        """`write_row` for two listings at once, of which the second may be told of a deletion.

        The second competes with other rows by `second_timestamp`, which is no later, and shows `timestamp` all the same.
        """
        rows = [
            self._row(first, timestamp, 0, size_bytes, payload, False),
            self._row(
                second, second_timestamp, timestamp, size_bytes, b"" if second_deleted else payload, second_deleted
            ),
        ]
        one, other = await write_together(self.cluster, rows, ROW_SUCCESS)
        if one.applied < rows[0][0].need:
            one = await self.write_row(first, timestamp, 0, size_bytes, payload)
        if other.applied < rows[1][0].need:
            payload = rows[1][1].payload
            other = await self.write_row(
                second, second_timestamp, timestamp, size_bytes, payload, deleted=second_deleted
            )
        return one, other

    async def is_deleted(self, target: ObjectName) -> bool:
        """Whether its container is gone, by a deletion that can't be undone any more."""
        try:
            catalog = await self.catalogs.settled_catalog(CONTAINER, container_key(target.account, target.container))
        except Unavailable:
            return False
        return catalog is not None and not is_live(catalog)

    async def take_back_row(self, target: ObjectName, timestamp: int) -> None:
        """Delete the refused row of a write whose object was taken back. Any later row stays.

        A device that missed the container's deletion may have taken the row, and replication would copy it into the next
        container of that name. The tombstone is sent as a replica's, which deleted containers accept too. It needs no
        majority: replication spreads it from any device that took it.
        """
        # Only the sub-timestamp is later, because `timestamp + 1` may belong to another writer.
        placement, row = self._row(target, timestamp, timestamp + 1, 0, b"", deleted=True)
        await write(self.cluster, placement, row._replace(replica=True), ROW_SUCCESS)

    def _row(
        self, target: ObjectName, timestamp: int, sub_timestamp: int, size_bytes: int, payload: bytes, deleted: bool
    ) -> tuple[Placement, PutRow]:
        """A row, and where it belongs."""
        placement = self.cluster.place(container_key(target.account, target.container))
        row = PutRow(CONTAINER, placement.hash, target.name, timestamp, sub_timestamp, deleted, 1, size_bytes, payload)
        return placement, row

    async def _settle_no_catalog(
        self, account: str, container: bytes, placement: Placement, row: PutRow
    ) -> WriteResult:
        """Some device does not hold the container. If a majority does, give the container to those that lack it.

        Raises as `put_row`.
        """
        key = container_key(account, container)
        catalog, consistency = await self.catalogs.find_catalog(CONTAINER, key)
        _visible_container(catalog, consistency)
        assert catalog is not None
        copy = PutCatalog(CONTAINER, placement.hash, key, catalog.created_timestamp, catalog.meta, True)
        await write(self.cluster, placement, copy, ROW_SUCCESS)
        result = await write(self.cluster, placement, row, ROW_SUCCESS)
        if result.applied < placement.need:
            if Status.NO_CATALOG in result.statuses:
                # Gone since, or unknown to handoffs that the copy did not reach: its own devices must say which.
                _visible_container(*await self.catalogs.find_catalog(CONTAINER, key))
            raise shortage(result.statuses, result.detail, result.applied, placement.need)
        result.degraded |= consistency.degraded
        return result

    def _learn(self, account: str, container: bytes, info: ContainerInfo, began_s: float) -> None:
        """Remember a container as a read saw it, unless a read that began later has confirmed it already."""
        place = (account, container)
        confirmed_s, last = self._cache.get(place) or (-math.inf, None)
        self.cluster.observe(container_key(account, container) + b"/", info.timestamp)
        if info.consistency.degraded and not internal(container):
            if last is None or (info.timestamp, info.meta_timestamp) > (last.created, last.changed):
                self._keep(place, -math.inf, parse(account, container, info))
        elif last is None or (began_s, info.meta_timestamp) >= (confirmed_s, last.changed):
            self._keep(place, began_s, parse(account, container, info))
        now_s = self.cluster.monotonic()
        confirmed_s, settings = self._cache[place]
        if now_s <= confirmed_s + CACHE_S:
            home = min(now_s + HOME_CACHE_S, confirmed_s + CACHE_S), settings.created, bool(settings.versioning)
            remember(self._home_cache, place, home)
        elif info.consistency.degraded:
            remember(self._home_cache, place, (now_s + HOME_CACHE_S, 0, False))

    def _keep(self, place: tuple[str, bytes], confirmed_s: float, settings: ContainerSettings) -> None:
        """Cache settings. A full cache drops its oldest entry only: writes that are under way need theirs."""
        if settings.logging or settings.notifications:
            self.watched.add(settings.container)
        if settings.cors:
            self.with_cors.add(settings.container)
        self._cache[place] = (confirmed_s, settings)
        self._cache.move_to_end(place)
        if len(self._cache) > ENTRIES_MAX:
            self._cache.popitem(last=False)

    async def _put_account_row(
        self, account: str, container: bytes, timestamp: int, *, deleted: bool, only_if_new: bool, policy: bytes = b""
    ) -> None:
        """List a container in its account, which is created if need be."""
        cluster = self.cluster
        key = account_key(account)
        placement = cluster.place(key)
        if only_if_new and await self._account_lists(placement, key, container):
            return
        row = PutRow(ACCOUNT, placement.hash, container, timestamp, 0, deleted, 0, 0, policy)
        result = await write(cluster, placement, row, ROW_SUCCESS)
        if result.applied < placement.need and Status.NO_CATALOG in result.statuses:
            await self.catalogs.put_catalog(ACCOUNT, key, {}, create=True)
            result = await write(cluster, placement, row, ROW_SUCCESS)
        if result.applied < placement.need:
            raise shortage(result.statuses, result.detail, result.applied, placement.need)

    async def _account_lists(self, placement: Placement, key: bytes, container: bytes) -> bool:
        operation = ListRows(ACCOUNT, placement.hash, key, container, container + b"\x00", b"", b"", 1, False, False)
        answers, _ = await read(self.cluster, placement, lambda _: operation)
        return all(isinstance(answer, FoundRows) and answer.items for _, answer in answers)


def row_question(container_hash: bytes, container: bytes, name: bytes) -> ListRows:
    """Asks a device for one row of a container, a tombstone too, whether or not the container lives."""
    return ListRows(CONTAINER, container_hash, container, name, name + b"\x00", limit=1, deleted=True)


def is_listed(answers: Iterable[Answer], timestamp: int) -> bool:
    """Whether the answers to `row_question` place the version of that timestamp in today's container.

    An older row counts if it is live: the container was not empty since, and this version has replaced acknowledged data.
    """
    return _lists(rows_in(answers), timestamp)


def _lists(rows: Iterable[Row], timestamp: int) -> bool:
    newest = max(rows, key=lambda row: (row.timestamp, row.deleted), default=None)
    return newest is not None and (newest.timestamp >= timestamp or not newest.deleted)


def _listed(rows: Sequence[Row | CommonPrefix]) -> Sequence[ListedObject | ListedPrefix]:
    """A page as a listing shows it: whatever is rolled up keeps its place among the objects."""
    if isinstance(rows, StoredRows):
        return ObjectPage(rows)
    plain = [row for row in rows if isinstance(row, Row)]
    objects = listed_objects(plain)
    if len(plain) == len(rows):
        return objects
    waiting = iter(objects)
    return tuple(ListedPrefix(row.prefix) if isinstance(row, CommonPrefix) else next(waiting) for row in rows)


def _visible_container(catalog: Catalog | None, consistency: Consistency) -> ContainerInfo:
    """What a client may see of a container. Raises NoSuchContainer, Unavailable.

    NoSuchContainer needs a majority of the container's own devices, since handoffs may not know it. A write that meets it
    is deleted again, and what it replaced would be lost with it.
    """
    if catalog is None or not is_live(catalog):
        if consistency.degraded:
            raise Unavailable("too few devices that should know this container answer; retry")
        raise NoSuchContainer("the container does not exist")
    return _container_info(catalog, consistency)


def _container_info(catalog: Catalog, consistency: Consistency) -> ContainerInfo:
    return ContainerInfo(
        catalog.created_timestamp,
        catalog.row_count,
        catalog.size_bytes,
        items_of(catalog),
        consistency,
        # Items that were removed count too: their removal is a change.
        max((changed_at for _, changed_at in catalog.meta.values()), default=0),
    )
