"""Works on one link until nothing waits: its queue, its failed keys and its comparison, side by side.

A large object holds up only later changes of its own key. A key that fails while the target answers is set aside and
retried later. If the target does not answer, the run ends and everything stays where it is.

Invariants:
- A change leaves the queue, and the comparison passes a key, only when the key is up to date or noted as failed.
- One task at a time works on a key.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeAlias
from weakref import WeakValueDictionary

import structlog
import trio

from proxy.concurrency import for_each
from proxy.sites.errors import SiteError
from proxy.sites.key_sync import KeySync, Listed
from proxy.sites.listings import walk
from proxy.sites.probe import probe
from proxy.sites.target import Target
from proxy.sites.upload import retried
from proxy.store.entry import CorruptEntry
from proxy.store.model import StoreError
from proxy.store.site_rules import Link
from proxy.store.sites.changes import Change, changes_in
from proxy.store.sites.ledger import Ledger, Progress, failure_in
from storage_node.wire.operations import Row

log = structlog.get_logger("sites")

ROWS_PER_BATCH: Final = 100
BATCHES_MAX: Final = 8
NODE_TRANSFERS: Final = 256
KEYS_PER_STEP: Final = 500
"""The comparison saves its position after so many keys."""

Take: TypeAlias = Callable[[float], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class SiteSettings:
    """How one node replicates."""

    interval_s: float = 1.0
    comparison_interval_s: float = 86_400.0
    retry_s: float = 30.0
    """The least time between two rounds through the failed keys."""
    transfers: int = 32
    """Keys at a time, for each link."""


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
        self._keys = KeySync(link, ledger, target, confirm)
        self._turns: WeakValueDictionary[bytes, trio.Lock] = WeakValueDictionary()
        self._slots = trio.CapacityLimiter(settings.transfers)
        self._taken: set[bytes] = set()
        """The names of the queue's rows that are being worked on."""

    def share(self, run_count: int) -> None:
        """Take a fair part of the node's transfers, so that no link waits for another."""
        self._slots.total_tokens = max(1, min(self._settings.transfers, NODE_TRANSFERS // run_count))

    async def next_batch(self) -> list[Row]:
        """The oldest rows that nobody works on. `follow` must get them."""
        taken = set(self._taken)
        if len(taken) >= ROWS_PER_BATCH * BATCHES_MAX:
            return []
        page = await self._ledger.queue.page(len(taken) + ROWS_PER_BATCH)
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

        async def follow_key(key: bytes) -> None:
            await self._sync(key, changes[key])
            for row in rows_of[key].values():
                open_keys[row.name].discard(key)
                if not open_keys[row.name]:
                    await self._ledger.queue.remove(row)
                    self._taken.discard(row.name)

        await for_each(changes, follow_key, min(len(changes), self._settings.transfers))

    async def retry_failures(self) -> None:
        """Try each failed key once more."""
        failures, marker = self._ledger.failures, b""

        async def retry(row: Row) -> None:
            if await self._sync(row.name, failure_in(row).changes, whole=True):
                await failures.remove(row)

        while rows := await failures.page(KEYS_PER_STEP, marker):
            await for_each(rows, retry, max(1, self._settings.transfers // 4))
            marker = rows[-1].name

    async def compare(self, progress: Progress, save: Callable[[Progress], Awaitable[None]]) -> None:
        """Go on with the comparison to its end, copying what is missing."""

        async def check(line: tuple[bytes, Listed]) -> None:
            await self._sync(line[0], listed=line[1])

        async with aclosing(walk(self._link, self._ledger, self._target, progress.marker or b"")) as keys:
            while progress.marker is not None:
                step: list[tuple[bytes, Listed]] = []
                while len(step) < KEYS_PER_STEP and (line := await anext(keys, None)) is not None:
                    step.append((line[0], {row.version_id: row for row in line[1]}))
                await for_each(step, check, max(1, self._settings.transfers // 2))
                if step:
                    progress = progress._replace(marker=step[-1][0], compared_count=progress.compared_count + len(step))
                else:
                    progress = progress._replace(marker=None, finished_us=self._target.store.now_us())
                await save(progress)

    async def check_target(self) -> None:
        """Raises SiteError if it does not answer."""
        if await retried(partial(probe, self._target.client, self._link.sync)) != self._target.state:
            raise LinkChanged

    async def _sync(
        self, key: bytes, changes: Sequence[Change] = (), listed: Listed | None = None, *, whole: bool = False
    ) -> bool:
        """Whether the key is up to date. If not, it is noted as failed."""
        async with self._turns.setdefault(key, trio.Lock()), self._slots:
            await self._take(1)
            try:
                await retried(partial(self._keys.sync, key, changes, listed, whole=whole))
            except (SiteError, StoreError, CorruptEntry) as error:
                await self.check_target()
                if await self._ledger.fail(key, str(error), self._target.store.now_us(), changes):
                    log.warning("a key is not replicated", key=key.decode(), to=self._link.target, reason=str(error))
                return False
        return True
