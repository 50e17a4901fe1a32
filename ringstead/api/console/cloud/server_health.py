"""Which of a project's servers are down, paused or have a single copy. Unlike the operator's findings, it names no host."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from proxy.monitoring.health.verdict import Level
from ringstead.processes.findings import Finding
from scheduler.pools.links import PoolLink
from scheduler.pools.safety.disks import Safety
from scheduler.pools.safety.words import named
from scheduler.records.applications.databases import DatabasePart
from scheduler.records.types import ServerRecord
from scheduler.service.server_details import silence_of, stall_of
from scheduler.transactions.display_names import displayed

_STATES: Final = {
    "servers-down": "down",
    "servers-paused": "paused",
    "servers-unknown": "out of the controller's sight",
}


def project_findings(
    servers: Iterable[ServerRecord], links: Mapping[str, PoolLink], parts: Mapping[str, DatabasePart] | None = None
) -> list[Finding]:
    """Return the troubles of a project's servers: at most one of each kind, the worst first.

    `parts` are those of database instances, by their ids.
    """
    names: dict[str, list[str]] = {kind: [] for kind in _STATES}
    single = []
    needs_backups = False
    for server in servers:
        part = parts.get(server.id) if parts else None
        name = f"{displayed(server)} of {part.owner_text}" if part else displayed(server)
        if silence := silence_of(server, links):
            is_unknown = silence in ("pool down", "unverified")
            names["servers-unknown" if is_unknown else "servers-down"].append(name)
        elif stall := stall_of(server, links):
            names["servers-paused" if stall.is_paused else "servers-down"].append(name)
        disks = links[server.pool_id].disks() if server.pool_id in links else None
        if disks and any(disk.state is Safety.LOCAL for disk in disks.of_server(server.id)):
            single.append(name)
            needs_backups = needs_backups or part is None
    found = [
        Finding(
            Level.ATTENTION, f"{named('server', names[kind], 'is', 'are')} {state}", "a server's page says why", kind
        )
        for kind, state in _STATES.items()
        if names[kind]
    ]
    if single:
        text = f"{named('server', single, 'has', 'have')} a disk with a single copy"
        remedy = "use the ring or shared storage"
        found.append(
            Finding(Level.WELL, text, f"keep backups, or {remedy}" if needs_backups else remedy, "single-copy")
        )
    return found
