"""What a backup says of its server beside the disks, and the records of a new server that is made from that.

Networks and security groups are described by name, so a restore works after they were created anew.

A new server *replaces* the original if no record and no VM has its identity any more. It then gets the same MACs, addresses
and instance id, and the guest notices nothing. Otherwise it is a copy: new NICs, and a new instance id, so that cloud-init
configures them; but no user data, which has run on these disks already.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import takewhile
from typing import Any, Final

from sqlalchemy import Connection

from scheduler.backups.manifest import Manifest
from scheduler.drivers.boot_settings import firmware_of as firmware_of
from scheduler.drivers.hypervisor import Gone, PoolInventory, VmFacts
from scheduler.drivers.network_plan import autoconfigured
from scheduler.drivers.replication import RING
from scheduler.errors import RequestError
from scheduler.first_boot.guest import hostname_for
from scheduler.first_boot.servers import first_boot_of
from scheduler.networks import ports
from scheduler.networks.errors import AddressTaken
from scheduler.networks.layout import read_ports
from scheduler.networks.ports import NewNic
from scheduler.pools.storage_choice import has_ring_in
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.disk_ids import Companion, is_companion, is_flavor_disk
from scheduler.records.network.networks import NetworkRecord, PortRecord
from scheduler.records.types import (
    PoolRecord,
    Restart,
    ServerOptions,
    ServerRecord,
    ServerState,
    TaskRecord,
    TaskState,
)
from scheduler.tasks.task_data.servers import BuildData
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, check_name, check_zone

_FIELDS: Final = ("memory_mib", "vcpus", "flavor", "firmware", "start_order", "tags", "metadata")


@dataclass(frozen=True, slots=True)
class SavedNic:
    """A NIC. With `has_port` the network is one of Ringstead's, else a pool's."""

    mac: str
    network: str
    has_port: bool = False
    addresses: Sequence[str] = ()
    groups: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class RestoredServer:
    """A new server from a backup.

    network         its only network, instead of those that it was on
    disks           names of the disks that are restored beside the root disk; empty for all
    pool_networks   it may have NICs on the pools' own networks; otherwise those are left out, with a notice
    start_now       its disks go on the ring, and fetch the backup while they are used
    """

    name: str
    zone: str = ""
    network: str = ""
    disks: tuple[str, ...] = ()
    stopped: bool = False
    id: str = ""
    pool_networks: bool = True
    start_now: bool = False


def vm_of(server: ServerRecord, inventory: PoolInventory) -> VmFacts:
    """Return the server's finished VM in the inventory. Raises Gone if there is none."""
    for vm in inventory.vms:
        if vm.server_id == server.id and not vm.snapshot_id and not vm.unfinished:
            return vm
    raise Gone(f"pool {inventory.name} does not have server {server.name}")


def config_drive_id(server: ServerRecord) -> str:
    return Companion.CONFIG_DRIVE.of(server.disk_id)


def is_data_disk(server: ServerRecord, disk_id: str) -> bool:
    """Whether a disk in its VM is backed up beside the root disk. A config drive, rescue system or flavor's disk is not."""
    return disk_id not in ("", server.disk_id) and not is_companion(disk_id) and not is_flavor_disk(disk_id)


def describe(connection: Connection, server: ServerRecord, inventory: PoolInventory) -> dict[str, Any]:
    """Describe a server for a backup's manifest, as plain values. Raises Gone."""
    vm = vm_of(server, inventory)
    common = {called: name for name, called in store.named(connection, PoolRecord, server.pool_id).networks.items()}
    names = {each.uuid: common.get(each.uuid) or common.get(each.name, each.name) for each in inventory.networks}
    nics = {mac: SavedNic(mac, names.get(network, "")) for mac, network in vm.cards}
    own_ports = read_ports(connection, server.id)
    for port in own_ports:
        addresses, groups = [each.address for each in port.fixed], [each.name for each in port.groups]
        nics[port.record.mac] = SavedNic(port.record.mac, port.network.name, True, addresses, groups)
    nics = {mac: nic for mac, nic in nics.items() if nic.network}  # an overlay is reached only through a port
    first_boot = first_boot_of(connection, server)
    has_drive = any(each.disk_id == config_drive_id(server) for each in vm.disks)
    before_drive = takewhile(lambda each: each.disk_id != config_drive_id(server), vm.disks)
    # These options name other servers, or disks that a restore arranges differently.
    options = replace(
        server.options,
        same_host_as=(),
        different_host_from=(),
        data_disk_bytes=(),
        boot_volume="",
        drivers_iso="",
        spread_group="",
    )
    options = replace(
        options, hardware=options.hardware.unversioned(), chosen_hardware=options.chosen_hardware.unversioned()
    )
    return {
        "disks_before_drive": sum(is_data_disk(server, each.disk_id) for each in before_drive),
        "fields": {name: getattr(server, name) for name in _FIELDS},
        "options": dict(options),
        "restart": server.restart.value,
        "cards": [asdict(nic) for nic in nics.values()],
        # Not in the NICs, because earlier releases fail on other fields there.
        "on_own_networks": [port.record.mac for port in own_ports if port.network.project == server.project],
        "member_macs": [port.record.mac for port in own_ports if port.record.member_mac],
        "first_boot": _first_boot_fields(first_boot) if has_drive else None,
        **({"certificates": first_boot.certificates} if first_boot.certificates else {}),
    }


