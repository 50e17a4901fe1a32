"""Where an exercise runs: a host and an SR with room, and a second pair to move to. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.hypervisor import HostFacts, PoolInventory, SrFacts


@dataclass(frozen=True, slots=True)
class Place:
    host: HostFacts
    sr: SrFacts

    def __str__(self) -> str:
        return f"host {self.host.name}, SR {self.sr.name} ({self.sr.type})"


def first_places(inventory: PoolInventory, memory_bytes: int, disk_bytes: int, sr: str = "") -> list[Place]:
    """The places with that much room, the best first. `sr` is the uuid of the only SR to use.

    SRs that several hosts reach come first, since only they allow a move without disks.
    """
    found = [
        Place(host, each)
        for host in inventory.hosts
        if host.live and host.enabled and host.memory_free_bytes > memory_bytes
        for each in inventory.srs
        if host.uuid in each.hosts and sr in ("", each.uuid) and _free_bytes(each) >= disk_bytes
    ]
    return sorted(found, key=lambda it: (-len(it.sr.hosts), -_free_bytes(it.sr), -it.host.memory_free_bytes, str(it)))


def second_places(inventory: PoolInventory, memory_bytes: int, disk_bytes: int, first: Place) -> list[Place]:
    """The places to move to, the best first: another host and another SR, or at least one of them."""
    found = [each for each in first_places(inventory, memory_bytes, disk_bytes) if _uuids(each) != _uuids(first)]
    return sorted(found, key=lambda each: (each.host.uuid == first.host.uuid, each.sr.uuid == first.sr.uuid))


def _uuids(place: Place) -> tuple[str, str]:
    return place.host.uuid, place.sr.uuid


def _free_bytes(sr: SrFacts) -> int:
    return sr.size_bytes - sr.used_bytes
