"""Catalogs: what a majority of the replicas says of an account or a container, and of the rows in it.

Problem: an account and a container are the same thing to a device (see storage_node.wire.operations): a name with items
and rows. Their state must be what was acknowledged, whichever devices answer.

Idea: state is read from a majority and merged: of two creation times the later, of each item the newer. A page of rows comes
from one replica where the digests of a majority agree, and is merged of all where they do not (listing.py).
Pages and totals of a container also include its pending entries (proxy.store.listings.pending).

Deleting is one step here and two for whoever calls: "empty" must hold on a majority and not just on one replica. Where a row
arrived in between (a device answers NOT_EMPTY) the catalog is restored under a later timestamp and the deleter is told.

Items that are settings (a policy, versioning) are written with `put_settings` and read with `find_settings`.

Invariants:
- Items are merged one by one, so that two clients who set different items both succeed.
- An acknowledged change of settings is on a majority of the primaries and replaces what they had, whatever the clocks say.
- A majority knows the timestamp of a change before any device has the change. So every later change and the catalog's
  deletion are stamped after it, even if it failed and its clock was ahead.
- Only primaries take a deletion. A handoff lacks the rows, so it would agree to delete a catalog that has some.
- Settings that one read has confirmed are on a majority of the primaries, so later reads confirm them too, unless
  the devices take no writes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from proxy.store.entry import decode_text, encode_text
from proxy.store.listings.listing import FRUITLESS_ROUNDS_MAX, Fruitless, merged_page, page_request, rolled_up
from proxy.store.listings.pending.entries import corrected_page, has_pending
from proxy.store.listings.pending.reader import PendingReader
from proxy.store.model import (
    CERTAIN,
    DEGRADED,
    LIST_LIMIT_MAX,
    Consistency,
    ListQuery,
    Metadata,
    NameInvalid,
    Unavailable,
)
from proxy.store.names import CONTAINER, account_key, container_key
from proxy.store.replicas.cluster import Cluster, Placement, Replica
from proxy.store.replicas.quorum import ROW_SUCCESS as ROW_SUCCESS
from proxy.store.replicas.quorum import (
    Confirm,
    Gather,
    good_ones,
    read,
    shortage,
    without_old_copies,
    write,
    write_newest,
)
from proxy.store.replicas.recalls import recall
from storage_node.device.files.catalog import FIRST_CREATED
from storage_node.wire.operations import (
    PENDING_PREFIX,
    Answer,
    Catalog,
    CommonPrefix,
    DeleteCatalog,
    FoundCatalog,
    FoundRows,
    GetCatalog,
    ListRows,
    PutCatalog,
    ReadOperation,
    Row,
    Status,
)

_RESERVED = b"sys:reserved"
"""An item without a value, stamped one step before the latest change of settings that was begun.

