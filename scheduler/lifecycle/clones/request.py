"""The request for a clone: its record, volumes, ports and `build` task are written in one transaction."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from scheduler.drivers.hypervisor import DiskFacts, Gone, PoolInventory
from scheduler.drivers.replication import RING, RING_SR
from scheduler.errors import RequestError
from scheduler.first_boot.devices import tag_devices
from scheduler.first_boot.guest import hostname_for
from scheduler.first_boot.servers import first_boot_of
from scheduler.lifecycle.backups.description import config_drive_id, describe, is_data_disk, vm_of
from scheduler.lifecycle.images.image_catalog import inherited_metadata
from scheduler.lifecycle.servers.snapshot_operations import snapshot_of
from scheduler.networks import ports
from scheduler.pools.storage_choice import saved_type
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.disk_ids import data_disk_id
from scheduler.records.network.networks import NetworkRecord, PortRecord
from scheduler.records.types import HostRecord, ServerRecord, ServerState, TaskRecord, VolumeRecord, VolumeState
from scheduler.tasks.task_data.servers import CloneData
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import Busy, TransactionContext, check_name, check_zone, idle_server


@dataclass(frozen=True, slots=True)
class NewClone:
    """What a clone is asked with. An empty `zone` or `storage` means the source's."""

    name: str
    snapshot: str = ""
    """A snapshot of the source. Empty: its disks as they are now."""
    zone: str = ""
    storage: str = ""
    no_volumes: bool = False
    """No volume is copied, except the one that the source boots from."""
    start: bool = False
    id: str = ""
    """The clone's id, chosen by the client so that a retry is recognized."""


def clone_server(
    transaction: TransactionContext,
    source: ServerRecord,
    wanted: NewClone,
    inventory: PoolInventory,
    *,
    by_operator: bool,
) -> tuple[ServerRecord, TaskRecord]:
    """Record the clone and have it built. Only an operator's clone gets NICs on the pool's own networks.

    Raises Busy, WrongStateForThis, NameTaken, NoSuchRecord, RequestError, Gone.
    """
    connection = transaction.connection
    source = idle_server(transaction, source.id, source.project, cloned_too=True)
    snapshot = snapshot_of(transaction, source.id, wanted.snapshot).id if wanted.snapshot else ""
    volumes = {each.id: each for each in store.all_of(connection, VolumeRecord, server_id=source.id)}
    left_out = volumes.keys() - {source.disk_id} if snapshot or wanted.no_volumes else set()
    disks = {key: disk for key, disk in _disks_of(source, snapshot, inventory).items() if key not in left_out}
    if absent := volumes.keys() - left_out - disks.keys():
        raise Busy(f"the pool does not show volume {volumes[min(absent)].name} in server {source.name} yet; try again")
    server, new_ids = _add_server(transaction, source, wanted, disks, volumes)
    tagged = new_ids | _add_ports(transaction, source, server, by_operator=by_operator)
    tag_devices(connection, server, {tagged[key]: tag for key, tag in source.device_tags.items() if key in tagged})
    described, inside = describe(connection, source, inventory), vm_of(source, inventory).disks
    if described["first_boot"]:  # the user data has run on these disks already
        identity = replace(first_boot_of(connection, source), id=server.id, instance_id=server.id)
        store.add(connection, replace(identity, hostname=hostname_for(server.name), user_data=b"", sent_user_data=None))
    plain = tuple((nic["network"], "") for nic in described["cards"] if not nic["has_port"])
    missing = [f"volume {volumes[key].name}, which is not in the snapshot" for key in sorted(left_out) if snapshot]
    missing += [f"the CD {name}" for name in (source.iso, source.options.drivers_iso) if name]
    missing += ["the files on the ephemeral disk"] if source.options.ephemeral_bytes else []
    missing += [f"disk {each.disk}, which is not Ringstead's" for each in inside if not each.disk_id]
    missing += ["the NIC on a network that is not offered to its project"] if plain and not by_operator else []
    ordered = {key: new_ids[key] for key in volumes.keys() & new_ids.keys() - {source.disk_id}}
    ordered[config_drive_id(source)] = config_drive_id(server)
    data = CloneData(
        clone_of=source.id,
        from_snapshot=snapshot,
        originals=tuple((new_ids[key], disk.disk_id) for key, disk in disks.items()),
        scratch=transaction.new_id(),
        backup=transaction.new_id(),
        stopped=not wanted.start,
        volume_order=tuple(ordered[each.disk_id] for each in inside if each.disk_id in ordered),
        only_hosts=tuple(host.id for host in store.all_of(connection, HostRecord, pool_id=source.pool_id)),
        plain_cards=plain if by_operator else (),
        notices=tuple(f"server {server.name} lacks {each}" for each in missing),
    )
    return server, transaction.submit("build", server.id, server.project, **data)


