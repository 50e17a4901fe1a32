"""Uploads that nobody finishes: aborted when they are old, counted as long as they are there.

Problem: a client that dies amid an upload leaves gigabytes that no listing of objects shows and nobody removes. The same is
true of what a proxy leaves that dies between an object and the end of its upload, or amid the deletion of a bucket.

Idea: all of this can be seen from a bucket's markers (`proxy.s3.objects.upload_store`). Whoever looks after a bucket
lists them now and then, adds up their parts, aborts those to which no part was added for long enough, and ends those
whose object is there. The sum is written as a row, named like the bucket, in an internal container of the account: the
container's totals are then what the account's unfinished uploads hold, and one read gives them
(`proxy.store.listings.accounts`).

A look remembers each upload, and reads only those again that have changed, are claimed or are old. Parts are counted by
`proxy.s3.objects.part_totals`. Every `_RELIST_US` both listings are read whole, in case a degraded page has lacked a row.

The age is counted from the last part, not from the beginning: an upload that goes on for weeks is not forgotten.

The same look sweeps the bucket for stray parts (`proxy.s3.objects.stray_parts`), seven times in an upload's age: daily.

Invariants:
- An upload is ended by its claim, as by a client, so that none is aborted while it is being completed.
- An upload is old only by a majority's listing of its parts, read under that claim.
- An upload goes with its bucket only if a majority of the bucket's primaries holds the deletion of this creation.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from proxy.s3.errors import S3Error
from proxy.s3.objects.part_totals import CountedParts, PartCounter
from proxy.s3.objects.stray_parts import sweep_page
from proxy.s3.objects.upload_store import UPLOAD_ID, Part, Upload, UploadStore
from proxy.s3.settings import S3Settings
from proxy.store.cache import remember
from proxy.store.listings.accounts import UNFINISHED
from proxy.store.listings.catalogs import ROW_SUCCESS, is_live
from proxy.store.listings.expiry_queue import lead_of
from proxy.store.model import ListQuery, NoSuchContainer, NoSuchObject
from proxy.store.names import CONTAINER, container_key
from proxy.store.replicas.quorum import shortage, write
from proxy.store.store import ObjectStore
from proxy.store.upload_names import initiated_us, parts_container, split_marker, uploads_container
from storage_node.timestamp import microseconds, wall_clock_us
from storage_node.wire.operations import Catalog, PutRow, Status

Take = Callable[[], Awaitable[None]]
"""Waited for before each upload or page that is read, and each part of a deleted bucket that is removed: the pace."""
_Found = Literal["unclaimed", "claimed", "aborted", "ended"]
_SWEEPS_PER_AGE: Final = 7
_RELIST_US: Final = 600_000_000
_UPLOADS: Final = uploads_container(b"")


class Held(NamedTuple):
    """What a bucket's unfinished uploads hold, and what became of the others."""

    upload_count: int
    size_bytes: int
    aborted: int = 0
    """Uploads that were removed in this look because they were old."""
    sweeping: bool = False
    """Whether the search for stray parts has more pages to read."""


NOTHING: Final = Held(0, 0)


class _State(NamedTuple):
    """A digest of a bucket's uploads. It changes with every upload and every part."""

    deleted_timestamp: int
    markers_digest: int
    parts_digest: int


@dataclass(frozen=True, slots=True)
class _Seen:
    """What the last look at a bucket found."""

    state: _State
    listed_us: int
    """When both listings were last read whole."""
    markers: dict[bytes, int]
    """The timestamp of each marker's row, by name."""
    parts: CountedParts
    unclaimed: set[bytes]
    """The markers that were read, and that nobody was ending."""
    held: Held
    idle_since_us: int
    """The last part of that upload which has waited longest for one."""


class _Sweep(NamedTuple):
    """The progress of the search for a bucket's stray parts."""

    marker: bytes = b""
    complete: bool = True
    """Whether all parts before the marker could be judged."""
    done_us: int | None = None
    """When the last search ended that judged every part."""


