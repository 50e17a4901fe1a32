"""Connections to the pools, their inventories, and the conversion of these for placement.

Problem: placement reasons about hosts and SRs with a place in the ring, claims about limits, the lifecycle about
verbs on a pool; and each pool can be away while the others work.

Idea: `Pools` holds one `PoolLink` a pool and looks at each now and then. What it sees becomes records (a host that
appears gets a device id, which it keeps for life), limits of claims, and an inventory for placement. The translation
is pure (`hosts_of`, `srs_of`). What is not ours in a pool takes room like everything else: VMs without our mark are
reserved memory, disks without it, and snapshots, are foreign bytes.

Invariants: a pool that does not answer closes its hosts to new claims and changes nothing else; a host or SR that is
gone from its pool keeps its record, closed, as long as a claim is on it.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from types import MappingProxyType
from typing import Final

import trio

from ring.topology import Device
from scheduler.drivers.access import KnownHosts
from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.differences import Selection, Tally
from scheduler.drivers.hypervisor import SYSTEM_SR_TYPES as SYSTEM_SR_TYPES
from scheduler.drivers.hypervisor import (
    DiskFacts,
    Gone,
    HostFacts,
    Hypervisor,
    HypervisorError,
    PoolInventory,
    SrFacts,
    Unreachable,
    VmFacts,
)
from scheduler.drivers.limits import VHD_BYTES_MAX
from scheduler.drivers.replication import RING, RING_SR, reserve_bytes
from scheduler.drivers.stalls import Stall
from scheduler.drivers.table import driver_of
from scheduler.drivers.traits import NO_LIMITS, Traits
from scheduler.errors import RequestError
from scheduler.placement.resources import THIN_RATIO, VCPU_RATIO, Host, Sr, Zone
from scheduler.pools.placement_requests import SERVER_OVERHEAD_MIB, memory_claim_mib
from scheduler.pools.safety.pool import PoolDisks
from scheduler.pools.safety.replica_sets import replica_sets
from scheduler.pools.safety.ring import JudgedRing
from scheduler.pools.zones import ZonesById, zone_of_host, zones_of_pool
from scheduler.records.disk_ids import cached_image, is_companion
from scheduler.records.types import HostRecord, PoolRecord, SrRecord

MIB: Final = 1 << 20
UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
VM_OVERHEAD_MIB: Final = 8
"""The minimum overhead that is added to the memory of a foreign VM."""
THIN_SR_TYPES: Final = frozenset({"ext", "nfs", "smb", "file", "linstor", "zfs", "xfs", "cephfs", "btrfs", "gfs2"})
"""The thin SR types, for drivers that do not set `SrFacts.thin`."""


@dataclass
class PoolLink:
    record: PoolRecord
    hypervisor: Hypervisor
    inventory: PoolInventory | None = None
    """As last seen; kept while the pool is away."""
    problem: str = "not reached yet"
    """Why it cannot be used now; empty while it can."""
    missing: frozenset[str] = frozenset()
    """Servers that are recorded here, and whose VM no pool had at the last two polls."""
    missing_disks: frozenset[str] = field(default=frozenset(), kw_only=True)
    """The same for the disks of volumes, and the root disks of servers."""
    login_stamp: bytes = b""
    """The stamp of the stored login that the driver uses."""
    known: KnownHosts = field(default_factory=KnownHosts)
    """The driver's knowledge of the hosts when it was last stored or loaded."""
    reads: int = 0
    """How many reads of the inventory have started."""
    read_order: tuple[int, int] = (0, 0)
    """Ranks the inventory against other reads: (number of the last fresh read that it includes, its own number)."""
    zones: ZonesById = field(default_factory=dict)
    """The zones of its hosts and SRs, as last recorded; empty if its hosts report none."""
    ring_problems: tuple[str, ...] = ()
    """What has failed in the last round of the ring's upkeep."""
    ring_obstacles: Mapping[str, str] = field(default_factory=dict)
    """By `Replication.group`: why a copy that should move cannot."""
    ring_unplaced: frozenset[str] = frozenset()
    """The groups among those whose only obstacle is that no store can take the copy."""
    stalls: Mapping[str, Stall] = field(default_factory=dict)
    """By server id: why an active server is paused, or waits to start again."""
    heard_s: dict[str, float] = field(default_factory=dict, repr=False, compare=False)
    """By host id: when this controller last saw it live, in seconds since 1970. It is only shown."""
    is_upgraded: Callable[[], bool] = field(default=lambda: True, repr=False, compare=False)
    """Whether nodes can no longer go back to release 0.3."""
    judged_ring: JudgedRing | None = field(default=None, init=False, repr=False, compare=False)
    judging_ring: trio.Lock = field(default_factory=trio.Lock, init=False, repr=False, compare=False)
    vm_sums: dict[int, Tally[VmFacts, tuple[str, str]]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )
    """For `hosts_of`, by the extra overhead of a server."""
    disk_sums: Tally[DiskFacts, tuple[str, str]] = field(
        default_factory=lambda: Tally(_disk_shares), init=False, repr=False, compare=False
    )
    images_and_snapshots: Selection[DiskFacts] = field(
        default_factory=lambda: Selection(_is_image_or_snapshot), init=False, repr=False, compare=False
    )
    limited_disks: Selection[DiskFacts] = field(
        default_factory=lambda: Selection(_has_limits), init=False, repr=False, compare=False
    )
    _disks: PoolDisks | None = field(default=None, init=False, repr=False, compare=False)

    def disks(self) -> PoolDisks | None:
        """How safe its disks are. The verdicts are kept until the inventory changes; None before the first one."""
        known, inventory = self._disks, self.inventory
        if inventory is not None and (not known or known.inventory is not inventory or known.problem != self.problem):
            known = self._disks = PoolDisks(inventory, self.problem, known)
        return known

    @property
    def traits(self) -> Traits:
        """The pool's traits as last seen.

        Until the upgrade is finished, disks are limited to a VHD's size: release 0.3 cannot back up a larger one.
        """
        traits = self.inventory.traits if self.inventory else Traits()
        if traits.disk_bytes_max > VHD_BYTES_MAX and not self.is_upgraded():
            return replace(traits, disk_bytes_max=VHD_BYTES_MAX)
        return traits