Not with the change's own timestamp: readers notice a change by the latest timestamp of all items.
"""


PART_ROWS = 1_000
"""The rows of a page that is rolled up or backwards, at a time: about 2 ms."""


class _HasPending(Exception):
    """The container has pending entries, so its rows alone are not the whole listing."""


class Catalogs:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.pending = PendingReader(cluster)
        self.announce: Callable[[str, bytes], Awaitable[None]] = _tell_nobody
        """Tells nearby processes that a container's settings have changed; with b"", an account's. Never fails."""

    async def recall(self, account: str, container: bytes, cache_s: float) -> None:
        """Return once no process uses settings of the container (b"": of the account) that it read before this call.

        That takes `cache_s`, the life of cached settings, only if a process or a device does not answer. Never fails.
        """
        key = container_key(account, container) if container else account_key(account)
        await recall([replica.client for replica in self.cluster.place(key).primaries], key, cache_s)

    async def find_catalog(self, space: int, key: bytes) -> tuple[Catalog | None, Consistency]:
        found, degraded = await self._replicas_of(space, key)
        return merge_catalogs(found), DEGRADED if degraded else CERTAIN

    async def find_settings(self, space: int, key: bytes) -> tuple[Catalog | None, Consistency]:
        """`find_catalog` for a caller that acts on the items. Items that some replicas lack are written back first.

        A failed change may be on one replica. Without the write-back, proxies that ask this replica would follow the
        change and the others would not, until the replicator came. A failed write-back does not fail the read: full
        devices must not stop reads, and the result still has every acknowledged change.
        """
        return await self._settings_of(space, key, *await self._replicas_of(space, key))

    async def find_totals(self, key: bytes) -> tuple[Catalog | None, Consistency]:
        """`find_settings` of a container, with totals that include its pending entries."""
        found, degraded = await self._replicas_of(CONTAINER, key)
        catalog, consistency = await self._settings_of(CONTAINER, key, found, degraded)
        if catalog is None or not is_live(catalog) or not has_pending(key, found):
            return catalog, consistency
        resolved = await self.pending.resolve(key)
        return _with_totals(catalog, resolved.catalogs), DEGRADED if resolved.degraded else consistency

    async def find_created(self, space: int, key: bytes) -> tuple[Catalog | None, Consistency]:
        """`find_settings` for a caller that acknowledges the catalog's creation. Raises Unavailable.

        A failed creation may be on one replica, and be lost with it. It is written to a majority first, under its own
        timestamp, so that it can't undo a later deletion.
        """
        found, degraded = await self._replicas_of(space, key)
        merged = merge_catalogs(found)
        placement = self.cluster.place(key)
        if merged is not None and is_live(merged):
            holders = sum(one.created_timestamp > merged.deleted_timestamp for one in found)
            if holders < placement.need:
                creation = PutCatalog(space, placement.hash, key, merged.created_timestamp, merged.meta, True)
                result = await write(self.cluster, placement, creation)
                if result.applied < placement.need:
                    raise shortage(result.statuses, result.detail, result.applied, placement.need)
        return await self._settings_of(space, key, found, degraded)

    async def _settings_of(
        self, space: int, key: bytes, found: Sequence[Catalog], degraded: bool
    ) -> tuple[Catalog | None, Consistency]:
        merged = merge_catalogs(found)
        if degraded:
            return merged, DEGRADED
        if merged is not None and is_live(merged) and any(is_live(one) and one.meta != merged.meta for one in found):
            placement = self.cluster.place(key)
            repair = PutCatalog(space, placement.hash, key, merged.created_timestamp, merged.meta, False)
            await write(self.cluster, placement, repair, use_handoffs=False)
        return merged, CERTAIN

    async def _replicas_of(self, space: int, key: bytes) -> tuple[list[Catalog], bool]:
        """A catalog as each answering device has it, and whether too few answered."""
        placement = self.cluster.place(key)
        operation = GetCatalog(space, placement.hash, key)

        def same(_: int) -> ReadOperation:
            return operation

        answers, degraded = await read(self.cluster, placement, same)
        found = catalogs_in(answers)
        if found and not any(is_live(catalog) for catalog in found) and len(answers) < len(placement.primaries):
            answers, degraded = await read(self.cluster, placement, same, everyone=True)
            found = catalogs_in(answers)
        return found, degraded

    async def certain_catalog(self, space: int, key: bytes) -> Catalog | None:
        """A catalog for whoever removes something because of what it says: raises Unavailable without a majority."""
        catalog, consistency = await self.find_catalog(space, key)
        if consistency.degraded:
            raise Unavailable("too few devices that should know this name answer; retry")
        return catalog

    async def settled_catalog(self, space: int, key: bytes) -> Catalog | None:
        """`certain_catalog` for a caller that removes data because of a deletion. Raises Unavailable if it may be undone.

        A read shows a deletion that one replica has. It stands only if a majority of the primaries holds it, and no
        replica has refused it for a row.
        """
        placement = self.cluster.place(key)
        operation = GetCatalog(space, placement.hash, key)
        for everyone in (False, True):
            answers, degraded = await read(self.cluster, placement, lambda _: operation, everyone=everyone)
            if degraded:
                raise Unavailable("too few devices that should know this name answer; retry")
            found = {one: a.catalog for one, a in answers if isinstance(a, FoundCatalog) and a.catalog is not None}
            merged = merge_catalogs(list(found.values()))
            if merged is None or not merged.deleted_timestamp:
                return merged
            holders = [one for one, catalog in found.items() if catalog.deleted_timestamp == merged.deleted_timestamp]
            unopposed = everyone and not any(catalog.row_count for catalog in found.values())
            if placement.suffices(holders) and (is_live(merged) or unopposed):
                return merged
        raise Unavailable("the replicas do not agree yet on a deletion of this name; retry")

    async def put_catalog(self, space: int, key: bytes, metadata: Metadata, *, create: bool) -> int:
        """Create or update a catalog; its timestamp, or 0 if it is missing and is not to be created."""
        cluster = self.cluster
        placement = cluster.place(key)

        def make(timestamp: int) -> PutCatalog:
            items = {encode_text(name): (encode_text(value), timestamp) for name, value in metadata.items()}
            return PutCatalog(space, placement.hash, key, timestamp, items, create)

        if not create:
            catalog, consistency = await self.find_catalog(space, key)
            if catalog is None or not is_live(catalog):
                if consistency.degraded:
                    raise Unavailable("too few devices that should know this name answer; retry")
                return 0
        timestamp, result = await write_newest(cluster, placement, make, also_final=frozenset((Status.MISSING,)))
        return timestamp if result.applied >= placement.need else 0

    async def put_settings(self, space: int, key: bytes, changes: Metadata, *, create: bool) -> int:
        """`put_catalog` for items that rights and writes depend on. Raises Unavailable without a majority of primaries.

        Handoffs do not count, because a majority of the primaries would go on confirming the old settings. A device keeps
        the item with the later timestamp and acknowledges either way, so each item is stamped after the one it replaces.
        That timestamp is first written to a majority without the change.
        """
        catalog = await self.certain_catalog(space, key)
        if not create and (catalog is None or not is_live(catalog)):
            return 0
        held = catalog.meta if catalog is not None else {}
        created = catalog.created_timestamp if catalog is not None else 0
        # Two steps, because a failed change is one step after its reservation.
        after = max([created, *(set_at for _, set_at in held.values())]) + 2
        placement = self.cluster.place(key)

        def make(timestamp: int) -> PutCatalog:
            items = {encode_text(name): (encode_text(value), max(timestamp, after)) for name, value in changes.items()}
            return PutCatalog(space, placement.hash, key, timestamp, items, create)

        def reserve(timestamp: int) -> PutCatalog:
            items = {_RESERVED: (b"", max(timestamp, after) - 1)}
            return PutCatalog(space, placement.hash, key, timestamp, items, create)

        stamped = partial(write_newest, self.cluster, placement, also_final=frozenset((Status.MISSING,)))
        result = None
        if catalog is not None and is_live(catalog):
            with suppress(NameInvalid):  # items that fill their room must still be removable
                timestamp, result = await stamped(reserve)
        if result is None:
            timestamp, result = await stamped(make)
        elif not result.degraded:
            result = await write(self.cluster, placement, make(timestamp))
            if result.applied < placement.need and Status.MISSING not in result.statuses:
                raise shortage(result.statuses, result.detail, result.applied, placement.need)
        if not result.degraded:
            return timestamp
        catalog = await self.certain_catalog(space, key)
        if not create and (catalog is None or not is_live(catalog)):
            return 0
        raise Unavailable("too few replicas stored the changed settings; retry")

    async def delete_catalog(
        self,
        space: int,
        key: bytes,
        metadata: Metadata,
        created: int = 0,
        confirm: Confirm | None = None,
        changed: int = 0,
    ) -> int:
        """Delete a catalog that was seen empty; the deletion's timestamp, or 0 if a row was there after all.

        The catalog is then restored with `metadata`, unless it is a later creation than the one seen, `created`.
        Items that are later than the latest one seen, `changed`, stay as they are.
        `confirm` is awaited once the deletion has its timestamp: the devices refuse it for a creation that is later.
        """
        cluster = self.cluster
        placement = cluster.place(key)
        timestamp, result = await write_newest(
            cluster,
            placement,
            lambda stamp: DeleteCatalog(space, placement.hash, key, stamp),
            frozenset((Status.APPLIED, Status.MISSING)),
            also_final=frozenset((Status.NOT_EMPTY,)),
            confirm=confirm,
            use_handoffs=False,
        )
        if Status.NOT_EMPTY not in result.statuses:
            return timestamp
        if created:
            describe = GetCatalog(space, placement.hash, key)
            answers, _ = await read(cluster, placement, lambda _: describe, everyone=True)
            living = [one for one in catalogs_in(answers) if is_live(one)]
            if (later := merge_catalogs([one for one in living if one.deleted_timestamp >= created])) is not None:
                metadata = {FIRST_CREATED: str(later.created_timestamp), **items_of(later)}
            elif (same := merge_catalogs(living)) is not None:
                since = {name: value for name, (value, at) in same.meta.items() if at > max(created, changed)}
                metadata = {**metadata, **{decode_text(name): decode_text(value) for name, value in since.items()}}
        await self.put_catalog(space, key, metadata, create=True)
        return 0

    async def list_rows(self, space: int, key: bytes, query: ListQuery) -> Sequence[Row]:
        """The plain rows of a page of a catalog's listing; none where there is no such catalog. Raises Unavailable."""
        catalog, _, rows, _ = await self.page_of(space, key, query)
        if catalog is None or not is_live(catalog):
            return ()
        return [row for row in rows if isinstance(row, Row)]

    async def page_of(
        self, space: int, key: bytes, query: ListQuery
    ) -> tuple[Catalog | None, Consistency, Sequence[Row | CommonPrefix], bool]:
        """A page of a catalog's rows as a majority has them, with the catalog.

        Rolled up or backwards a row costs ten times what it costs in a plain page: such a page is taken in parts, and other
        requests have their turn between them.
        """
        limit = min(query.limit, LIST_LIMIT_MAX)
        found = await self._part_of(
            space, key, replace(query, limit=min(limit, PART_ROWS)) if _is_slow(query) else query
        )
        catalog, consistency, rows, truncated = found
        items = list(rows) if truncated and len(rows) < limit else rows
        while truncated and rows and len(items) < limit:
            await trio.lowlevel.checkpoint()
            last = rows[-1]
            marker = last.prefix if isinstance(last, CommonPrefix) else last.name
            part = replace(query, marker=marker, limit=min(limit - len(items), PART_ROWS))
            _, certainty, rows, truncated = await self._part_of(space, key, part)
            consistency = certainty if certainty.degraded else consistency
            items = [*items, *rows]
        return catalog, consistency, items, truncated

    async def _part_of(
        self, space: int, key: bytes, query: ListQuery
    ) -> tuple[Catalog | None, Consistency, Sequence[Row | CommonPrefix], bool]:
        with suppress(_HasPending):
            return await self._stored_part(space, key, query, unless_pending=space == CONTAINER)
        resolved = await self.pending.resolve(key)
        limit = max(0, min(query.limit, LIST_LIMIT_MAX))
        longer = replace(query, limit=limit and limit + sum(row.deleted for row in resolved.rows.values()))
        catalog, consistency, items, truncated = await self._stored_part(space, key, longer, unless_pending=False)
        if catalog is None or not is_live(catalog):
            return catalog, consistency, items, truncated
        if limit and query.delimiter:
            items, degraded = await self._without_emptied_prefixes(key, query, items, resolved.rows.values())
            resolved.degraded |= degraded
        if limit:
            items = corrected_page(items, truncated, resolved.rows.values(), query)
        consistency = DEGRADED if resolved.degraded else consistency
        return _with_totals(catalog, resolved.catalogs), consistency, items[:limit], truncated or len(items) > limit

    async def _without_emptied_prefixes(
        self, key: bytes, query: ListQuery, items: Sequence[Row | CommonPrefix], rows: Collection[Row]
    ) -> tuple[Sequence[Row | CommonPrefix], bool]:
        """A page without the prefixes all of whose objects `rows` delete, and whether too few replicas answered."""
        counts = Counter(rolled_up(row.name, query.prefix, query.delimiter) for row in rows if row.deleted)
        kept, degraded = [], False
        for item in items:
            if isinstance(item, CommonPrefix) and item.prefix in counts:
                below = replace(query, prefix=item.prefix, delimiter=b"", limit=counts[item.prefix] + 1)
                _, consistency, stored, truncated = await self._stored_part(CONTAINER, key, below, unless_pending=False)
                degraded |= consistency.degraded
                if not truncated and not corrected_page(stored, truncated, rows, below):
                    continue
            kept.append(item)
        return kept, degraded

    async def _stored_part(
        self, space: int, key: bytes, query: ListQuery, *, unless_pending: bool
    ) -> tuple[Catalog | None, Consistency, Sequence[Row | CommonPrefix], bool]:
        placement = self.cluster.place(key)
        limit = max(0, min(query.limit, LIST_LIMIT_MAX))
        page = page_request(space, placement.hash, key, query, max(limit, 1))
        describe = GetCatalog(space, placement.hash, key)
        answers, degraded = await read(self.cluster, placement, lambda i: page if i == 0 else describe)
        consistency = DEGRADED if degraded else CERTAIN
        catalogs = catalogs_in(answers)
        if unless_pending and has_pending(key, catalogs):
            raise _HasPending
        merged = merge_catalogs(catalogs)
        if merged is None or not is_live(merged) or not limit or query.prefix == PENDING_PREFIX:
            return merged, consistency, (), False
        rows = next((a for _, a in answers if isinstance(a, FoundRows) and a.status == Status.FOUND), None)
        agreed = len(catalogs) == len(answers) and len({catalog.digest for catalog in catalogs}) == 1
        if rows is not None and agreed:
            return merged, consistency, rows.items, rows.truncated

        async def ask_all(request: ListRows) -> Gather:
            gather = Gather(len(placement.primaries))
            for replica in placement.primaries:
                gather.ask(replica, request)
            await gather.wait()
            if not degraded and not placement.informed(set(good_ones(gather.answers)), gather.filling):
                raise Unavailable("too few replicas of the listing answer; retry")
            return gather

        async def fetch(request: ListRows) -> Sequence[FoundRows]:
            gather = await ask_all(request)
            good = set(good_ones(gather.answers))
            told = [pair for pair in gather.answers if pair[0] in good]
            told = without_old_copies(placement, told, gather.filling)
            return [answer for _, answer in told if isinstance(answer, FoundRows)]

        asked = (fetch, space, placement.hash, key, query, limit)
        try:
            items, truncated = await merged_page(*asked, FRUITLESS_ROUNDS_MAX)
        except Fruitless:
            agreed_on = page_of_majority(placement, await ask_all(page))
            if agreed_on is not None:
                return merged, consistency, agreed_on.items, agreed_on.truncated
            items, truncated = await merged_page(*asked)
        return merged, consistency, items, truncated