def _disks_of(source: ServerRecord, snapshot: str, inventory: PoolInventory) -> dict[str, DiskFacts]:
    """What is read for each of the source's disks, by that disk's id, in the guest's order."""
    facts = {disk.disk_id: disk for disk in inventory.disks if disk.disk_id}
    vms = [vm for vm in inventory.vms if vm.snapshot_id == snapshot] if snapshot else [vm_of(source, inventory)]
    ids = [each.disk_id for vm in vms for each in vm.disks]
    if snapshot and not all(ids):
        raise RequestError("this pool cannot clone from a snapshot; clone the server itself, or restore a backup")
    found = {facts[key].snapshot_of if snapshot else key: facts[key] for key in ids if key in facts}
    if source.disk_id not in found or any(key and key not in facts for key in ids):
        raise Gone(f"the pool lacks a disk of {'this snapshot of ' if snapshot else ''}server {source.name}")
    return {key: disk for key, disk in found.items() if key == source.disk_id or is_data_disk(source, key)}


def _add_server(
    transaction: TransactionContext,
    source: ServerRecord,
    wanted: NewClone,
    disks: Mapping[str, DiskFacts],
    volumes: Mapping[str, VolumeRecord],
) -> tuple[ServerRecord, dict[str, str]]:
    """Record the clone and its volumes. Also returns the ids of its disks, by those of the source's."""
    wanted = replace(wanted, id=wanted.id or transaction.new_id(), name=check_name("server", wanted.name))
    copies = {key: _add_volume(transaction, volumes[key], wanted) for key in disks if key in volumes}
    root, boot = disks[source.disk_id], copies.get(source.disk_id)
    further = [key for key in disks if key != source.disk_id and key not in volumes]
    options = replace(
        source.options,
        drivers_iso="",
        spread_group="",
        same_host_as=(),
        different_host_from=(),
        boot_volume=boot.name if boot else "",
        storage=transaction.checked_storage(wanted.storage) or (RING if root.sr == RING_SR else source.options.storage),
        data_disk_bytes=tuple(disks[key].size_bytes for key in further),
    )
    server = ServerRecord(
        wanted.id,
        wanted.name,
        source.project,
        ServerState.BUILDING,
        source.memory_mib,
        source.vcpus,
        root.size_bytes,
        boot.id if boot else transaction.new_id(),
        source.flavor,
        transaction.now_s,
        zone=check_zone(transaction, wanted.zone) or _zone_of(transaction, source),
        network=source.network,
        options=options,
        restart=source.restart,
        start_order=source.start_order,
        tags=source.tags,
        metadata=source.metadata,
        firmware=source.firmware,
        description=source.description,
        creator=transaction.user,
    )
    store.add(transaction.connection, server)
    new_ids = {key: data_disk_id(server.disk_id, number) for number, key in enumerate(further, 1)}
    return server, {source.disk_id: server.disk_id, **new_ids, **{key: each.id for key, each in copies.items()}}


def _zone_of(transaction: TransactionContext, source: ServerRecord) -> str:
    """The zone that it was asked to be in, unless it has moved out of it."""
    here = RecordedZones(transaction.connection).of_host(source.pool_id, source.host_id)
    return source.zone if source.zone == here else ""


def _add_volume(transaction: TransactionContext, original: VolumeRecord, wanted: NewClone) -> VolumeRecord:
    """A volume that the clone's build creates (`scheduler.lifecycle.servers.server_volumes`)."""
    transaction.not_busy("volume", original.name, original.id)
    connection, key, project = transaction.connection, transaction.new_id(), original.project
    volume = VolumeRecord(
        key,
        names_for(connection, VolumeRecord, key, f"{wanted.name}-{original.name}", project=project)["name"],
        project,
        VolumeState.CREATING,
        original.size_bytes,
        transaction.now_s,
        type="" if wanted.storage else saved_type(original.type, original.sr_id),
        type_id="" if wanted.storage else original.type_id,
        server_id=wanted.id,
        creator=transaction.user,
        bootable=original.bootable,
        delete_with_server=original.delete_with_server,
        source_volume_id=original.id,
        read_only=original.read_only,
        image_metadata=inherited_metadata(connection, original),
        attached_s=transaction.now_s,
    )
    store.add(connection, volume)
    return volume


def _add_ports(
    transaction: TransactionContext, source: ServerRecord, server: ServerRecord, *, by_operator: bool
) -> dict[str, str]:
    """Add ports like the source's, with new addresses. Return their MACs, by the source's.

    Only an operator may switch port security off on another project's network, so a member's clone has it on there.
    """
    macs = {}
    for old in ports.ports_of(transaction.connection, source.id):
        (new,) = ports.add_nics(
            transaction.connection, transaction.new_id, server, [ports.NewNic(old.network_id)], old.group_ids
        )
        may_loosen = (
            by_operator or store.get(transaction.connection, NetworkRecord, old.network_id).project == server.project
        )
        same = {"port_security": old.port_security or not may_loosen, "qos_policy_id": old.qos_policy_id, "up": old.up}
        store.change(transaction.connection, PortRecord, new.id, **same)
        macs[old.mac] = new.mac
    return macs
