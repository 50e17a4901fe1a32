"""The reconciler: compares records and claims with what the pools really run.

Problem: VMs are started, moved and deleted with other tools, a controller that the kernel stopped for a minute finishes
a call that another one has repeated, disks are left by a power cut. Each of these is a difference between what we
believe and what is, and believing wrongly books a host twice or forgets a disk.

Idea: a pure comparison of one state of everything (`CloudState` -> `Difference`s). Each difference names what it is
about, what is the matter, and what would repair it: another pure value, that `repair` carries out. Nothing is repaired
that a task is at work on, and nothing that was first seen this minute: a difference must be seen twice, some time apart,
before `--fix` touches it.

What is never touched: VMs and disks that are not proven to be this cluster's (`foreign` lists them; a copy has our
marks, and is somebody's all the same), pools that do not answer (absence of evidence), and a running VM of a server
that we know. Nor is a VM, volume or snapshot that is ours and that no task has ever been about: the records may be a
restored backup, or a standby's copy, that is older than it.

Invariant: after `--fix` on pools that answer, with nothing at work, every server has a claim where its VM is, every
claim an owner, and every VM and disk that is ours a record, unless an operator has to decide.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import Enum

from scheduler.backup_files.verbs import CLAIM_PREFIX
from scheduler.drivers.capabilities import is_temporary
from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, PowerState, VmFacts
from scheduler.drivers.stalls import Ending
from scheduler.lifecycle.observed.adoption import Ambiguous
from scheduler.lifecycle.observed.changes import STATES
from scheduler.placement.claim import Claim, DiskShare, Role
from scheduler.records.disk_ids import Companion, cached_image, is_companion
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState


class DifferenceKind(Enum):
    VM_WITHOUT_SERVER = "vm-without-server"
    SERVER_WITHOUT_VM = "server-without-vm"
    TWIN_VM = "twin-vm"
    """A second VM of one server."""
    MOVED = "moved"
    """The VM is on another host than is claimed, or a disk on another SR."""
    POWER = "power"
    """The record says active, the VM is halted; or the like."""
    CLAIM_WITHOUT_OWNER = "claim-without-owner"
    SERVER_WITHOUT_CLAIM = "server-without-claim"
    VOLUME_WITHOUT_CLAIM = "volume-without-claim"
    DISK_WITHOUT_VOLUME = "disk-without-volume"
    VOLUME_WITHOUT_DISK = "volume-without-disk"
    ATTACHMENT = "attachment"
    """The record and the pool disagree on what a volume is attached to."""
    UNFINISHED = "unfinished"
    """A VM or disk whose making was broken off, and nobody works on it."""
    AMBIGUOUS = "ambiguous"
    """Several VMs or disks claim to be the same, and nothing tells which it is."""


class Remedy(Enum):
    DESTROY_VM = "destroy the VM with its disks"
    REMOVE_VM = "remove the leftover VM"
    DELETE_DISK = "delete the disk"
    RELEASE_CLAIM = "release the claim"
    CLAIM_THERE = "claim where it is"
    MARK_LOST = "mark it as lost"
    ADOPT_STATE = "record what the pool says"
    LOOK = "for an operator to decide"
    """Nothing is done by itself."""


@dataclass(frozen=True, slots=True)
class Difference:
    """One thing that does not fit.

    subject   id of the server, volume, claim's owner or disk
    pool      id of the pool that it is about, or empty
    text      a sentence for people
    """

    kind: DifferenceKind
    subject: str
    pool: str
    text: str
    remedy: Remedy
    uuid: str = ""
    """The pool's, of the VM or disk that the remedy is about."""

    @property
    def key(self) -> tuple[str, str, str]:
        """What identifies this difference from one comparison to the next."""
        return (self.kind.value, self.subject, self.pool)


@dataclass(frozen=True)
class CloudState:
    """Everything at one moment.

    pools        inventory by pool id, of the pools that answer
    silent       ids of the pools that do not
    busy         ids of servers and volumes that an open task is about
    snapshots    ids of snapshots of servers and volumes, and of disks that a task made for a while
    pool_of_host, pool_of_sr   as last seen, silent pools included
    unclear      what several VMs or disks claim to be
    worked_on    ids of all that tasks were about, snapshots included, for as long as ended tasks are kept
    removed      uuids of VMs that were removed with their servers: one that is there again was restored
    deleted      ids of servers and volumes that were deleted, with all that the pools held of them
    """

    pools: Mapping[str, PoolInventory]
    silent: frozenset[str]
    servers: Mapping[str, ServerRecord]
    volumes: Mapping[str, VolumeRecord]
    claims: tuple[Claim, ...]
    busy: frozenset[str]
    snapshots: frozenset[str]
    pool_of_host: Mapping[str, str]
    pool_of_sr: Mapping[str, str]
    unclear: tuple[Ambiguous, ...] = ()
    worked_on: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()
    deleted: frozenset[str] = frozenset()