async def _tell_nobody(account: str, container: bytes) -> None:
    """Do nothing, for a process without neighbours."""


def _with_totals(catalog: Catalog, replicas: Sequence[Catalog]) -> Catalog:
    totals = merge_catalogs(replicas) or catalog
    return catalog._replace(
        row_count=totals.object_count, object_count=totals.object_count, size_bytes=totals.size_bytes
    )


def _is_slow(query: ListQuery) -> bool:
    return bool(query.delimiter) or query.reverse


def page_of_majority(placement: Placement, asked: Gather) -> FoundRows | None:
    """The page of a replica whose rows are those of others with which it knows every acknowledged write; None: no such.

    Nor where another one has a later row: a write that was acknowledged by handoffs may be there alone.
    """
    alike: dict[bytes, list[tuple[Replica, FoundRows]]] = {}
    newest = 0
    for replica, answer in asked.answers:
        if isinstance(answer, FoundRows) and answer.status == Status.FOUND and answer.catalog is not None:
            alike.setdefault(answer.catalog.digest, []).append((replica, answer))
            newest = max(newest, answer.catalog.newest_row_timestamp)
    for held in alike.values():
        catalog = held[0][1].catalog
        assert catalog is not None
        if catalog.newest_row_timestamp >= newest and placement.informed([one for one, _ in held], asked.filling):
            return held[0][1]
    return None