def add_server(
    transaction: TransactionContext, manifest: Manifest, wanted: RestoredServer, macs_in_pools: Collection[str]
) -> tuple[ServerRecord, list[tuple[str, str]], list[str]]:
    """Record the server with its ports. Returns it, (network, MAC) of its NICs without a port, and notices."""
    connection, backup, saved = transaction.connection, manifest.record, manifest.server
    ports.lock(connection)
    nics = [SavedNic(**nic) for nic in saved["cards"]]
    replaces = not wanted.network and _is_gone(connection, backup.source_id, {nic.mac for nic in nics}, macs_in_pools)
    if wanted.network:
        nics = [_nic_on(connection, wanted.network, backup.project, nics)]
    left_out = [nic for nic in nics if not (nic.has_port or wanted.pool_networks)]
    nics = [nic for nic in nics if nic not in left_out]
    plain = [(nic.network, nic.mac if replaces else "") for nic in nics if not nic.has_port]
    options, zone = ServerOptions.of(saved["options"]), check_zone(transaction, wanted.zone)
    if wanted.start_now or backup.disks[0].volume_type == RING or options.storage == RING:
        options = replace(options, storage=RING if has_ring_in(connection, zone) else "")
    server = ServerRecord(
        wanted.id or transaction.new_id(),
        check_name("server", wanted.name),
        backup.project,
        ServerState.BUILDING,
        disk_bytes=backup.disks[0].size_bytes,
        disk_id=transaction.new_id(),
        created_s=transaction.now_s,
        zone=zone,
        network=plain[0][0] if plain else "",
        options=options,
        restart=Restart(saved["restart"]),
        **saved["fields"],
    )
    store.add(connection, server)
    with_port = (nic for nic in nics if nic.has_port)
    notices = [notice for nic in with_port if (notice := _add_port(transaction, server, nic, saved, same=replaces))]
    if first_boot := saved_first_boot(manifest, server.id):
        if notices or not replaces:
            first_boot = replace(first_boot, instance_id=server.id, hostname=hostname_for(server.name), user_data=b"")
        store.add(connection, first_boot)
    if left_out:
        notices.append(
            f"server {server.name} lacks its NIC on a network that is not offered to project {server.project}; add a "
            "NIC on one of the project's networks"
        )
    if nics and not replaces:
        notices.append(f"server {server.name} is a copy of {backup.source_name}, with new MAC and IP addresses")
    return server, plain, notices


def _first_boot_fields(record: FirstBootRecord) -> dict[str, Any]:
    """Return the record's fields for a manifest: only those that earlier releases know, because they fail on others.

    The password is not saved.
    """
    fields = {**asdict(record), "user_data": record.user_data.hex()}
    del fields["certificates"], fields["sealed_password"], fields["sent_user_data"]
    return fields


def saved_first_boot(manifest: Manifest, server_id: str) -> FirstBootRecord | None:
    """What the config drive said at the backup, as a record for this server; None if there was no drive."""
    saved = manifest.server["first_boot"]
    if not saved:
        return None
    return FirstBootRecord(
        **{
            **saved,
            "certificates": tuple(manifest.server.get("certificates", ())),
            "id": server_id,
            "user_data": bytes.fromhex(saved["user_data"]),
        }
    )


def _nic_on(connection: Connection, network: str, project: str, old: Sequence[SavedNic]) -> SavedNic:
    """One NIC instead of the old ones. If the network filters, it has their security groups, or else the default one."""
    managed = references.named_network(connection, network, project, pools_too=True)
    if managed is None:
        return SavedNic("", network)
    default = ports.default_groups(managed)
    return SavedNic(
        "", managed.id, True, groups=default and ([group for nic in old for group in nic.groups] or default)
    )


def _is_gone(connection: Connection, server_id: str, macs: set[str], macs_in_pools: Collection[str]) -> bool:
    return store.find(connection, ServerRecord, server_id) is None and not macs & macs_in_use(connection, macs_in_pools)


def macs_in_use(connection: Connection, macs_in_pools: Collection[str]) -> set[str]:
    """Return `macs_in_pools`, and the MACs of ports and of servers that are being built."""
    builds = store.all_of(connection, TaskRecord, state=TaskState.OPEN)
    in_use = {mac for task in builds for _, mac in BuildData.of(task.data).plain_cards or ()}
    in_use.update(macs_in_pools, (port.mac for port in store.all_of(connection, PortRecord)))
    return in_use


def _add_port(
    transaction: TransactionContext, server: ServerRecord, nic: SavedNic, saved: Mapping[str, Any], *, same: bool
) -> str:
    """Add the port of a saved NIC. With `same`, it gets its old MAC and addresses.

    Return a notice if those addresses cannot be had.
    """
    connection, notice = transaction.connection, ""
    if same:
        try:
            with connection.begin_nested():
                # An address that is made from the MAC (SLAAC) can be had only once the port has the old MAC.
                chosen = [each for each in nic.addresses if ":" not in each or each != autoconfigured(each, nic.mac)]
                wanted = NewNic(nic.network, tuple({":" in each: each for each in chosen}.values()))
                (port,) = ports.add_nics(connection, transaction.new_id, server, [wanted], nic.groups)
                network = store.get(connection, NetworkRecord, port.network_id)
                # On its own network, the project could choose any MAC and any address.
                if network.project != server.project and nic.mac in saved.get("on_own_networks", ()):
                    raise RequestError("that is now the name of another project's network")
                member_mac = nic.mac in saved.get("member_macs", ())
                store.change(connection, PortRecord, port.id, mac=nic.mac, member_mac=member_mac)
                ports.release_addresses(connection, port.id)
                for address in nic.addresses:
                    ports.assign(connection, network, port.id, [ports.WantedAddress(address=address)])
                held = {6 if ":" in each else 4 for each in nic.addresses}
                ports.allocate(connection, network, port.id, versions=sorted({4, 6} - held))
            return ""
        except (AddressTaken, RequestError) as error:
            notice = f"the server has a new address on network {nic.network}: {error}"
    ports.add_nics(connection, transaction.new_id, server, [NewNic(nic.network)], nic.groups)
    return notice