def differences(state: CloudState) -> list[Difference]:
    """All that does not fit, in a fixed order."""
    found = [
        *_vms(state),
        *_servers(state),
        *_volumes(state),
        *_disks(state),
        *_claims(state),
        *_unclear(state),
    ]
    return sorted(found, key=lambda difference: difference.key)


@dataclass(frozen=True, slots=True)
class Foreign:
    """A VM or disk that is not this cluster's. `copy_of`: what the server or disk is called whose marks it has, or empty."""

    noun: str
    uuid: str
    name: str
    pool: str
    copy_of: str


def foreign(state: CloudState) -> list[Foreign]:
    """Return everything in the pools that is left alone: VMs, and disks that are in none of them nor in ours."""
    found = []
    for pool_id, inventory in state.pools.items():
        found += [
            Foreign("VM", vm.uuid, vm.name, pool_id, _called(state, vm.copy_of or vm.server_id))
            for vm in inventory.vms
            if not vm.server_id or (vm.uuid in state.removed and vm.server_id not in state.servers)
        ]
        in_vms = {attached.disk for vm in inventory.vms for attached in vm.disks}
        found += [
            Foreign("disk", disk.uuid, disk.name, pool_id, _called(state, disk.copy_of))
            for disk in inventory.disks
            if not disk.disk_id and not disk.server_id and not disk.internal and disk.uuid not in in_vms
        ]
    return sorted(found, key=lambda each: (each.pool, each.noun, not each.copy_of, each.name, each.uuid))


def _called(state: CloudState, id_: str) -> str:
    """The name that people know a server or disk by; its id where it has no record any more."""
    if id_ in state.servers or id_ in state.volumes:
        return (state.servers.get(id_) or state.volumes[id_]).name
    return next((f"{server.name} root" for server in state.servers.values() if server.disk_id == id_), id_)


def _unclear(state: CloudState) -> Iterable[Difference]:
    for each in state.unclear:
        if each.id in state.busy:
            continue
        where = ", ".join(f"{uuid} ({name})" for _, uuid, name in each.claimants)
        text = f"{each.noun} {each.name} may be any of {where}; `ringstead {_ADOPT[each.noun == 'server']}` names it"
        yield Difference(DifferenceKind.AMBIGUOUS, each.id, each.claimants[0][0], text, Remedy.LOOK)


_ADOPT = {True: "server adopt", False: "volume adopt"}


def held_claims(claims: Iterable[Claim]) -> dict[str, Claim]:
    """What each owner holds, without what it moves to."""
    return {claim.owner: claim for claim in claims if claim.role is Role.HELD}


# ------------------------------------------------------------------------------------------------------------------- VMs


def _vms(state: CloudState) -> Iterable[Difference]:
    whole = vms_of_servers(state)
    for pool_id, inventory in state.pools.items():
        for vm in inventory.vms:
            if not vm.server_id or vm.server_id in state.busy or vm.snapshot_id or is_temporary(vm.server_id):
                continue
            server = state.servers.get(vm.server_id)
            if server is None and vm.uuid in state.removed:
                continue  # restored under its old UUID: `foreign` has it
            if server is None and vm.server_id in whole and vm.server_id not in state.worked_on:
                text = (
                    f"VM {vm.name} ({vm.uuid}) has this cluster's mark, but server {vm.server_id} was never recorded; "
                    f"`ringstead server adopt NAME {vm.uuid}` records it"
                )
                yield Difference(DifferenceKind.VM_WITHOUT_SERVER, vm.server_id, pool_id, text, Remedy.LOOK)
            elif server is None:
                text = f"VM {vm.name} ({vm.uuid}) has this cluster's mark, but there is no server {vm.server_id}"
                yield Difference(DifferenceKind.VM_WITHOUT_SERVER, vm.server_id, pool_id, text, Remedy.DESTROY_VM)
            elif vm.unfinished:
                text = f"the creation of VM {vm.uuid} of server {server.name} was interrupted, and no task continues it"
                yield Difference(DifferenceKind.UNFINISHED, vm.server_id, pool_id, text, Remedy.REMOVE_VM, vm.uuid)
            elif server.state is ServerState.ERROR:
                text = f"server {server.name} failed, but its VM {vm.uuid} exists; inspect or delete the server"
                yield Difference(DifferenceKind.VM_WITHOUT_SERVER, vm.server_id, pool_id, text, Remedy.LOOK)
    for server_id, places in whole.items():
        if len(places) > 1 and server_id in state.servers and server_id not in state.busy:
            yield _twins(state.servers[server_id], places)