def catalogs_in(answers: Sequence[tuple[Replica, Answer]]) -> list[Catalog]:
    """The catalogs that came with these answers."""
    return [a.catalog for _, a in answers if isinstance(a, (FoundRows, FoundCatalog)) and a.catalog is not None]


def merge_catalogs(catalogs: Sequence[Catalog]) -> Catalog | None:
    """What several replicas say of one catalog, as one.

    The latest deletion, the earliest creation after it (as the devices themselves keep it), the newest of each item, and
    the totals of the replica that has the latest row (of several the fullest: one that is being filled has fewer).
    """
    if not catalogs:
        return None
    if len(catalogs) == 1 or all(catalog == catalogs[0] for catalog in catalogs[1:]):
        return catalogs[0]
    meta: dict[bytes, tuple[bytes, int]] = {}
    for catalog in catalogs:
        for name, item in catalog.meta.items():
            held = meta.get(name)
            if held is None or (item[1], item[0]) > (held[1], held[0]):
                meta[name] = (item[0], item[1])
    deleted = max(catalog.deleted_timestamp for catalog in catalogs)
    created = [catalog.created_timestamp for catalog in catalogs]
    live = [timestamp for timestamp in created if timestamp > deleted]
    fullest = max(
        catalogs,
        key=lambda catalog: (catalog.created_timestamp > deleted, catalog.newest_row_timestamp, catalog.row_count),
    )
    return fullest._replace(created_timestamp=min(live) if live else max(created), deleted_timestamp=deleted, meta=meta)


def is_live(catalog: Catalog) -> bool:
    return catalog.created_timestamp > catalog.deleted_timestamp


def items_of(catalog: Catalog) -> Metadata:
    """The items that are set; what an earlier account or container of this name had does not come back with the name."""
    created = catalog.created_timestamp
    return {
        decode_text(name): decode_text(value)
        for name, (value, set_at) in catalog.meta.items()
        if value and set_at >= created
    }
