"""Which VM is whose, where a pool's tags alone do not say it. Pure.

Problem: earlier versions tagged VMs and disks without saying for which object, and every clone and restored backup
has the same tags. After an upgrade these servers have to be found again, but a copy must never be taken for the
server.

Idea: the records say which servers there are, and that their VMs have not been identified yet. One that a single VM
in all pools claims to be is that VM: it gets its UUID into its tags, once, and the record gets it, too. Where several
claim it, nothing is changed: the operator is shown all of them and names one (`ringstead server adopt`). The same
holds for volumes and their snapshots.

A server that was identified before is never looked for again, so that a backup of its old VM, restored later, stays
what it is. The exception is the VM with the recorded UUID: going back to an old snapshot takes the UUID out of its
tags.

A pool that is silent may hold another copy. Only the pool that the record names is taken at its word then.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from scheduler.drivers.hypervisor import Adoption, DiskFacts, PoolInventory, VmFacts
from scheduler.records.types import ServerRecord, SnapshotRecord, VolumeRecord


@dataclass(frozen=True, slots=True)
class DiskAdoption:
    disk: str
    disk_id: str


@dataclass(frozen=True, slots=True)
class Ambiguous:
    """Something that several objects claim to be: (pool id, uuid, name) of each."""

    noun: str
    id: str
    name: str
    claimants: tuple[tuple[str, str, str], ...]


@dataclass(frozen=True)
class Identities:
    """What the records know, and what the pools that answer hold.

    silent   ids of pools that do not answer
    """

    pools: Mapping[str, PoolInventory]
    silent: frozenset[str]
    servers: Iterable[ServerRecord]
    volumes: Iterable[VolumeRecord]
    snapshots: Iterable[SnapshotRecord] = ()


def adoptions(known: Identities) -> tuple[list[tuple[str, Adoption | DiskAdoption]], list[Ambiguous]]:
    """What is to be adopted, each with its pool's id, and what an operator has to decide."""
    found: list[tuple[str, Adoption | DiskAdoption]] = []
    unclear: list[Ambiguous] = []
    vms, disks = _claimants(known.pools)
    taken = {vm.server_id for inventory in known.pools.values() for vm in inventory.vms if not vm.snapshot_id}
    for server in known.servers:
        claimants = [] if server.id in taken else vms.get(server.id, [])
        if server.vm_uuid:
            claimants = [(pool, vm) for pool, vm in claimants if vm.uuid == server.vm_uuid]
        if len(claimants) > 1:
            places = tuple((pool, vm.uuid, vm.name) for pool, vm in claimants)
            unclear.append(Ambiguous("server", server.id, server.name, places))
        elif claimants and _is_sure(known, claimants[0][0], server.pool_id):
            pool, vm = claimants[0]
            found.append((pool, identified(server, vm, known.pools[pool], known.volumes)))
    present = {disk.disk_id for inventory in known.pools.values() for disk in inventory.disks}
    present |= {disk_id for _, each in found if isinstance(each, Adoption) for disk_id in each.volumes.values()}
    held = {vm.uuid for claimants in vms.values() for _, vm in claimants}
    for noun, disk_id, name, pool_id in _disks_to_find(known, vms):
        claims = [] if disk_id in present else disks.get(disk_id, [])
        if len(claims) > 1:
            unclear.append(Ambiguous(noun, disk_id, name, tuple((pool, disk.uuid, disk.name) for pool, disk in claims)))
        elif claims and _is_sure(known, claims[0][0], pool_id) and not _is_in(known.pools, claims[0], held):
            found.append((claims[0][0], DiskAdoption(claims[0][1].uuid, disk_id)))
    return found, unclear


