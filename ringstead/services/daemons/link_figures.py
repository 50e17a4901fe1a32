"""The metrics of replication to other sites. Each node reports the links that it replicates, also while `mirror` is paused.

Problem: /metrics has no login, and a link's series name a project and its buckets. But alerts must work without extra setup.

Idea: as with servers, those series go into files that only `server_metrics_networks` gets. Totals by remote go to every
scraper, and the alerts use only these.

Invariant: no label of the totals is chosen by a project.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
import trio

from proxy.monitoring.node_metrics import GAUGE, SERVERS_SUFFIX, Family, leave, take_away, take_away_restricted
from proxy.sites.service import Sites
from proxy.sites.status import LinkStatus
from proxy.sites.watch import LinkReport, LinkWatch
from proxy.store.names import project_of
from ringstead.services.daemons.node_figures import WRITE_S
from storage_node.polling import next_poll

POLL_TIMEOUT_S: Final = 10.0
LINKS_PER_FILE: Final = 200
"""With the longest names, all escaped, a file stays below FILE_BYTES_MAX."""

log = structlog.get_logger("ringstead.figures")


async def leave_link_figures(folder: Path, service: str, sites: Sites) -> None:
    """Renew the figures for this machine's proxies until cancelled; then remove them."""
    watch, name, failing = LinkWatch(sites, led_here=True), f"{service}.links", False
    try:
        while True:
            report = await watch.poll(POLL_TIMEOUT_S)
            try:
                await trio.to_thread.run_sync(write_figures, folder, name, report.statuses, sites.store.now_us())
                failing = False
            except OSError as error:
                if not failing:
                    log.warning("the metrics file of replication can't be written", reason=str(error))
                failing = True
            await next_poll(WRITE_S)
    finally:
        with suppress(OSError):
            take_away(folder, name)
            take_away_restricted(folder, name)


def write_figures(folder: Path, name: str, statuses: Sequence[LinkStatus], now_us: int) -> None:
    """Replace the files of this name. Raises OSError."""
    leave(folder, name, _remote_families(statuses, now_us), time.time())
    ordered, written = sorted(statuses, key=lambda one: one.link.id), set()  # so that a link stays in its file
    for first in range(0, len(ordered), LINKS_PER_FILE):
        families = _link_families(ordered[first : first + LINKS_PER_FILE], now_us)
        leave(folder, f"{name}-{first}", families, time.time(), suffix=SERVERS_SUFFIX)
        written.add(f"{name}-{first}{SERVERS_SUFFIX}")
    take_away_restricted(folder, name, but=written)


def _remote_families(statuses: Sequence[LinkStatus], now_us: int) -> list[Family]:
    """Return the metrics of replication, summed up for each remote."""
    backlog = Family("ringstead_remote_backlog", "Changes and existing objects that wait for the remote.", GAUGE)
    oldest = Family("ringstead_remote_oldest_seconds", "The age of the oldest waiting or failed item.", GAUGE)
    failed = Family("ringstead_remote_failed_keys", "Keys that could not be copied.", GAUGE)
    blocked = Family("ringstead_remote_blocked_links", "Links that can copy nothing.", GAUGE)
    by_remote = defaultdict(list)
    for status in statuses:
        by_remote[status.link.remote].append(status)
    for remote, links in by_remote.items():
        report = LinkReport(links)
        backlog.add(report.backlog, remote=remote)
        oldest.add(report.oldest_s(now_us), remote=remote)
        failed.add(report.failed_count, remote=remote)
        blocked.add(sum(one.state == "blocked" for one in links), remote=remote)
    return [backlog, oldest, failed, blocked]


def _link_families(statuses: Sequence[LinkStatus], now_us: int) -> list[Family]:
    """Return the metrics of replication for each link."""
    backlog = Family("ringstead_link_backlog", "Changes and existing objects that wait for the target.", GAUGE)
    oldest = Family("ringstead_link_oldest_seconds", "The age of the oldest waiting or failed item.", GAUGE)
    failed = Family("ringstead_link_failed_keys", "Keys that could not be copied.", GAUGE)
    blocked = Family("ringstead_link_blocked", "1 while nothing can be copied.", GAUGE)
    paused = Family("ringstead_link_paused", "1 while no rule is enabled.", GAUGE)
    compared = Family("ringstead_link_comparison_time_seconds", "When the last comparison ended, since 1970.", GAUGE)
    for status in statuses:
        labels = {"project": project_of(status.account), "bucket": status.container.decode()}
        labels |= {"remote": status.link.remote, "target_bucket": status.link.bucket}
        backlog.add(status.backlog, **labels)
        oldest.add(status.oldest_s(now_us), **labels)
        failed.add(status.failed_count, **labels)
        blocked.add(status.state == "blocked", **labels)
        paused.add(not status.link.enabled, **labels)
        if status.progress.finished_us:
            compared.add(status.progress.finished_us / 1e6, **labels)
    return [backlog, oldest, failed, blocked, paused, compared]