@dataclass
class Pools:
    """All pools. `link` makes the connection of one."""

    link: Callable[[PoolRecord], Hypervisor]
    links: dict[str, PoolLink] = field(default_factory=dict)

    def hypervisor(self, pool_id: str) -> Hypervisor:
        """The connection to a pool. Gone where it was removed."""
        if pool_id not in self.links:
            raise Gone(f"pool {pool_id} does not exist")
        return self.links[pool_id].hypervisor

    async def poll(self, pool_id: str, *, fresh: bool = False) -> PoolInventory:
        """What the pool holds now. Raises Unreachable, Refused, Gone.

        Reads overlap and end in any order. The later one counts, but one that is not fresh may lag behind the pool, so
        it never replaces a fresh one that it overlapped.
        """
        link = self.links.get(pool_id)
        if link is None:
            raise Gone(f"pool {pool_id} does not exist")
        link.reads += 1
        order = (link.reads if fresh else link.read_order[0], link.reads)
        try:
            inventory = await link.hypervisor.inventory(fresh=fresh)
        except HypervisorError as error:
            link.problem = str(error)
            raise
        link.problem = ""
        link.heard_s |= dict.fromkeys((host.uuid for host in inventory.hosts if host.live), time.time())
        if link.inventory is None or order > link.read_order:
            link.inventory = inventory
            link.read_order = order
        return link.inventory

    def seen(self, pool_id: str) -> PoolInventory:
        """What the pool held when it was last looked at. Unreachable where it never was."""
        link = self.links.get(pool_id)
        if link is None:
            raise Gone(f"pool {pool_id} does not exist")
        if link.inventory is None:
            raise Unreachable(f"pool {link.record.name}: {link.problem}")
        return link.inventory

    def pool_of_host(self, host_id: str) -> str:
        """The pool that a host was last seen in. Gone where no pool has it; Unreachable while a pool is yet to be seen."""
        for pool_id, link in self.links.items():
            if link.inventory is not None and any(host.uuid == host_id for host in link.inventory.hosts):
                return pool_id
        raise self._missing(f"host {host_id}")

    def pool_of_sr(self, sr_id: str) -> str:
        """The pool that an SR was last seen in. Gone, Unreachable as above."""
        for pool_id, link in self.links.items():
            if link.inventory is not None and any(sr.uuid == sr_id for sr in link.inventory.srs):
                return pool_id
        raise self._missing(f"SR {sr_id}")

    def srs_outside(self, pool_id: str) -> set[str]:
        """The SRs of all other pools, as last seen."""
        others = [link.inventory for key, link in self.links.items() if key != pool_id]
        return {sr.uuid for inventory in others if inventory is not None for sr in inventory.srs}

    def hosts_offering(self, template: str, network: str) -> frozenset[str]:
        """The hosts whose pool has a template and a network of these names, the network with a way out of that host if it
        has one anywhere; empty where nothing is named. RequestError if no pool that was seen has both.

        A template that is named by its uuid is looked for by whichever pool with templates is chosen.
        """
        seen = [link.inventory for link in self.links.values() if link.inventory is not None]
        if not network and (not template or (UUID.fullmatch(template) and all(each.templates for each in seen))):
            return frozenset()
        found: set[str] = set()
        for link in self.links.values():
            if link.inventory is not None:
                found |= _offering(link.inventory, template, link.record.networks.get(network, network))
        if not found and self.links and all(link.inventory is not None for link in self.links.values()):
            wanted = [f"{noun} {name!r}" for noun, name in (("template", template), ("network", network)) if name]
            command = "pool list --json" if network else "template list"
            raise RequestError(f"no pool has {' and '.join(wanted)}; `ringstead {command}` names what each has")
        return frozenset(found)

    def network_in(self, pool_id: str, name: str) -> str:
        return self.links[pool_id].record.networks.get(name, name) if pool_id in self.links else name

    def networks_between(self, source: str, target: str) -> dict[str, str]:
        """Map the networks of one pool to another's, by the pools' ids; see the function of this name."""
        names_here, names_there = (self.links[pool_id].record.networks for pool_id in (source, target))
        return networks_between(self.seen(source), self.seen(target), names_here, names_there)

    def hosts_of_other_drivers(self, pool_id: str) -> set[str]:
        """The hosts that no server of this pool can migrate to."""
        driver = driver_of(self.links[pool_id].record.url)
        others = [link.inventory for link in self.links.values() if driver_of(link.record.url) is not driver]
        return {host.uuid for inventory in others if inventory is not None for host in inventory.hosts}

    def cut_off(self, pool_id: str, vm: VmFacts) -> dict[str, str]:
        """The hosts that a VM cannot go to, each with the name of a network that the VM is on and that the host is not."""
        names = {network.uuid: network.name for network in self.seen(pool_id).networks}
        found = {}
        for key, link in self.links.items():
            if link.inventory is None:
                continue
            same = {uuid: uuid for uuid in names} if key == pool_id else self.networks_between(pool_id, key)
            on = {network.uuid: network.hosts for network in link.inventory.networks}
            for host in link.inventory.hosts:
                for network in vm.networks:
                    # A network without any interface lies within each host, and so does for all of them.
                    hosts = on.get(same.get(network, ""))
                    if network in names and (hosts is None or (hosts and host.uuid not in hosts)):
                        found[host.uuid] = names[network]
        return found

    def named(self, noun: str, name: str) -> tuple[str, VmFacts | DiskFacts]:
        """The VM or disk of that uuid (or its beginning, of eight characters at least) or name, and its pool. RequestError
        where there is none, or several; Unreachable while a pool is yet to be seen."""
        found: list[tuple[str, VmFacts | DiskFacts]] = []
        for pool_id, link in self.links.items():
            if link.inventory is not None:
                things: Iterable[VmFacts | DiskFacts] = link.inventory.disks
                if noun == "VM":
                    things = (vm for vm in link.inventory.vms if not vm.snapshot_id)
                found += [(pool_id, each) for each in things if _is_called(each, name)]
        if not found:
            unseen = [link.record.name for link in self.links.values() if link.inventory is None]
            if unseen:
                raise Unreachable(f"no pool that was seen has a {noun} {name!r}; pool {unseen[0]} does not answer yet")
        exact = [each for each in found if each[1].uuid == name]
        if len(exact or found) != 1:
            which = ", ".join(each.uuid for _, each in found[:8])
            raise RequestError(
                f"{len(found)} {noun}s are called {name!r}: {which}" if found else f"no pool has a {noun} {name!r}"
            )
        return (exact or found)[0]

    def _missing(self, what: str) -> HypervisorError:
        unseen = [link for link in self.links.values() if link.inventory is None]
        if unseen:
            return Unreachable(f"{what} is in no pool seen so far; pool {unseen[0].record.name}: {unseen[0].problem}")
        return Gone(f"no pool has {what}")

    def zone_of_host(self, host_id: str) -> tuple[int, int]:
        """The zone that a host was last seen in. Gone, Unreachable."""
        return zone_of_host(self.links[self.pool_of_host(host_id)].record, self.host(host_id))

    def zones(self) -> frozenset[Zone]:
        """Every zone that has a host or a pool."""
        return frozenset(zone for link in self.links.values() for zone in zones_of_pool(link.record, link.zones))

    def hosts_in(self, zone: Zone | None) -> list[str]:
        """The hosts of a zone, or all."""
        return [
            host.uuid
            for link in self.links.values()
            for host in (link.inventory.hosts if link.inventory else ())
            if zone in (None, zone_of_host(link.record, host))
        ]

    def host(self, host_id: str) -> HostFacts:
        """A host as last seen. Raises Gone."""
        inventory = self.seen(self.pool_of_host(host_id))
        return next(host for host in inventory.hosts if host.uuid == host_id)

    def sr(self, sr_id: str) -> SrFacts:
        """An SR as last seen. Raises Gone."""
        inventory = self.seen(self.pool_of_sr(sr_id))
        return next(sr for sr in inventory.srs if sr.uuid == sr_id)


