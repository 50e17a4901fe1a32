"""The hosts' processors, memory and VM storage in sum, for the overview. What is down counts for nothing. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from ringstead.api.console.frame.view import Link, Meter, Tile
from ringstead.settings.sizes import size_text
from scheduler.answers.hosts import HostStats, StorageUsage


def host_tiles(stats: Sequence[HostStats], storage: Sequence[StorageUsage]) -> list[Tile]:
    """There are no tiles without hosts."""
    if not stats:
        return []
    up = [one for one in stats if not one.host.is_down]
    servers = Link(f"Servers: {sum(one.host.servers for one in stats):,}", "/servers", {"all": "1"})
    hosts = Tile("Hosts up", Link(f"{len(up):,} of {len(stats):,}", "/hosts"), servers)
    return [hosts, _processors(up), _memory(up), _storage(up, storage)] if up else [hosts]


def _processors(up: Sequence[HostStats]) -> Tile:
    count = Link(f"{sum(one.host.processors for one in up):,}", "/hosts")
    vcpus = f"{sum(one.host.vcpus for one in up):,} of {sum(one.host.vcpu_limit for one in up):,} vCPUs"
    measured = [(one.load.cpus, one.host.processors) for one in up if one.load and one.load.cpus is not None]
    if not measured:
        return Tile("Processors", count, vcpus)
    share = sum(busy for busy, _ in measured) / (sum(processors for _, processors in measured) or 1)
    return Tile("Processors", count, Meter(share, f"{share:.0%} busy; {vcpus}"))


def _memory(up: Sequence[HostStats]) -> Tile:
    claimed_mib, limit_mib = sum(one.host.memory_mib for one in up), sum(one.host.memory_limit_mib for one in up)
    return _space("Memory for servers", "/hosts", claimed_mib << 20, limit_mib << 20)


def _storage(up: Sequence[HostStats], storage: Sequence[StorageUsage]) -> Tile:
    """The ring is left out, because its space is that of its stores."""
    ids = {one.host.id for one in up}
    own = [one for one in storage if one.storage.copies == 1 and not ids.isdisjoint(one.storage.host_ids)]
    return _space(
        "VM storage", "/storage", sum(one.used_bytes for one in own), sum(one.storage.size_bytes for one in own)
    )


def _space(title: str, path: str, used_bytes: int, size_bytes: int) -> Tile:
    meter = Meter(used_bytes / (size_bytes or 1), f"{size_text(max(0, size_bytes - used_bytes))} free")
    return Tile(title, Link(size_text(size_bytes), path), meter)