class Unfinished:
    """The unfinished uploads of one cluster. `now_us` is the wall clock, in microseconds."""

    def __init__(
        self,
        store: ObjectStore,
        now_us: Callable[[], int] = wall_clock_us,
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._store = store
        self._uploads = UploadStore(store, S3Settings(), now_us, random_bytes)
        self._now_us = now_us
        self._seen: dict[tuple[str, bytes], _Seen] = {}
        self._sweeps: dict[tuple[str, bytes], _Sweep] = {}

    def leads(self, account: str, bucket: bytes) -> bool:
        """Whether this machine has the first device of the bucket's markers that can be reached: it looks after them."""
        leads = lead_of(self._store, container_key(account, uploads_container(bucket))) is not None
        if not leads:
            self._seen.pop((account, bucket), None)
        return leads

    async def maintain(self, account: str, bucket: bytes, age_us: int, take: Take) -> Held:
        """Abort what has had no new part for `age_us`, end what is complete, count the rest. Raises StoreError.

        Costs three reads where nothing has changed and nothing is due.
        """
        place = (account, bucket)
        stamp = self._store.cluster.clock.stamp()
        catalog = await self._uploads.bucket_catalog(account, bucket)
        if catalog is not None and not is_live(catalog):
            await self._uploads.drop_all(account, bucket, take)
            await self._record(account, bucket, stamp, NOTHING)
            self._seen.pop(place, None)
            return NOTHING
        state = _State(
            catalog.deleted_timestamp if catalog else 0,
            await self._digest(account, uploads_container(bucket)),
            await self._digest(account, parts_container(bucket)),
        )
        seen = self._seen.get(place)
        if seen is not None and seen.state.deleted_timestamp != state.deleted_timestamp:
            seen = None
        if (
            seen is not None
            and seen.state == state
            and self._is_recent(seen)
            and self._now_us() - seen.idle_since_us < age_us
        ):
            held = seen.held._replace(aborted=0)
        else:
            found = await self._scan(place, catalog, state, seen, age_us, take)
            held = found.held
            await self._record(account, bucket, stamp, held)
            self._seen.pop(place, None)
            if held.upload_count:
                self._seen[place] = found
        return held._replace(sweeping=await self._sweep(place, age_us // _SWEEPS_PER_AGE, take))

    async def _sweep(self, place: tuple[str, bytes], interval_us: int, take: Take) -> bool:
        """Search the next page for stray parts, if a search is due; whether more pages follow."""
        sweep = self._sweeps.get(place, _Sweep())
        if sweep.done_us is not None and abs(self._now_us() - sweep.done_us) < interval_us:
            return False
        page = await sweep_page(self._store, *place, sweep.marker, take)
        sweep = _Sweep(page.next_marker, sweep.complete and page.complete)
        if not page.next_marker:
            sweep = _Sweep(done_us=self._now_us() if sweep.complete else None)
        remember(self._sweeps, place, sweep)
        return bool(page.next_marker)

    async def _digest(self, account: str, container: bytes) -> int:
        catalog, _ = await self._store.find_catalog(CONTAINER, container_key(account, container))
        return int.from_bytes(catalog.digest, "big") if catalog else 0

    def _is_recent(self, seen: _Seen) -> bool:
        return abs(self._now_us() - seen.listed_us) < _RELIST_US

    async def _scan(
        self,
        place: tuple[str, bytes],
        catalog: Catalog | None,
        state: _State,
        seen: _Seen | None,
        age_us: int,
        take: Take,
    ) -> _Seen:
        """Count a bucket's uploads, and look at those that may have to be ended."""
        idle_since_us = now_us = self._now_us()
        recent = seen if seen is not None and self._is_recent(seen) else None
        same_markers = recent is not None and recent.state.markers_digest == state.markers_digest
        markers = recent.markers if recent and same_markers else await self._markers(place, take)
        counter = PartCounter(self._store.catalogs, container_key(place[0], parts_container(place[1])), take)
        parts = await counter.totals(markers, state.parts_digest, recent.parts if recent else None)
        upload_count = size_bytes = aborted = 0
        unclaimed: set[bytes] = set()
        for name, timestamp in markers.items():
            totals = parts.by_upload[name]
            last_us = max(initiated_us(split_marker(name)[1]), microseconds(totals.newest_timestamp))
            is_old = now_us - last_us >= age_us
            known = seen is not None and name in seen.unclaimed and not is_old
            if seen and known and (seen.markers[name], seen.parts.by_upload[name]) == (timestamp, totals):
                found: _Found = "unclaimed"
            else:
                await take()
                found = await self._look_at(place, name, catalog, age_us if is_old else None)
            aborted += found == "aborted"
            if found == "unclaimed":
                unclaimed.add(name)
            if found in ("unclaimed", "claimed"):
                upload_count += 1
                size_bytes += totals.size_bytes
                idle_since_us = min(idle_since_us, last_us)
        held, listed_us = Held(upload_count, size_bytes, aborted), recent.listed_us if recent else now_us
        return _Seen(state, listed_us, markers, parts, unclaimed, held, idle_since_us)

    async def _markers(self, place: tuple[str, bytes], take: Take) -> dict[bytes, int]:
        markers: dict[bytes, int] = {}
        truncated = True
        while truncated:
            await take()
            items, truncated = await self._uploads.list_markers(*place, b"", next(reversed(markers), b""))
            markers.update((item.name, item.timestamp) for item in items)
        return markers

    async def _look_at(
        self, place: tuple[str, bytes], name: bytes, catalog: Catalog | None, age_us: int | None
    ) -> _Found:
        """Read a marker, and end its upload if that is due. `age_us` is None unless the upload seems that old."""
        upload = await self._uploads.find_listed(*place, name)
        if upload is None:
            return "ended"
        if upload.outlived(catalog):
            await self._uploads.discard(upload)
            return "ended"
        with suppress(S3Error):  # somebody is completing it
            if age_us is not None and await self._abort_if_old(upload, age_us):
                return "aborted"
            if upload.claimed and await self._is_complete(*place, upload.key, upload.upload_id):
                await self._uploads.abort(upload)
                return "ended"
        return "claimed" if upload.claimed else "unclaimed"

    async def _abort_if_old(self, upload: Upload, age_us: int) -> bool:
        """Abort an upload if it is still old once it is claimed. Raises S3Error if it can't be claimed, StoreError."""
        claimed = await self._uploads.claim(upload)
        ended = False
        try:
            parts = await self._uploads.attempts(claimed, certain=True)
            ended = self._now_us() - _last_use_us(claimed, parts) >= age_us and await self._uploads.end(claimed, parts)
        finally:
            if not ended:
                await self._uploads.give_back(claimed)
        return ended

    async def _is_complete(self, account: str, bucket: bytes, key: bytes, upload_id: bytes) -> bool:
        """Whether an upload's object is there: whoever completed it died before the end, or is about to come to it."""
        try:
            info = await self._store.head_object(account, bucket, key)
        except (NoSuchObject, NoSuchContainer):
            return False
        return info.metadata.get(UPLOAD_ID) == upload_id.decode()

    # ------------------------------------------------------------------------------------------------------------ usage

    async def _record(self, account: str, bucket: bytes, stamp: int, held: Held) -> None:
        """Let the account's totals say what the bucket's uploads hold, as of `stamp`. Raises StoreError."""
        key = container_key(account, UNFINISHED)
        rows = await self._store.list_rows(CONTAINER, key, ListQuery(prefix=bucket, limit=1))
        told = next(((row.object_count, row.size_bytes) for row in rows if row.name == bucket), (0, 0))
        if told == (held.upload_count, held.size_bytes):
            return
        cluster = self._store.cluster
        placement = cluster.place(key)
        row = PutRow(
            CONTAINER, placement.hash, bucket, stamp, 0, not held.upload_count, held.upload_count, held.size_bytes, b""
        )
        result = await write(cluster, placement, row, ROW_SUCCESS)
        if Status.NO_CATALOG in result.statuses:
            await self._store.create_container(account, UNFINISHED, {})
            result = await write(cluster, placement, row, ROW_SUCCESS)
        if result.applied < placement.need:
            raise shortage(result.statuses, result.detail, result.applied, placement.need)


def _last_use_us(upload: Upload, parts: Sequence[Part]) -> int:
    return max([initiated_us(upload.upload_id), *(microseconds(part.timestamp) for part in parts)])


def bucket_of(key: bytes) -> tuple[str, bytes] | None:
    """The account and bucket whose markers the container with this key holds; None if it holds none."""
    _, account, container = key.split(b"/", 2)
    return (account.decode(), container[len(_UPLOADS) :]) if container.startswith(_UPLOADS) else None
