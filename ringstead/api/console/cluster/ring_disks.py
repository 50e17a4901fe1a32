"""The state of all disks on the ring, for the overview. All visitors share one answer a second."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import trio

from proxy.store.cache import Cache
from proxy.store.model import StoreError
from ringstead.api.console.cluster.survey import FRESH_S
from ringstead.api.console.frame.view import Link, Meter, Tile
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend
from ringstead.node.protocol import ask_reports
from ringstead.node.record import Member
from ringstead.node.registry import Registry
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.ring_disks import health_of, host_news, hosts_of_up
from scheduler.pools.safety.disks import Safety
from scheduler.pools.safety.ring import RingHealth, percent
from scheduler.requests.storage import ShowRingHealth
from scheduler.service.service import Caller

NODES_S_MAX: Final = 2.0
HEADLINES: Final[Mapping[Safety, str]] = {
    Safety.STALLED: "Some servers wait for their disks",
    Safety.DAMAGED: "Some disks are damaged",
    Safety.UNKNOWN: "The state of some disks is unknown",
    Safety.DEGRADED: "Some disks have fewer copies than they should",
}
"""The worst first."""
_CONSOLE: Final = Caller("console", admin=True)


async def ring_health(visit: Visit) -> RingHealth | None:
    """Return the health of the disks on the ring; None without a ring.

    Only administrators may see more of it than its headline.
    """
    return await visit.shared(_cache).get("", lambda _: _ask(visit.backend))


def ring_tile(health: RingHealth) -> Tile:
    """How many disks have all their copies, and how far repairs are."""
    if not health.known:
        return Tile("Ring disks safe", "Unknown")
    safe = Link(f"{health.disks[Safety.SAFE]:,} of {sum(health.disks.values()):,}", "/storage")
    repair = Meter(health.progress, f"Repair: {percent(health.progress)}", progress=True)
    return Tile("Ring disks safe", safe, repair if health.repairs else "With all copies current")


def _cache(backend: Backend) -> Cache[RingHealth | None]:
    return Cache(time.monotonic, FRESH_S)


async def _ask(backend: Backend) -> RingHealth | None:
    """Ask this process's controller for the health of the ring's disks. Without an answer, ask the nodes."""
    if backend.cloud and (found := await backend.cloud.ask(_CONSOLE, ShowRingHealth())):
        return found
    directory, registry = DataDirectory(backend.proxy.ring_file.parent), Registry(backend.store)
    if not directory.member_file.exists():
        return health_of([host_news(hosts_of_up(directory.path))])
    members: Sequence[Member] = ()
    with suppress(StoreError), trio.move_on_after(NODES_S_MAX / 2):
        if (await registry.read_hosts()).ports:
            members = (await registry.read()).members
    reports = await ask_reports(members, directory.key_file, NODES_S_MAX)
    return health_of(report.ring_disks for report in reports.values())
