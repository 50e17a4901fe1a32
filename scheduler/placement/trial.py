"""Tries new servers and volumes one after the other, in a copy of the inventory. Pure; nothing is claimed.

Problem: each of a hundred servers may fit alone, although they don't fit together.

Idea: place each by the usual rule, and suppose its claims before the next one. Alternates, soft policies, cached
images and the ring's order are left out. They are slow, and only choose among the hosts that have room.

So the verdict is exact for equal servers. Servers of different sizes can be packed in another order when they are created.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace

from scheduler.errors import NoValidHost, NoValidSr
from scheduler.placement import reasons
from scheduler.placement.claim import Claim, DiskShare, HostLimit, HostShare, HostUsage, Role
from scheduler.placement.inventory import Inventory
from scheduler.placement.place import place, place_volume
from scheduler.placement.request import ServerRequest, VolumeRequest
from scheduler.placement.reserve import domains_around, overheads_of, without_room
from scheduler.placement.settings import PlacementSettings


@dataclass(frozen=True, slots=True)
class Growth:
    """A claim that becomes larger. A server that its host can't take then moves, as `elsewhere` asks."""

    held: Claim
    grown: Claim
    elsewhere: ServerRequest | None = None


class Trial:
    """Places servers and volumes one after the other, without claiming them.

    It changes the inventory that it is given. `claims` are those in it.
    """

    def __init__(self, inventory: Inventory, claims: Iterable[Claim], settings: PlacementSettings) -> None:
        self._inventory = inventory
        self._settings = replace(settings, ring=0.0, image=0.0, soft_affinity=0.0, choice_count=1, alternate_count=0)
        self._shares = Counter(claim.host for claim in claims if claim.host and claim.role is Role.HELD)
        self._used_hosts: set[str] = set()

    def add(self, owner: str, wanted: ServerRequest | VolumeRequest | Growth) -> None:
        """Suppose it under a new `owner`, so that one request can stand for many. Raises NoValidHost or NoValidSr."""
        if isinstance(wanted, Growth):
            self._grow(wanted)
        elif isinstance(wanted, VolumeRequest):
            found = place_volume(self._inventory, wanted, self._settings)
            share = DiskShare(owner, found.sr_id, wanted.disk.size_bytes, found.copies)
            self._exchange(None, Claim(owner, wanted.project, None, (share,)))
        else:
            self._exchange(None, self._placed(owner, wanted))

    def keeps_reserve(self) -> bool:
        """Whether the pools that got servers still have the room that `keep_room_for` asks for."""
        inventory = self._inventory
        free = zip(inventory.hosts, inventory.memory_free.tolist(), inventory.vcpus_free.tolist(), strict=True)
        usage = [HostUsage(HostLimit(host.host_id, mib, vcpus, host.is_open), 0, 0, 0) for host, mib, vcpus in free]
        pools = {host.pool_id: host.host_id for host in inventory.hosts if host.host_id in self._used_hosts}
        domains = (domains_around(inventory.hosts, host_id, self._settings.keep_room_for) for host_id in pools.values())
        overheads = overheads_of(inventory.hosts)
        return not any(without_room(each, usage, self._shares, overheads) for each in domains)

    def _placed(self, owner: str, request: ServerRequest) -> Claim:
        chosen = place(self._inventory, request, self._settings).chosen
        disks = tuple(
            DiskShare(disk.disk_id, goes.sr_id, disk.size_bytes, goes.copies)
            for disk, goes in zip(request.disks, chosen.disks, strict=True)
            if disk.sr_id != goes.sr_id
        )
        share = HostShare(chosen.host_id, request.flavor.memory_mib, request.flavor.vcpus)
        return Claim(owner, request.project, share, disks, request.membership)

    def _grow(self, growth: Growth) -> None:
        inventory = self._inventory
        free = {reasons.MEMORY: inventory.memory_free, reasons.VCPUS: inventory.vcpus_free}
        free[reasons.SR_SPACE] = inventory.sr_free
        least = {kind: amounts.clip(max=0) for kind, amounts in free.items()}  # a limit may be exceeded already
        self._exchange(growth.held, growth.grown)
        if not (lacking := {kind: 1 for kind, amounts in free.items() if (amounts < least[kind]).any()}):
            return
        self._exchange(growth.grown, growth.held)
        refusal = f"there is no room to grow: {reasons.advice(lacking)}"
        if growth.elsewhere is None or reasons.SR_SPACE in lacking:
            raise NoValidSr(refusal, lacking)
        try:
            self._exchange(replace(growth.held, disks=()), self._placed(growth.held.owner, growth.elsewhere))
        except NoValidHost:
            raise NoValidHost(refusal, lacking) from None

    def _exchange(self, old: Claim | None, new: Claim) -> None:
        if old == new:
            return
        if old:
            self._inventory.subtract([old])
            self._shares.subtract([old.host] if old.host else [])
        self._inventory.add([new])
        if new.host:
            self._shares[new.host] += 1
            self._used_hosts.add(new.host.host_id)
