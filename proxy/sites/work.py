"""The links that this node replicates (a `replicator.daemons.queue_worker.Queues`).

The node with the first reachable device of a link's queue works on it. All state is in the store, so another node goes on
where this one stopped. If two work on a link for a while, they repeat requests.

A comparison copies the existing objects. It starts `CACHE_S` after new rules were seen, when every proxy queues its
changes. It runs again periodically, and finds what a proxy wrote but did not live to queue, and what the target has lost.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import trio
from xxhash import xxh3_64_hexdigest

from proxy.s3.request.replicas import pack_state
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.link_run import ROWS_PER_BATCH, LinkChanged, LinkRun, SiteSettings, Take
from proxy.sites.registry import LinkEntry
from proxy.sites.service import ActiveLink, Sites
from proxy.sites.status import status_of
from proxy.sites.target import Target
from proxy.sites.upload import Limit
from proxy.store.listings.catalogs import is_live
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import StoreError
from proxy.store.names import CONTAINER, container_key
from proxy.store.sites.ledger import Ledger, Progress

LINKS_PER_POLL: Final = 50
"""With more links on a node, each is looked at less often."""
PROBE_INTERVAL_S: Final = 60.0
_RETRY_SHARE: Final = 0.1
"""The share of the time that may go into keys that keep failing."""


@dataclass(slots=True)
class _Schedule:
    """The times at which this node next does something for a link, by the monotonic clock."""

    polled_s: float = -math.inf
    retry_s: float = -math.inf
    waiting: tuple[int, int] | None = None


class SiteWork:
    """The queues of all links. `limit_of` makes a limit of so many bytes a second."""

    def __init__(self, sites: Sites, settings: SiteSettings, limit_of: Callable[[float], Limit]) -> None:
        self._sites = sites
        self._store = sites.store
        self._settings = settings
        self._limit_of = limit_of
        self._schedules: dict[LinkEntry, _Schedule] = {}
        self._run_count = 0
        self.has_links = True
        """False if `waiting` last found none in the cluster."""
        self._named: dict[str, LinkEntry] = {}

    async def waiting(self) -> Mapping[str, tuple[int, int]] | None:
        """See Queues."""
        try:
            links = (await self._sites.registry.read()).links
        except StoreError:
            return None
        self.has_links = bool(links)
        led = [entry for link_id, entry in links.items() if Ledger(self._store.containers, link_id).queue.is_led_here()]
        self._schedules = {entry: self._schedules.get(entry) or _Schedule() for entry in led}
        for entry, schedule in sorted(self._schedules.items(), key=lambda pair: pair[1].polled_s)[:LINKS_PER_POLL]:
            schedule.polled_s = trio.current_time()
            with suppress(StoreError):
                schedule.waiting = await self._poll(entry)
        waiting = {entry: schedule.waiting for entry, schedule in self._schedules.items() if schedule.waiting}
        self._named = {_name_of(entry): entry for entry in waiting}
        return {name: waiting[entry] for name, entry in self._named.items()}

    async def work(self, name: str, take: Take) -> str:
        """See Queues."""
        entry = self._named.get(name)
        if entry is None or (schedule := self._schedules.get(entry)) is None:
            return ""
        ledger = Ledger(self._store.containers, entry.id)
        self._run_count += 1
        try:
            if (active := await self._sites.active(entry)) is None:
                await self._clean_up(entry, ledger)
            elif await self._has_work(active, ledger, schedule):
                target = await self._sites.open_target(active.source, active.link)
                async with aclosing(target.client):
                    await self._run(active, ledger, target, schedule, take)
        except LinkChanged:
            pass
        except (SiteError, StoreError) as error:
            with suppress(StoreError):
                if (progress := await ledger.progress()).problem != str(error):
                    await ledger.save(progress._replace(problem=str(error)))
            return str(error)
        finally:
            self._run_count -= 1
        return ""

    async def _poll(self, entry: LinkEntry) -> tuple[int, int] | None:
        now_us = self._store.now_us()
        if (active := await self._sites.active(entry)) is None:
            return (0, now_us) if await self._is_obsolete(entry) else None
        status = await status_of(self._store, active.source, active.link)
        if status.backlog or status.failed_count:
            return status.backlog + status.failed_count, status.oldest_us
        due = status.progress.problem or self._is_comparison_due(active, status.progress)
        return (0, now_us - now_us % 30_000_000) if due else None  # a time that changes would end the worker's backoff

    def _is_comparison_due(self, active: ActiveLink, progress: Progress) -> bool:
        age_s = abs(self._store.now_us() - progress.finished_us) / 1e6
        changed = progress.rules_changed != active.link.changed
        return changed or progress.marker is not None or age_s >= self._settings.comparison_interval_s

    async def _has_work(self, active: ActiveLink, ledger: Ledger, schedule: _Schedule) -> bool:
        if await ledger.queue.page(1) or trio.current_time() >= schedule.retry_s:
            return True
        progress = await ledger.progress()
        return bool(progress.problem) or self._is_comparison_due(active, progress)

    async def _run(self, active: ActiveLink, ledger: Ledger, target: Target, schedule: _Schedule, take: Take) -> None:
        confirm = partial(self._confirm, active, ledger, target)
        run = LinkRun(active.link, ledger, target, self._settings, take, confirm)
        probed_s = trio.current_time()
        target_digest = digest_of(target)
        if (progress := await ledger.progress()).problem:
            await ledger.save(progress._replace(problem=""))

        async def dispatch() -> None:
            nonlocal probed_s
            while True:
                await confirm()
                run.share(self._run_count)
                if trio.current_time() > probed_s + PROBE_INTERVAL_S:
                    await run.check_target()
                    probed_s = trio.current_time()
                if "comparison" not in tasks.running:
                    progress = await ledger.progress()
                    if progress.target_digest != target_digest or self._is_comparison_due(active, progress):
                        tasks.start("comparison", partial(self._compare, active, ledger, run, target_digest))
                if "retry" not in tasks.running and trio.current_time() >= schedule.retry_s:
                    tasks.start("retry", partial(self._retry, run, schedule))
                if rows := await run.next_batch():
                    tasks.start("changes", partial(run.follow, rows))
                if tasks.running == ["dispatch"]:
                    return
                if len(rows) < ROWS_PER_BATCH:
                    await trio.sleep(self._settings.interval_s / 2)

        async with trio.open_nursery() as nursery:
            tasks = _Tasks(nursery)
            tasks.start("dispatch", dispatch)
        if tasks.error is not None:
            raise tasks.error

    async def _confirm(self, active: ActiveLink, ledger: Ledger, target: Target) -> None:
        """Check that the link is unchanged and still led here.

        Raises LinkChanged. A new bandwidth limit takes effect without that.
        """
        now = await self._sites.active(active.entry)
        if now is None or not ledger.queue.is_led_here() or _essentials(now) != _essentials(active):
            raise LinkChanged
        rate, uploader = now.link.bytes_per_s, target.uploader
        if rate != (uploader.limit.rate_per_s if uploader.limit else 0):
            uploader.limit = self._limit_of(rate) if rate else None

    async def _retry(self, run: LinkRun, schedule: _Schedule) -> None:
        begun_s = trio.current_time()
        took_s = 0.0 if await run.retry_failures() else trio.current_time() - begun_s
        schedule.retry_s = trio.current_time() + max(self._settings.retry_s, min(took_s / _RETRY_SHARE, 3600))

    async def _compare(self, active: ActiveLink, ledger: Ledger, run: LinkRun, target_digest: str) -> None:
        saved = await ledger.progress()
        fresh = Progress(active.link.changed, target_digest, begun_us=self._store.now_us())

        async def save(progress: Progress) -> None:
            nonlocal saved
            if await ledger.progress() != saved:  # a new comparison was asked for
                raise LinkChanged
            await ledger.save(progress)
            saved = progress

        if saved.rules_changed != fresh.rules_changed:
            await trio.sleep(CACHE_S)
            await save(fresh)
        elif saved.target_digest != target_digest:
            await save(fresh)
        elif saved.marker is None:
            await save(fresh._replace(finished_us=saved.finished_us))
        try:
            await run.compare(saved._replace(problem=""), save)
        except RemoteError as error:
            await run.check_target()
            # Only the listing fails, so new changes go on.
            await save(saved._replace(problem=f"the target can't be compared: {error}"))
            await trio.sleep(self._settings.retry_s)

    async def _is_obsolete(self, entry: LinkEntry) -> bool:
        """Whether no rule can name this link again: its remote was removed, or its bucket deleted."""
        settings = await self._sites.source_settings(entry)
        if settings is not None and any(link.id == entry.id for link in settings.links):
            return False
        if entry.remote not in (await self._sites.registry.read()).remotes:
            return True
        if settings is not None:
            return settings.created != entry.created
        catalog = await self._store.catalogs.settled_catalog(CONTAINER, container_key(entry.account, entry.container))
        return catalog is not None and not is_live(catalog)

    async def _clean_up(self, entry: LinkEntry, ledger: Ledger) -> None:
        if await self._is_obsolete(entry):
            await ledger.clear()
            await self._sites.unregister(entry, partial(self._is_obsolete, entry))


class _Tasks:
    """Tasks of which the first that fails ends all. Its error is kept, in no group."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.running: list[str] = []
        self.error: Exception | None = None

    def start(self, kind: str, work: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            try:
                await work()
            except (SiteError, StoreError, LinkChanged) as error:
                self.error = self.error or error
                self._nursery.cancel_scope.cancel()
            finally:
                self.running.remove(kind)

        self.running.append(kind)
        self._nursery.start_soon(run)


def digest_of(target: Target) -> str:
    """The `Progress.target_digest` of a comparison with it."""
    state = target.state._replace(takes_batches=False)  # an upgrade of the target leaves its copies valid
    return xxh3_64_hexdigest(target.client.address.url.encode() + pack_state(state))


def _essentials(active: ActiveLink) -> tuple[object, ...]:
    source = active.source
    return replace(active.link, bytes_per_s=0), active.remote, source.versioning, source.object_lock is None


def _name_of(entry: LinkEntry) -> str:
    return f"{entry.container.decode()} to {entry.remote}/{entry.bucket} ({entry.id[:8]})"
