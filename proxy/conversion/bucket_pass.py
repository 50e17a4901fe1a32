"""One pass of a bucket's conversion: every version in its listing, from where the record says.

Every few seconds the progress is stored, which also reads the operator's pause and rate. If another node has stored progress
meanwhile, this one stops. Converting an object twice does no harm.

The pass waits until every proxy's cached settings have run out. From then on writers queue what it could miss
(proxy.store.storage_classes.conversion_queue).

Invariant: a conversion is finished only by a pass over certain listings in which nothing failed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from proxy.concurrency import for_each
from proxy.conversion.progress import BucketConversions, Conversion, Progress
from proxy.conversion.tally import Tally, confirm_policy
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.wanted_storage import follows_bucket
from proxy.store.listings.containers import CACHE_S
from proxy.store.listings.version_listing import ListedVersion, list_versions
from proxy.store.model import ListQuery, ObjectInfo, Unavailable
from proxy.store.names import ObjectName
from proxy.store.policies.policy import Storage
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, id_of, stored_name
from proxy.store.writes.transitions import TakeBytes

PAGE: Final = 1_000
WIDTH: Final = 4
"""Versions that are converted at once."""
SAVE_S: Final = 2.0
STEP_BYTES: Final = 8 * 1024 * 1024
"""The wait for a large object's turn is cut into steps, so that a pause or a new rate takes effect in it."""
FAILURES_MAX: Final = 16
"""After so many in a row the cause is probably an outage, and the turn ends."""
RETRY_FIRST_US: Final = 10_000_000
RETRY_MAX_US: Final = 3_600_000_000


class _Stopped(Exception):
    """The conversion was paused or replaced, or another node has taken it over."""


class BucketPass:
    """One node's turn at a conversion. `take` is the converter's own rate; `note` is told of each converted object."""

    def __init__(
        self,
        store: ObjectStore,
        conversions: BucketConversions,
        conversion: Conversion,
        bucket: ContainerSettings,
        take: TakeBytes,
        note: Callable[[int], None],
    ) -> None:
        self._store = store
        self._conversions = conversions
        self._stored = conversion
        self._progress = conversion.progress
        self._bucket = bucket
        self._take_of_daemon = take
        self._note = note
        self._saving = trio.Lock()
        self._pacing = trio.Lock()
        self._saved_s = trio.current_time()
        self._failures = 0

    async def run(self) -> str:
        """Work until the pass ends or can't go on; why it failed, or nothing. Raises StoreError."""
        with suppress(_Stopped):
            await self._save()
            if not self._progress.marker:
                await trio.sleep(CACHE_S)
            while self._failures < FAILURES_MAX:
                if not await self._convert_page():
                    self._progress = after_pass(self._progress, self._store.now_us())
                    break
            await self._save()
            return self._progress.problem
        return ""

    async def _convert_page(self) -> bool:
        """Whether there are more versions."""
        progress, bucket = self._progress, self._bucket
        query = ListQuery(marker=progress.marker.encode(), limit=PAGE)
        page = await list_versions(
            self._store.containers, bucket.account, bucket.container, query, progress.version_marker
        )
        if page.container.consistency.degraded:
            raise Unavailable("too few devices that should have the bucket's listing answer; retry")
        for batch in batches([item for item in page.items if isinstance(item, ListedVersion)]):
            await self._convert_batch(batch)
            if self._failures >= FAILURES_MAX:
                return True
        return page.truncated

    async def _convert_batch(self, batch: Sequence[ListedVersion]) -> None:
        await self._take_of_daemon(0)
        tally = Tally(self._count)
        await for_each(filter(_is_concerned, batch), partial(self._convert, tally), WIDTH)
        last, progress = batch[-1], self._progress
        self._progress = replace(
            progress,
            marker=last.name.decode(),
            version_marker=id_of(last.row.timestamp) if last.version == NULL else last.version,
            checked_objects=progress.checked_objects + len(batch),
            checked_bytes=progress.checked_bytes + sum(line.row.size_bytes for line in batch),
            failed_objects=progress.failed_objects + tally.failed,
            problem=tally.problem or (progress.problem if progress.failed_objects else ""),
        )
        await self._save_if_due()

    async def _convert(self, tally: Tally, line: ListedVersion) -> None:
        bucket = self._bucket
        stored = stored_name(ObjectName(bucket.account, bucket.container, line.name), line.version)
        assert stored is not None
        self._failures += 1
        with tally.attempt(line.name):
            done = await self._store.convert_version(
                stored,
                Storage(bucket.storage_policy),
                applies=_follows,
                confirm=partial(confirm_policy, self._store, bucket),
                take=self._take,
            )
            tally.add(done)
            self._failures = 0

    def _count(self, copied_bytes: int) -> None:
        progress = self._progress
        self._progress = replace(
            progress,
            converted_objects=progress.converted_objects + 1,
            converted_bytes=progress.converted_bytes + copied_bytes,
        )
        self._note(copied_bytes)

    async def _take(self, size_bytes: float) -> None:
        async with self._pacing:
            while size_bytes > 0:
                rate = self._stored.bytes_per_s
                step = min(size_bytes, rate or STEP_BYTES, STEP_BYTES)
                until_s = trio.current_time() + (step / rate if rate else 0.0)
                await self._take_of_daemon(step)
                await trio.sleep_until(until_s)
                await self._save_if_due()
                size_bytes -= step

    async def _save_if_due(self) -> None:
        if trio.current_time() >= self._saved_s + SAVE_S:
            await self._save()

    async def _save(self) -> None:
        """Store the progress. Raises _Stopped if the conversion was paused or replaced, or another pass has saved."""
        async with self._saving:
            known, progress = self._stored, replace(self._progress, updated_us=self._store.now_us())

            def advance(now: Conversion) -> Conversion:
                if now.id != known.id or now.progress.updated_us != known.progress.updated_us:
                    raise _Stopped
                return replace(now, progress=progress)

            self._stored = await self._conversions.change(known.account, known.bucket.encode(), advance)
            self._saved_s = trio.current_time()
        if self._stored.paused:
            raise _Stopped


def batches(lines: Sequence[ListedVersion]) -> list[list[ListedVersion]]:
    """Lines in runs that have at most WIDTH versions to convert. Versions of one name share a lock, and take turns."""
    found: list[list[ListedVersion]] = []
    names: set[bytes] = set()
    for line in lines:
        if not found or (_is_concerned(line) and (len(names) == WIDTH or line.name in names)):
            found.append([])
            names = set()
        found[-1].append(line)
        if _is_concerned(line):
            names.add(line.name)
    return found


def after_pass(progress: Progress, now_us: int) -> Progress:
    """The progress when the listing has ended: finished, or ready for another pass."""
    if not progress.failed_objects:
        return replace(progress, problem="", finished_us=now_us)
    return Progress(
        converted_objects=progress.converted_objects,
        converted_bytes=progress.converted_bytes,
        failed_passes=progress.failed_passes + 1,
        problem=f"{progress.failed_objects:,} left; the last was {progress.problem}",
        next_pass_us=now_us + min(RETRY_MAX_US, RETRY_FIRST_US << min(progress.failed_passes, 10)),
    )


def _is_concerned(line: ListedVersion) -> bool:
    return not line.delete_marker and follows_bucket(line.row.size_bytes, line.row.storage_class)


def _follows(info: ObjectInfo) -> bool:
    return follows_bucket(info.size_bytes, info.storage.storage_class)
