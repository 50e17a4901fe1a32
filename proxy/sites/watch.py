"""The status of many links within a deadline, for `ringstead status`, the console and the metrics.

Problem: a link's status costs several reads, and a cluster can have thousands of links. Monitoring is needed most when
devices hang, so it can't wait for all of them as `Sites.statuses` does.

Idea: read several links at once, and report what has arrived at the deadline. A watch remembers its results. Each poll reads
the links that it does not know, and renews the oldest of the others.

Invariants: no remote is contacted; a report that lacks a link says so; no status is older than KEPT_S when a poll begins.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from proxy.sites.registry import LinkEntry, Registry
from proxy.sites.status import LinkStatus, status_of
from proxy.store.data_format import has_format_3
from proxy.store.encryption.sealing import Sealer
from proxy.store.model import StoreError
from proxy.store.names import RESERVED_ACCOUNT, project_of
from proxy.store.sites.changes import queue_of
from proxy.store.store import ObjectStore
from ringstead_common.counts import count_text

if TYPE_CHECKING:
    from proxy.sites.service import Sites

PARALLEL: Final = 16
RENEWED_PER_POLL: Final = 100
KEPT_S: Final = 300.0
_TROUBLES: Final = ("blocked", "failing")


@dataclass(frozen=True, slots=True)
class LinkReport:
    """Several links. The totals leave out paused ones, which are meant to wait."""

    statuses: Sequence[LinkStatus] = ()
    complete: bool = True
    """False if the store has not answered for every link."""

    @property
    def enabled(self) -> list[LinkStatus]:
        """The links that are not paused."""
        return [one for one in self.statuses if one.link.enabled]

    @property
    def troubled(self) -> list[LinkStatus]:
        """The links that are blocked or failing."""
        return [one for one in self.statuses if one.state in _TROUBLES]

    @property
    def backlog(self) -> int:
        return sum(one.backlog for one in self.enabled)

    @property
    def failed_count(self) -> int:
        return sum(one.failed_count for one in self.enabled)

    def oldest_s(self, now_us: int) -> float:
        """The age of the oldest item."""
        return max((one.oldest_s(now_us) for one in self.enabled), default=0.0)


class LinkWatch:
    """Watches all links, or with `led_here` those that this node replicates."""

    def __init__(self, sites: Sites, *, led_here: bool = False) -> None:
        self._sites = sites
        self._led_here = led_here
        self._known: dict[LinkEntry, tuple[float, LinkStatus | None]] = {}
        """When each was read. A link that was stopped has no status."""

    async def poll(self, timeout_s: float, account: str = "") -> LinkReport:
        """The links of one account, or of all. Blocked ones come first, then failing ones, each by their oldest item."""
        entries = None
        with trio.move_on_after(timeout_s), suppress(StoreError):
            entries = [entry for entry in await self._entries() if account in ("", entry.account)]
            due = iter(self._due(entries))
            async with trio.open_nursery() as nursery:
                for _ in range(min(PARALLEL, len(entries))):
                    nursery.start_soon(self._read, due)
        if entries is None:
            return LinkReport(complete=False)
        found = [self._known[entry][1] for entry in entries if entry in self._known]
        return LinkReport(sorted(filter(None, found), key=_urgency), len(found) == len(entries))

    async def _entries(self) -> list[LinkEntry]:
        store = self._sites.store
        links = (await self._sites.registry.read()).links if has_format_3(store.cluster) else {}
        return sorted(
            entry
            for link_id, entry in links.items()
            if not self._led_here or queue_of(store.containers, link_id).is_led_here()
        )

    def _due(self, entries: Sequence[LinkEntry]) -> list[LinkEntry]:
        since_s = trio.current_time() - KEPT_S
        known = self._known = {entry: read for entry, read in self._known.items() if read[0] > since_s}
        oldest = sorted((entry for entry in entries if entry in known), key=lambda entry: known[entry][0])
        return [*(entry for entry in entries if entry not in known), *oldest[:RENEWED_PER_POLL]]

    async def _read(self, due: Iterator[LinkEntry]) -> None:
        for entry in due:
            try:
                active = await self._sites.active(entry, paused_too=True)
                status = await status_of(self._sites.store, active.source, active.link) if active else None
            except StoreError:
                self._known.pop(entry, None)
            else:
                self._known[entry] = trio.current_time(), status


async def poll_once(store: ObjectStore, sealer: Sealer, timeout_s: float) -> LinkReport:
    """Report all links. Without any, it does not load the clients of other sites, which takes a tenth of `status`."""
    deadline_s, has_links = trio.current_time() + timeout_s, None
    with trio.move_on_at(deadline_s), suppress(StoreError):
        has_links = has_format_3(store.cluster) and bool((await Registry(store.records, sealer).read()).links)
    if not has_links:
        return LinkReport(complete=has_links is not None)
    left_s = max(0.0, deadline_s - trio.current_time())
    from proxy.sites.service import Sites

    return await LinkWatch(Sites(store, sealer)).poll(left_s)


def source_name(status: LinkStatus) -> str:
    """`PROJECT/BUCKET`. Server backups are all that the reserved account replicates."""
    if status.account == RESERVED_ACCOUNT:
        return "server backups"
    return f"{project_of(status.account)}/{status.container.decode()}"


def trouble_text(status: LinkStatus) -> str:
    """What is wrong with a blocked or failing link, as a clause without the reason."""
    count = status.failed_count
    trouble = "is blocked" if status.state == "blocked" else f"fails for {count_text(count, 'key')}"
    return f"replication of {source_name(status)} to {status.link.target} {trouble}"


def _urgency(status: LinkStatus) -> tuple[bool | int, ...]:
    return *(status.state != one for one in _TROUBLES), not status.link.enabled, not status.oldest_us, status.oldest_us