def _is_called(thing: VmFacts | DiskFacts, name: str) -> bool:
    return name in (thing.uuid, thing.name) or (len(name) >= 8 and thing.uuid.startswith(name))


def _offering(inventory: PoolInventory, template: str, network: str) -> set[str]:
    if template and template not in inventory.templates and not (UUID.fullmatch(template) and inventory.templates):
        return set()
    hosts = {host.uuid for host in inventory.hosts}
    if not network:
        return hosts
    named = [each for each in inventory.networks if network in (each.name, each.uuid)]
    # A network without any interface lies within each host, and so does for all of them.
    return {host for each in named for host in (each.hosts or hosts)} & hosts


def device_of_host(record: HostRecord, pool: PoolRecord, facts: HostFacts | None) -> Device:
    """The host's place in the ring: weight is its memory in GiB, 0 while an operator empties it."""
    weight = 0.0 if facts is None or record.maintenance else max(1.0, round(facts.memory_total_bytes / (1 << 30), 2))
    return Device(record.device_id, *zone_of_host(pool, facts), record.node, 443, record.id, weight, "host")


def device_of_sr(record: SrRecord, pool: PoolRecord, facts: SrFacts | None, zones: tuple[Zone, ...] = ()) -> Device:
    """The SR's place in the ring: weight is its size in GiB. A local one is at its host's node, a shared one at its own.

    A device has one zone: the lowest of `zones`, or else the pool's.
    """
    region, zone = min(zones, default=(pool.region, pool.zone))
    weight = 0.0 if facts is None else max(1.0, round(facts.size_bytes / (1 << 30), 2))
    return Device(record.device_id, region, zone, record.node, 0, record.id, weight, "sr")