def _twins(server: ServerRecord, places: list[tuple[str, PoolInventory, VmFacts]]) -> Difference:
    """Describe a server that has several VMs, and choose the remedy.

    A halted VM beside another one is removed. Of two that run, an operator must say which. One that is in two pools at
    once is on its way between them, and another tool moves it.
    """
    where = ", ".join(f"{vm.uuid} ({vm.power.value}) in {inventory.name}" for _, inventory, vm in places)
    text = f"server {server.name} has {len(places)} VMs: {where}"
    if len({vm.uuid for _, _, vm in places}) < len(places):
        return Difference(DifferenceKind.TWIN_VM, server.id, places[0][0], f"{text}: it is being moved", Remedy.LOOK)
    halted = [(pool_id, vm) for pool_id, _, vm in places if vm.power is PowerState.HALTED]
    if len(halted) == len(places):
        halted = [(pool_id, vm) for pool_id, vm in halted if pool_id != server.pool_id]
    if len(halted) == len(places) - 1 and halted:
        pool_id, vm = halted[0]
        return Difference(DifferenceKind.TWIN_VM, server.id, pool_id, text, Remedy.REMOVE_VM, vm.uuid)
    return Difference(DifferenceKind.TWIN_VM, server.id, places[0][0], text, Remedy.LOOK)


def vms_of_servers(state: CloudState) -> dict[str, list[tuple[str, PoolInventory, VmFacts]]]:
    """The whole VMs of each server, wherever they are."""
    found: dict[str, list[tuple[str, PoolInventory, VmFacts]]] = {}
    for pool_id, inventory in state.pools.items():
        for vm in inventory.vms:
            if vm.server_id and not vm.snapshot_id and not vm.unfinished:
                found.setdefault(vm.server_id, []).append((pool_id, inventory, vm))
    return found


# --------------------------------------------------------------------------------------------------------------- servers


def _servers(state: CloudState) -> Iterable[Difference]:
    vms, held = vms_of_servers(state), held_claims(state.claims)
    for server in state.servers.values():
        if server.id in state.busy or server.state in (ServerState.ERROR, ServerState.BUILDING):
            continue
        places = vms.get(server.id, [])
        claim = held.get(server.id)
        if not places:
            if server.pool_id not in state.silent and not state.silent:
                if any(each.id == server.id for each in state.unclear):
                    continue
                text = (
                    f"server {server.name} is {server.state.value}, and no pool has its VM{_copies(state, server.id)}"
                )
                yield Difference(DifferenceKind.SERVER_WITHOUT_VM, server.id, server.pool_id, text, Remedy.MARK_LOST)
            continue
        pool_id, inventory, vm = places[0]
        if len(places) > 1:
            continue
        if claim is None:
            text = f"server {server.name} runs on {vm.host or 'no host'} in {inventory.name} and holds no claim"
            yield Difference(DifferenceKind.SERVER_WITHOUT_CLAIM, server.id, pool_id, text, Remedy.CLAIM_THERE)
            continue
        if claim.is_empty and not server.is_offloaded:
            text = f"server {server.name} is not offloaded, and claims no memory and no vCPUs"
            yield Difference(DifferenceKind.SERVER_WITHOUT_CLAIM, server.id, pool_id, text, Remedy.CLAIM_THERE)
        elif (moved := _moved(server, claim, inventory, vm)) is not None:
            yield Difference(DifferenceKind.MOVED, server.id, pool_id, moved, Remedy.CLAIM_THERE)
        elif _is_on_dead_host(inventory, vm):
            text = f"server {server.name} is on host {vm.host}, which does not answer; evacuate it"
            yield Difference(DifferenceKind.POWER, server.id, pool_id, text, Remedy.LOOK)
        elif any(host.uuid == server.host_id and host.fenced for host in inventory.hosts):
            text = f"server {server.name} is on a fenced host; `ringstead server show` says what can be done"
            yield Difference(DifferenceKind.POWER, server.id, pool_id, text, Remedy.LOOK)
        elif STATES[vm.power] is not server.state and not _waits(server, vm):
            text = f"server {server.name} is recorded as {server.state.value} and is {STATES[vm.power].value}"
            yield Difference(DifferenceKind.POWER, server.id, pool_id, text, Remedy.ADOPT_STATE)


