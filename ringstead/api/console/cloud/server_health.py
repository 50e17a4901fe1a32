"""Which of a project's servers are down, paused or have a single copy. Unlike the operator's findings, it names no host."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from proxy.monitoring.health.verdict import Level
from ringstead.processes.findings import Finding
from scheduler.pools.links import PoolLink
from scheduler.pools.safety.disks import Safety
from scheduler.pools.safety.words import named
from scheduler.records.types import ServerRecord
from scheduler.service.server_details import silence_of, stall_of
from scheduler.transactions.display_names import displayed

_STATES: Final = {
    "servers-down": "down",
    "servers-paused": "paused",
    "servers-unknown": "out of the controller's sight",
}


def project_findings(servers: Iterable[ServerRecord], links: Mapping[str, PoolLink]) -> list[Finding]:
    """At most one of each kind, the worst first."""
    names: dict[str, list[str]] = {kind: [] for kind in _STATES}
    single = []
    for server in servers:
        if silence := silence_of(server, links):
            is_unknown = silence in ("pool down", "unverified")
            names["servers-unknown" if is_unknown else "servers-down"].append(displayed(server))
        elif stall := stall_of(server, links):
            names["servers-paused" if stall.is_paused else "servers-down"].append(displayed(server))
        disks = links[server.pool_id].disks() if server.pool_id in links else None
        if disks and any(disk.state is Safety.LOCAL for disk in disks.of_server(server.id)):
            single.append(displayed(server))
    found = [
        Finding(
            Level.ATTENTION, f"{named('server', names[kind], 'is', 'are')} {state}", "a server's page says why", kind
        )
        for kind, state in _STATES.items()
        if names[kind]
    ]
    if single:
        text = f"{named('server', single, 'has', 'have')} a disk with a single copy"
        found.append(Finding(Level.WELL, text, "keep backups, or use the ring or shared storage", "single-copy"))
    return found