def topology_devices(link: PoolLink, hosts: Mapping[str, HostRecord], srs: Mapping[str, SrRecord]) -> list[Device]:
    """The pool's hosts and SRs as lines of the topology: by what they are, whatever an operator does with them now."""
    if link.inventory is None:
        return []
    found = [
        device_of_host(replace(hosts[facts.uuid], maintenance=False), link.record, facts)
        for facts in link.inventory.hosts
        if facts.uuid in hosts
    ]
    return found + [
        device_of_sr(srs[facts.uuid], link.record, facts, link.zones.get(facts.uuid, ()))
        for facts in link.inventory.srs
        if facts.uuid in srs
    ]


def _unclaimed_mib(vm: VmFacts, extra_mib: int) -> int:
    """What a running VM takes of its host's memory beyond its claim and the `extra_mib` reserved for each server."""
    memory_mib, overhead_mib = -(-vm.memory_bytes // MIB), -(-vm.memory_overhead_bytes // MIB)
    if vm.server_id:
        return max(0, memory_mib + overhead_mib - memory_claim_mib(memory_mib, vm.vcpu_count) - extra_mib)
    return memory_mib + max(VM_OVERHEAD_MIB + extra_mib, overhead_mib)


def _vm_shares(extra_mib: int, vm: VmFacts) -> Iterator[tuple[tuple[str, str], int]]:
    """What a VM takes of its host beyond its claim."""
    if vm.host:
        yield ("memory", vm.host), _unclaimed_mib(vm, extra_mib)
        yield ("vcpus", vm.host), 0 if vm.server_id else vm.vcpu_count


def _disk_shares(disk: DiskFacts) -> Iterator[tuple[tuple[str, str], int]]:
    """What a disk has written to each SR, and what it takes there without a claim."""
    image_id = cached_image(disk.disk_id)
    is_claimed = disk.disk_id and not (disk.snapshot_of or image_id or is_companion(disk.disk_id))
    is_claimed = is_claimed and not is_temporary(disk.disk_id)
    for sr_id in disk.stores or (disk.sr,):
        yield ("written", sr_id), disk.used_bytes
        if not is_claimed:
            yield (
                ("foreign", sr_id),
                min(disk.used_bytes, disk.size_bytes) if disk.frozen or image_id else disk.size_bytes,
            )


def _is_image_or_snapshot(disk: DiskFacts) -> bool:
    return bool(cached_image(disk.disk_id) or (disk.snapshot_of and disk.replication))


def _has_limits(disk: DiskFacts) -> bool:
    return bool(disk.disk_id) and disk.limits != NO_LIMITS


def hosts_of(
    link: PoolLink,
    records: Mapping[str, HostRecord],
    vcpu_ratio: float = VCPU_RATIO,
    claimed_mib: Mapping[str, int] | None = None,
    server_counts: Mapping[str, int] = MappingProxyType({}),
    halted_overhead_mib: Mapping[str, int] = MappingProxyType({}),
) -> list[Host]:
    """The pool's hosts for placement; one without a record is left out until it has one.

    With `claimed_mib`, the memory that is claimed by host, no host has more room than its pool reports as free, whatever
    takes the difference. `server_counts` says by host for how many servers the pool's extra overhead is reserved.
    `halted_overhead_mib` says by host what QEMU would take beyond that for the servers that don't run.
    """
    if link.inventory is None:
        return []
    traits = link.traits
    extra_mib = max(0, traits.overhead_mib - SERVER_OVERHEAD_MIB)
    taken = link.vm_sums.setdefault(extra_mib, Tally(partial(_vm_shares, extra_mib))).of(link.inventory.vms)
    found = []
    for facts in link.inventory.hosts:
        record = records.get(facts.uuid)
        if record is None:
            continue
        servers = server_counts.get(facts.uuid, 0) if extra_mib else 0
        reserved_mib = -(-facts.memory_overhead_bytes // MIB) + taken["memory", facts.uuid] + servers * extra_mib
        runs_qemu = facts.hypervisor in ("kvm", "emulation")
        if runs_qemu:
            reserved_mib += halted_overhead_mib.get(facts.uuid, 0)
        if claimed_mib is not None:
            taken_mib = facts.memory_total_bytes // MIB - facts.memory_free_bytes // MIB
            reserved_mib = max(reserved_mib, taken_mib - claimed_mib.get(facts.uuid, 0))
        found.append(
            Host(
                host_id=facts.uuid,
                pool_id=link.record.id,
                device=device_of_host(record, link.record, facts),
                memory_mib=facts.memory_total_bytes // MIB,
                pcpus=facts.vcpu_count,
                name=facts.name,
                reserved_memory_mib=reserved_mib,
                vcpu_ratio=record.vcpu_ratio or vcpu_ratio,
                reserved_vcpus=taken["vcpus", facts.uuid],
                traits=facts.tags,
                tags=facts.tags,
                enabled=record.enabled and facts.enabled,
                maintenance=record.maintenance,
                live=facts.live and not link.problem,
                extra_overhead_mib=extra_mib,
                runs_qemu=runs_qemu,
                reserved_servers=servers,
                disks_max=traits.disks_max,
                storage_moves_max=traits.storage_moves_max,
            )
        )
    return found


def srs_of(link: PoolLink, records: Mapping[str, SrRecord], thin_ratio: float = THIN_RATIO) -> list[Sr]:
    """The pool's SRs for placement. Disks that are not ours are foreign; so are snapshots, which no claim covers. A snapshot
    counts with what it takes and not with its size: backups leave several on every disk. Cached images count like snapshots,
    config drives and CDs with their size. On the ring they count in each of their stores. What else is used of a
    libvirt host's directory belongs to other files on its file system.

    The ring reports a snapshot's space with its disk, so there it counts with the most that it can keep. A store also
    keeps its reserve."""
    if link.inventory is None:
        return []
    disks = link.inventory.disks
    taken, rare = link.disk_sums.of(disks), link.images_and_snapshots.of(disks)
    images: dict[str, set[str]] = {}
    for disk in rare:
        if (image_id := cached_image(disk.disk_id)) and not disk.unfinished:
            images.setdefault(disk.sr, set()).add(image_id)
    if groups := {disk.replication.group for disk in rare if disk.replication and disk.snapshot_of}:
        for each in replica_sets(disk for disk in disks if disk.replication and disk.replication.group in groups):
            for sr_id in () if each.disk.snapshot_of else each.disk.stores:
                taken["foreign", sr_id] += each.snapshot_bytes
    found = []
    has_ring = any(facts.uuid == RING_SR for facts in link.inventory.srs)
    for facts in link.inventory.srs:
        record = records.get(facts.uuid)
        if record is None or facts.type in SYSTEM_SR_TYPES:
            continue
        # The volume type `ring` means the ring itself, not a directory that has this tag to be a store.
        tags = facts.tags | {RING} if facts.uuid == RING_SR else facts.tags - {RING} if has_ring else facts.tags
        reached = facts.hosts if facts.shared else frozenset(sorted(facts.hosts)[:1])
        is_directory = facts.thin and facts.type in ("dir", "nfs")  # elsewhere, what a disk takes is unknown or stale
        found.append(
            Sr(
                sr_id=facts.uuid,
                pool_id=link.record.id,
                device=device_of_sr(record, link.record, facts, link.zones.get(facts.uuid, ())),
                size_bytes=facts.size_bytes,
                host_ids=reached,
                name=facts.name,
                used_bytes=min(facts.used_bytes, facts.size_bytes),
                foreign_bytes=taken["foreign", facts.uuid],
                reserved_bytes=reserve_bytes(facts.size_bytes) if has_ring and facts.is_store else 0,
                thin=facts.type in THIN_SR_TYPES if facts.thin is None else facts.thin,
                disk_bytes_max=VHD_BYTES_MAX if facts.type == "iscsi" else link.traits.disk_bytes_max,
                over_subscription=thin_ratio,
                shared=facts.shared,
                image_ids=frozenset(images.get(facts.uuid, ())),
                volume_types=tags,
                enabled=record.enabled and bool(facts.hosts) and not link.problem,
                other_zones=link.zones.get(facts.uuid, ())[1:],
                is_store=facts.is_store and record.enabled,
                other_bytes=max(0, facts.used_bytes - taken["written", facts.uuid]) if is_directory else 0,
            )
        )
    return found


def next_device_id(taken: Iterable[int], first: int) -> int:
    used = set(taken)
    return next(number for number in range(first, first + len(used) + 1) if number not in used)


def networks_between(
    source: PoolInventory,
    target: PoolInventory,
    names_here: Mapping[str, str] = MappingProxyType({}),
    names_there: Mapping[str, str] = MappingProxyType({}),
) -> dict[str, str]:
    """Map the source's uuid to the target's for each network that both pools have.

    They have it under the same name, or under the one that an operator has given it in a pool (`names_here`,
    `names_there`), which may be a uuid.

    Bridges say nothing: each pool counts its own. Neither does a name that several networks over there have.
    """
    counts = Counter(each.name for each in target.networks)
    there = {each.name: each.uuid for each in target.networks if counts[each.name] == 1}
    there |= {each.uuid: each.uuid for each in target.networks}
    common = {called: name for name, called in names_here.items()}
    found = {}
    for network in source.networks:
        name = common.get(network.name, network.name)
        uuid = there.get(names_there.get(name, name), "")
        if uuid:
            found[network.uuid] = uuid
    return found