def identified(
    server: ServerRecord, vm: VmFacts, inventory: PoolInventory, volumes: Iterable[VolumeRecord]
) -> Adoption:
    """The VM as the server's, with those of its disks whose tags say that they are: somebody may have put in others."""
    claims = {disk.uuid: disk.copy_of for disk in inventory.disks if disk.unnamed}
    ids = {volume.id for volume in volumes if volume.server_id == server.id}
    inside = {each.disk: claims[each.disk] for each in vm.disks if claims.get(each.disk)}
    inside = {uuid: disk_id for uuid, disk_id in inside.items() if list(inside.values()).count(disk_id) == 1}
    own = {
        uuid: disk_id
        for uuid, disk_id in inside.items()
        if disk_id == server.disk_id or disk_id.startswith(f"{server.disk_id}-")
    }
    return Adoption(vm.uuid, server.id, own, {uuid: disk_id for uuid, disk_id in inside.items() if disk_id in ids})


def adoption_of(
    server: ServerRecord, vm: VmFacts, inventory: PoolInventory, volumes: Iterable[VolumeRecord]
) -> Adoption:
    """The VM that an operator has named as the server's: its first disk is the root disk, one that says to be a volume of
    the server is that, and the others go with the server. A VM that is the server's already keeps its disks as they are."""
    if vm.server_id == server.id and any(each.disk_id == server.disk_id for each in vm.disks):
        return Adoption(vm.uuid, server.id)
    claims = {disk.uuid: disk.copy_of or disk.disk_id for disk in inventory.disks}
    ids = {volume.id for volume in volumes if volume.server_id == server.id}
    ids -= {disk.disk_id for disk in inventory.disks if all(disk.uuid != each.disk for each in vm.disks)}
    own: dict[str, str] = {}
    attached: dict[str, str] = {}
    for each in vm.disks:
        if claims.get(each.disk) in ids - set(attached.values()):
            attached[each.disk] = claims[each.disk]
        else:
            own[each.disk] = f"{server.disk_id}-{len(own)}" if own else server.disk_id
    return Adoption(vm.uuid, server.id, own, attached)


def _claimants(
    pools: Mapping[str, PoolInventory],
) -> tuple[dict[str, list[tuple[str, VmFacts]]], dict[str, list[tuple[str, DiskFacts]]]]:
    """Return the VMs and the disks whose tags name no UUID, by what they claim to be."""
    vms: dict[str, list[tuple[str, VmFacts]]] = {}
    disks: dict[str, list[tuple[str, DiskFacts]]] = {}
    for pool, inventory in pools.items():
        for vm in inventory.vms:
            if vm.copy_of and vm.unnamed:
                vms.setdefault(vm.copy_of, []).append((pool, vm))
        for disk in inventory.disks:
            if disk.copy_of and disk.unnamed:
                disks.setdefault(disk.copy_of, []).append((pool, disk))
    return vms, disks


def _disks_to_find(known: Identities, vms: Mapping[str, object]) -> Iterable[tuple[str, str, str, str]]:
    """Yield the noun, disk id, name and pool id of each disk that was never identified.

    A root disk is found with its VM, unless that is gone already: then it is what an interrupted deletion has left.
    """
    for volume in known.volumes:
        if not volume.disk_uuid:
            yield "volume", volume.id, volume.name, volume.pool_id
    for snapshot in known.snapshots:
        if snapshot.volume_id and not snapshot.disk_uuid:
            yield "snapshot", snapshot.id, snapshot.name, snapshot.pool_id
    for server in known.servers:
        if not server.vm_uuid and server.id not in vms:
            yield "disk of server", server.disk_id, server.name, server.pool_id


def _is_sure(known: Identities, pool: str, recorded: str) -> bool:
    return not known.silent or pool == recorded


def _is_in(pools: Mapping[str, PoolInventory], claim: tuple[str, DiskFacts], vms: set[str]) -> bool:
    """Whether a disk is in one of these VMs: then it is adopted with that, or not at all."""
    pool, disk = claim
    return any(vm.uuid in vms and any(each.disk == disk.uuid for each in vm.disks) for vm in pools[pool].vms)