def _waits(server: ServerRecord, vm: VmFacts) -> bool:
    """Whether it is off only until the watcher starts it again."""
    return server.state is ServerState.ACTIVE and (vm.stall is not None or vm.ending is Ending.FAILURE)


def _copies(state: CloudState, server_id: str) -> str:
    """What could be taken over in the place of a VM that is gone."""
    copies = [vm for inventory in state.pools.values() for vm in inventory.vms if vm.copy_of == server_id]
    if not copies:
        return ""
    return f"; copies exist ({', '.join(vm.uuid for vm in copies)}), and `ringstead server adopt` takes one over"


def _moved(server: ServerRecord, claim: Claim, inventory: PoolInventory, vm: VmFacts) -> str | None:
    """A sentence if the VM is elsewhere than it claims."""
    assert claim.host is not None
    if vm.host and vm.host != claim.host.host_id:
        return f"server {server.name} runs on {vm.host} in {inventory.name} and claims {claim.host.host_id}"
    if not vm.host and all(host.uuid != claim.host.host_id for host in inventory.hosts):
        return f"server {server.name} is in pool {inventory.name}, and its claim is on a host of another one"
    lies = {disk.disk_id: disk for disk in inventory.disks if disk.disk_id}
    for share in claim.disks:
        if (disk := lies.get(share.disk_id)) and not _covers(share, disk):
            return (
                f"disk {share.disk_id} of server {server.name} is on {_place(disk)}, not on {', '.join(share.sr_ids)}"
            )
    return None


def _covers(share: DiskShare, disk: DiskFacts) -> bool:
    """Whether the disk is where it is claimed, with each of its copies."""
    return share.sr_id == disk.sr and disk.stores in ((), share.copies)


def _place(disk: DiskFacts) -> str:
    return ", ".join(disk.stores) or disk.sr


def _is_on_dead_host(inventory: PoolInventory, vm: VmFacts) -> bool:
    return any(host.uuid == vm.host and not host.live for host in inventory.hosts)


# --------------------------------------------------------------------------------------------------------------- volumes


def _volumes(state: CloudState) -> Iterable[Difference]:
    held = held_claims(state.claims)
    disks = {
        disk.disk_id: (pool_id, disk)
        for pool_id, inventory in state.pools.items()
        for disk in inventory.disks
        if disk.disk_id and not disk.server_id
    }
    attached = {
        entry.disk_id: vm
        for inventory in state.pools.values()
        for vm in inventory.vms
        for entry in vm.disks
        if vm.server_id and not vm.snapshot_id and entry.disk_id
    }
    for volume in state.volumes.values():
        if volume.id in state.busy or volume.server_id in state.busy:
            continue
        if volume.state in (VolumeState.ERROR, VolumeState.CREATING):
            continue
        if volume.id not in disks:
            if not state.silent:
                if any(each.id == volume.id for each in state.unclear):
                    continue
                text = f"volume {volume.name} is {volume.state.value}, and no pool has its disk"
                yield Difference(DifferenceKind.VOLUME_WITHOUT_DISK, volume.id, volume.pool_id, text, Remedy.MARK_LOST)
            continue
        pool_id, disk = disks[volume.id]
        claim = held.get(volume.id)
        if claim is None or not any(_covers(share, disk) for share in claim.disks):
            kind = DifferenceKind.VOLUME_WITHOUT_CLAIM if claim is None else DifferenceKind.MOVED
            text = f"volume {volume.name} is on {_place(disk)}, but claims {_srs(claim)}"
            yield Difference(kind, volume.id, pool_id, text, Remedy.CLAIM_THERE)
        elif (vm := attached.get(volume.id)) is not None and vm.server_id != volume.server_id:
            text = f"volume {volume.name} is recorded in {volume.server_id or 'no server'} and is in {vm.server_id}"
            yield Difference(DifferenceKind.ATTACHMENT, volume.id, pool_id, text, Remedy.ADOPT_STATE)
        elif vm is None and volume.server_id:
            text = f"volume {volume.name} is recorded in {volume.server_id}, but is not attached"
            yield Difference(DifferenceKind.ATTACHMENT, volume.id, pool_id, text, Remedy.ADOPT_STATE)


def _srs(claim: Claim | None) -> str:
    return "nothing" if claim is None else ", ".join(sr for share in claim.disks for sr in share.sr_ids) or "nothing"


# ------------------------------------------------------------------------------------------------------- disks and claims


