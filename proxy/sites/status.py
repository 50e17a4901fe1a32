"""How far a link is behind, read from the store. So every node gives the same answer, also while no daemon runs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.sites.ledger import Failure, Ledger, Progress, failure_in
from proxy.store.store import ObjectStore
from storage_node.timestamp import microseconds

FAILURES_SHOWN: Final = 10


@dataclass(frozen=True, slots=True)
class LinkStatus:
    account: str
    container: bytes
    link: Link
    backlog: int
    """Queued changes, and an estimate of the existing objects that are still to be copied."""
    oldest_us: int
    """Since when the oldest of those, or of `failures`, has waited; 0 if nothing waits."""
    failed_count: int
    failures: tuple[tuple[bytes, Failure], ...]
    """The first of the failed keys."""
    progress: Progress
    copies_existing: bool
    """The first comparison under these rules has not ended."""

    @property
    def state(self) -> str:
        """The link's state in a word or two."""
        if not self.link.enabled:
            return "paused"
        if self.progress.problem:
            return "blocked"
        if self.failed_count:
            return "failing"
        return "first copy" if self.copies_existing else "copying" if self.backlog else "in sync"

    def oldest_s(self, now_us: int) -> float:
        """The age of the oldest item."""
        return max(0.0, (now_us - self.oldest_us) / 1e6) if self.oldest_us else 0.0


async def status_of(store: ObjectStore, source: ContainerSettings, link: Link) -> LinkStatus:
    """Read a link's progress, backlog and failures. Raises StoreError."""
    ledger = Ledger(store.containers, link.id)
    # In this order: a key that fails is noted before it leaves the queue, or the comparison passes it.
    progress, first = await ledger.progress(), await ledger.queue.page(1)
    failures = tuple((row.name, failure_in(row)) for row in await ledger.failures.page(FAILURES_SHOWN))
    backlog = max(1, await ledger.queue.total()) if first else 0
    times_us = [*(microseconds(row.timestamp) for row in first), *(failure.since_us for _, failure in failures)]
    begun = progress.rules_changed == link.changed
    copies_existing = link.enabled and not (begun and progress.finished_us)
    if copies_existing:
        object_count = (await store.head_container(source.account, source.container)).object_count
        backlog += max(1, object_count - (progress.compared_count if begun else 0))
        times_us.append(progress.begun_us if begun else microseconds(link.changed))
    failed_count = max(len(failures), await ledger.failures.count()) if failures else 0
    oldest_us = min(times_us, default=0)
    return LinkStatus(
        source.account, source.container, link, backlog, oldest_us, failed_count, failures, progress, copies_existing
    )
