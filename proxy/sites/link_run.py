"""Works on one link until nothing waits: its queue, its failed keys and its comparison, side by side.

A large object holds up only later changes of its own key. A key that fails while the target answers is set aside and
retried later. If the target does not answer, the run ends and everything stays where it is.

New small objects go to a Ringstead target in batches first. What a batch leaves is synced key by key.

Invariants:
- A change leaves the queue, and the comparison passes a key, only when the key is up to date or noted as failed.
- One task at a time works on a key.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeAlias
from weakref import WeakValueDictionary

import structlog
import trio

from proxy.concurrency import for_each
from proxy.sites.batches import Batches, Versions, groups_of, new_versions
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.key_sync import KeySync
from proxy.sites.listings import walk
from proxy.sites.probe import probe
from proxy.sites.ringstead_target import RingsteadTarget
from proxy.sites.target import Listed, Target
from proxy.sites.upload import retried
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.entry import CorruptEntry
from proxy.store.model import StoreError
from proxy.store.sites.changes import Change, changes_in
from proxy.store.sites.ledger import Ledger, Progress, failure_in
from storage_node.timestamp import microseconds
from storage_node.wire.operations import Row

log = structlog.get_logger("sites")

ROWS_PER_BATCH: Final = 100
BATCHES_MAX: Final = 8
NODE_TRANSFERS: Final = 256
URGENT_US: Final = 300_000_000
"""Once a change has waited so long, clients no longer come first."""
_KEYS_PER_TAKE: Final = 8
_TRANSFERS_PER_BATCH: Final = 16
"""A link has one batch under way for so many of its transfers."""
KEYS_PER_STEP: Final = 500
"""The comparison saves its position after so many keys."""

Take: TypeAlias = Callable[[float], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class SiteSettings:
    interval_s: float = 1.0
    comparison_interval_s: float = 86_400.0
    retry_s: float = 30.0
    """The least time between two rounds through the failed keys."""
    transfers: int = 64
    """Keys at a time, for each link."""
    back_off: Callable[[], Awaitable[None]] | None = None
    """Waits while clients need the processors."""


class LinkChanged(Exception):
    """The rules, the remote or the target are no longer those that the run began with."""


class LinkRun:
    """One run. Its methods raise SiteError, StoreError and LinkChanged."""

    def __init__(
        self,
        link: Link,
        ledger: Ledger,
        target: Target,
        settings: SiteSettings,
        take: Take,
        confirm: Callable[[], Awaitable[None]],
    ) -> None:
        self._link = link
        self._ledger = ledger
        self._target = target
        self._settings = settings
        self._take = take
        self._paid_count = 0
        self._urgent = False
        target.uploader.back_off = self._back_off
        self._keys = KeySync(link, ledger, target, confirm, self._gather)
        self._gathered = trio.Event()
        self._gathered.set()
        self._turns: WeakValueDictionary[bytes, trio.Lock] = WeakValueDictionary()
        self._slots = trio.CapacityLimiter(settings.transfers)
        self._groups, self._requests = trio.CapacityLimiter(1), trio.CapacityLimiter(1)
        self._batches: Batches | None = None
        if isinstance(target, RingsteadTarget) and target.state.takes_batches:
            self._batches = Batches(link, ledger, target, self._requests)
        self._no_batches_until_s = 0.0
        self._taken: set[bytes] = set()
        """The names of the queue's rows that are being worked on."""

    def share(self, run_count: int) -> None:
        """Take a fair part of the node's transfers, so that no link waits for another."""
        self._slots.total_tokens = max(1, min(self._settings.transfers, NODE_TRANSFERS // run_count))
        self._requests.total_tokens = max(1, self._slots.total_tokens // _TRANSFERS_PER_BATCH)
        self._groups.total_tokens = 2 * self._requests.total_tokens  # or the target would idle while the next are read

    async def next_batch(self) -> list[Row]:
        """The oldest rows that nobody works on. `follow` must get them."""
        taken = set(self._taken)
        if len(taken) >= ROWS_PER_BATCH * BATCHES_MAX:
            return []
        page = await self._ledger.queue.page(len(taken) + ROWS_PER_BATCH)
        self._urgent = bool(page) and microseconds(page[0].timestamp) + URGENT_US < self._target.store.now_us()
        rows = [row for row in page if row.name not in taken][:ROWS_PER_BATCH]
        self._taken.update(row.name for row in rows)
        return rows

    async def follow(self, rows: Sequence[Row]) -> None:
        """Replicate the changes in these rows, and remove each row when its keys are done."""
        changes: dict[bytes, list[Change]] = {}
        rows_of: dict[bytes, dict[bytes, Row]] = {}
        open_keys: dict[bytes, set[bytes]] = {row.name: set() for row in rows}
        for row in rows:
            for change in changes_in(row.payload):
                changes.setdefault(change.key, []).append(change)
                rows_of.setdefault(change.key, {})[row.name] = row
                open_keys[row.name].add(change.key)

        async def finish(keys: Iterable[bytes]) -> None:
            finished = []
            for key in keys:
                for row in rows_of[key].values():
                    open_keys[row.name].discard(key)
                    if not open_keys[row.name]:
                        finished.append(row)
            if finished:
                await self._ledger.queue.remove_all(finished)
                self._taken.difference_update(row.name for row in finished)

        async def follow_key(key: bytes) -> None:
            await self._sync(key, changes[key])
            await finish([key])

        async def follow_keys(keys: Sequence[bytes]) -> None:
            await for_each(keys, follow_key, min(len(keys), 4 * self._settings.transfers))

        async def follow_group(group: Versions) -> None:
            copied = await self._copy_together(group)
            await finish([key for key in group if key in copied])
            await follow_keys([key for key in group if key not in copied])

        groups = groups_of(new_versions(changes)) if self._batches is not None else []
        alone = [key for key in changes if not any(key in group for group in groups)]
        work = [partial(follow_keys, alone), *(partial(follow_group, group) for group in groups)]
        await for_each(work, lambda one: one(), len(work))

    async def retry_failures(self) -> bool:
        """Try each failed key once more; whether all have succeeded."""
        failures, marker, succeeded = self._ledger.failures, b"", True

        async def retry(row: Row) -> None:
            nonlocal succeeded
            if await self._sync(row.name, failure_in(row).changes, whole=True):
                await failures.remove(row)
            else:
                succeeded = False

        while rows := await failures.page(KEYS_PER_STEP, marker):
            await for_each(rows, retry, max(1, self._settings.transfers // 4))
            marker = rows[-1].name
        return succeeded

    async def compare(self, progress: Progress, save: Callable[[Progress], Awaitable[None]]) -> None:
        """Go on with the comparison to its end, copying what is missing."""

        async def check(line: tuple[bytes, Listed]) -> None:
            if line[0] not in copied:
                await self._sync(line[0], listed=line[1])

        async def copy(group: Versions) -> None:
            copied.update(await self._copy_together(group))

        async with aclosing(walk(self._link, self._ledger, self._target, progress.marker or b"")) as keys:
            while progress.marker is not None:
                step: list[tuple[bytes, Listed]] = []
                while len(step) < KEYS_PER_STEP and (line := await anext(keys, None)) is not None:
                    step.append((line[0], {row.version_id: row for row in line[1]}))
                copied: set[bytes] = set()
                if self._batches is not None and not progress.finished_us:  # later, few keys are missing there
                    groups = groups_of({key: None for key, listed in step if not listed})
                    await for_each(groups, copy, len(groups))
                await for_each(step, check, max(1, self._settings.transfers - 4))
                if step:
                    progress = progress._replace(marker=step[-1][0], compared_count=progress.compared_count + len(step))
                else:
                    await self.retry_failures()  # so that keys which it has repaired do not count as failed
                    progress = progress._replace(marker=None, finished_us=self._target.store.now_us())
                await save(progress)

    async def check_target(self) -> None:
        """Probe the target again. Raises LinkChanged if it has changed, and SiteError if it does not answer."""
        if await retried(partial(probe, self._target.client, self._link.sync)) != self._target.state:
            raise LinkChanged

    async def _copy_together(self, versions: Versions) -> Collection[bytes]:
        """The keys whose new versions a batch has copied. A key that another task works on is left out."""
        assert self._batches is not None
        async with self._groups, self._slots:
            if trio.current_time() < self._no_batches_until_s:
                return ()
            await self._take(len(versions))
            turns = {key: self._turns.setdefault(key, trio.Lock()) for key in versions}
            turns = {key: turn for key, turn in turns.items() if not turn.locked()}
            for turn in turns.values():
                turn.acquire_nowait()
            copied: Collection[bytes] = ()
            try:
                copied = await self._batches.copy({key: versions[key] for key in turns})
            except (RemoteError, StoreError):  # each key will find out for itself what is wrong
                self._no_batches_until_s = trio.current_time() + self._settings.retry_s
            finally:
                for turn in turns.values():
                    turn.release()
            self._paid_count += len(versions) - len(copied)
            return copied

    async def _gather(self) -> None:
        """Give up the transfer, and wait for other keys. A sync for each row of the ledger would double a copy's cost."""
        self._release()
        if self._gathered.is_set():
            self._gathered = trio.Event()
            try:
                await trio.sleep(self._settings.interval_s / 10)
            finally:
                self._gathered.set()
        else:
            await self._gathered.wait()

    def _release(self) -> None:
        with suppress(RuntimeError):  # this task has done so already
            self._slots.release()

    async def _sync(
        self, key: bytes, changes: Sequence[Change] = (), listed: Listed | None = None, *, whole: bool = False
    ) -> bool:
        """Whether the key is up to date. If not, it is noted as failed."""
        turn = self._turns.setdefault(key, trio.Lock())
        await _acquire(turn)
        try:
            await _acquire(self._slots)
            await self._pace()
            await retried(partial(self._keys.sync, key, changes, listed, whole=whole))
        except (SiteError, StoreError, CorruptEntry) as error:
            await self.check_target()
            if await self._ledger.fail(key, str(error), self._target.store.now_us(), changes):
                log.warning("a key is not replicated", key=key.decode(), to=self._link.target, reason=str(error))
            return False
        finally:
            self._release()
            turn.release()
        return True

    async def _pace(self) -> None:
        """Wait for the daemon's rate and pause, once for several keys."""
        if not self._paid_count:
            await self._take(_KEYS_PER_TAKE)
            self._paid_count += _KEYS_PER_TAKE
        self._paid_count -= 1
        await self._back_off()

    async def _back_off(self) -> None:
        if self._settings.back_off is not None and not self._urgent:
            await self._settings.back_off()


async def _acquire(lock: trio.Lock | trio.CapacityLimiter) -> None:
    """Acquire the lock, without a turn of the event loop if it is free."""
    try:
        lock.acquire_nowait()
    except trio.WouldBlock:
        await lock.acquire()