def _disks(state: CloudState) -> Iterable[Difference]:
    known = {server.disk_id for server in state.servers.values()} | set(state.volumes) | state.snapshots
    known |= {Companion.ISO.of(server.disk_id) for server in state.servers.values() if server.iso}
    known |= {Companion.DRIVERS.of(each.disk_id) for each in state.servers.values() if each.options.drivers_iso}
    for pool_id, inventory in state.pools.items():
        in_vms = {attached.disk for vm in inventory.vms for attached in vm.disks}
        for disk in inventory.disks:
            if (
                not disk.disk_id
                or cached_image(disk.disk_id)
                or disk.uuid in in_vms
                or is_temporary(disk.disk_id)
                or _is_busy(state, disk)
            ):
                continue
            if disk.disk_id not in known and not disk.unfinished and {disk.disk_id, disk.server_id} & state.deleted:
                text = (
                    f"disk {disk.name} ({disk.uuid}) has reappeared after its deletion; somebody may have restored it"
                )
                yield Difference(
                    DifferenceKind.DISK_WITHOUT_VOLUME, disk.disk_id, pool_id, text, Remedy.LOOK, disk.uuid
                )
            elif disk.disk_id not in known and not _is_leftover(state, disk):
                text = f"disk {disk.name} ({disk.uuid}) has this cluster's mark, but {disk.disk_id} was never recorded"
                if not disk.server_id and not disk.snapshot_of:
                    text += f"; `ringstead volume adopt NAME {disk.uuid}` records it"
                yield Difference(
                    DifferenceKind.DISK_WITHOUT_VOLUME, disk.disk_id, pool_id, text, Remedy.LOOK, disk.uuid
                )
            elif disk.disk_id not in known:
                text = (
                    f"disk {disk.name} ({disk.uuid}) has this cluster's mark, but there is no record of {disk.disk_id}"
                )
                yield Difference(
                    DifferenceKind.DISK_WITHOUT_VOLUME, disk.disk_id, pool_id, text, Remedy.DELETE_DISK, disk.uuid
                )
            elif disk.unfinished:
                text = f"the creation of disk {disk.uuid} was interrupted, and no task continues it"
                yield Difference(DifferenceKind.UNFINISHED, disk.disk_id, pool_id, text, Remedy.DELETE_DISK, disk.uuid)


def _is_leftover(state: CloudState, disk: DiskFacts) -> bool:
    """Whether a disk without a record is proven to hold nobody's data. The missing record alone proves nothing."""
    if disk.unfinished or disk.disk_id in state.worked_on:
        return True
    return disk.server_id in state.worked_on and (is_companion(disk.disk_id) or disk.server_id not in state.servers)


def _is_busy(state: CloudState, disk: DiskFacts) -> bool:
    volume = state.volumes.get(disk.disk_id)
    return bool({disk.disk_id, disk.server_id, disk.snapshot_of, volume.server_id if volume else ""} & state.busy)


def _claims(state: CloudState) -> Iterable[Difference]:
    for claim in state.claims:
        if claim.owner in state.busy or claim.owner.startswith(CLAIM_PREFIX):  # file readers have their own sweep
            continue
        owner: ServerRecord | VolumeRecord | None = state.servers.get(claim.owner) or state.volumes.get(claim.owner)
        pool = ""
        if claim.host is not None:
            pool = state.pool_of_host.get(claim.host.host_id, "")
        elif claim.disks:
            pool = state.pool_of_sr.get(claim.disks[0].sr_id, "")
        failed = owner is not None and owner.state in (ServerState.ERROR, VolumeState.ERROR)
        if pool in state.silent:
            continue
        if owner is None:
            text = f"{claim.owner} holds a claim, but is neither a server nor a volume"
            yield Difference(DifferenceKind.CLAIM_WITHOUT_OWNER, claim.owner, pool, text, Remedy.RELEASE_CLAIM)
        elif failed and not owner_lost(owner):
            text = f"{owner.name} failed and holds a claim"
            yield Difference(DifferenceKind.CLAIM_WITHOUT_OWNER, claim.owner, pool, text, Remedy.RELEASE_CLAIM)
        elif claim.role is Role.TARGET:
            text = f"{owner.name} still claims the target of an abandoned move"
            yield Difference(DifferenceKind.CLAIM_WITHOUT_OWNER, claim.owner, pool, text, Remedy.RELEASE_CLAIM)


LOST = "lost: "
"""How the fault of a server or volume begins that the reconciler marked as lost; its claim is kept until it is deleted."""


def owner_lost(owner: ServerRecord | VolumeRecord) -> bool:
    """Return whether a server or volume was marked as lost, rather than never built.

    Stored records say so only by the beginning of their fault. No other code may test for it.
    """
    return owner.fault.startswith(LOST)
