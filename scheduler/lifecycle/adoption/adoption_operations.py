"""Requests to adopt any VM as a new server, and to disown a server.

The VM's first disk becomes the root disk and the others become volumes, so that each has a claim, moves with the server and
survives its deletion. All records are written before the pool is touched; if the adoption fails, it is undone by disowning.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, VmFacts
from scheduler.first_boot.drive import DRIVE_BYTES
from scheduler.lifecycle.backups.description import config_drive_id
from scheduler.networks.addresses import parse_address
from scheduler.networks.layout import read_layout
from scheduler.networks.ports import find_group
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, VolumeRecord, VolumeState
from scheduler.tasks.task_data.servers import AdoptVmData
from scheduler.transactions.operations import NAME_CHARACTERS_MAX, InUse, TransactionContext, check_name, idle_server


def find_vm(inventory: PoolInventory, name: str) -> VmFacts:
    """Find a VM by its uuid, the beginning of that, or its name. Raises NoSuchRecord, AmbiguousName."""
    is_prefix = len(name) >= store.PREFIX_CHARACTERS_MIN
    found = [
        vm
        for vm in inventory.vms
        if not vm.snapshot_id and (vm.name == name or (is_prefix and vm.uuid.startswith(name.lower())))
    ]
    if not found:
        raise store.NoSuchRecord(f"the pool has no VM {short(name)!r}; `ringstead reconcile` lists the VMs of others")
    if len(found) > 1:
        raise store.AmbiguousName(
            f"several VMs are called {name!r}; use the uuid: {', '.join(vm.uuid for vm in found[:8])}"
        )
    return found[0]


def adopt_vm(
    transaction: TransactionContext,
    name: str,
    project: str,
    pool_id: str,
    inventory: PoolInventory,
    vm: VmFacts,
    *,
    addresses: Sequence[str] = (),
    groups: Sequence[str] = (),
) -> tuple[ServerRecord, TaskRecord]:
    """Record a VM as a new server, and submit the task that adopts it.

    Without a name the server has the VM's. One of ours whose record was lost keeps its ids. Raises InUse, NameTaken.
    """
    connection, disks = transaction.connection, {disk.uuid: disk for disk in inventory.disks}
    for known in store.all_of(connection, ServerRecord, vm_uuid=vm.uuid):
        raise InUse(f"VM {vm.name!r} is server {known.name} already")
    inside = [(each, disks[each.disk]) for each in vm.disks if each.disk in disks]
    for _, disk in inside:
        for volume in store.all_of(connection, VolumeRecord, id=disk.disk_id):
            raise InUse(f"VM {vm.name!r} holds the volume {volume.name}; detach it first")

    def id_of(disk: DiskFacts) -> str:
        return (
            disk.disk_id
            if disk.disk_id and vm.server_id and disk.server_id in ("", vm.server_id)
            else transaction.new_id()
        )

    server = ServerRecord(
        vm.server_id or transaction.new_id(),
        check_name("server", name or vm.name.replace("/", "-")[:NAME_CHARACTERS_MAX].strip("- ")),
        check_name("project", project),
        ServerState.BUILDING,
        max(1, vm.memory_bytes >> 20),
        max(1, vm.vcpu_count),
        inside[0][1].size_bytes if inside else 0,
        id_of(inside[0][1]) if inside else transaction.new_id(),
        "",
        transaction.now_s,
        pool_id=pool_id,
        vm_uuid=vm.uuid,
    )
    store.add(connection, server)
    own = {disk.uuid: server.disk_id for _, disk in inside[:1]}
    for position, (attached, disk) in enumerate(inside[1:], 1):
        if disk.name.endswith(" config drive") and disk.size_bytes <= DRIVE_BYTES and len(own) == 1:
            own[disk.uuid] = config_drive_id(server)  # it was ours before
            continue
        place: dict[str, Any] = {
            "sr_id": disk.sr,
            "pool_id": pool_id,
            "server_id": server.id,
            "device": attached.device,
        }
        called = f"{server.name[:55]}-disk{position}"
        store.add(
            connection,
            VolumeRecord(
                id_of(disk),
                called,
                project,
                VolumeState.IN_USE,
                disk.size_bytes,
                transaction.now_s,
                disk_uuid=disk.uuid,
                **place,
                attached_s=transaction.now_s,
            ),
        )
    data = AdoptVmData(
        own=own,
        addresses=tuple(str(parse_address(each)) for each in addresses),
        groups=tuple(find_group(connection, each, project).id for each in groups),
        scratch=transaction.new_id(),
    )
    return server, transaction.submit("adopt-vm", server.id, project, **data)


def disown_server(
    transaction: TransactionContext, name: str, project: str, *, release_addresses: bool
) -> tuple[ServerRecord, TaskRecord]:
    """Submit the task that gives up a server and its volumes.

    Its guest goes on using its addresses, so freeing them has to be asked for. Raises Busy, InUse.
    """
    server = idle_server(transaction, name, project)
    for volume in store.all_of(transaction.connection, VolumeRecord, server_id=server.id):
        transaction.not_busy("volume", volume.name, volume.id)
    layout = read_layout(transaction.connection)
    if server.id in layout.routers:
        raise InUse(f"server {server.name} is a router, which works only while Ringstead configures it")
    addresses = [each.address for port in layout.ports.get(server.id, ()) for each in port.fixed]
    if addresses and not release_addresses:
        raise InUse(
            f"server {server.name} has {', '.join(addresses)}, which other servers could then get, and it would lose its "
            "address lock and security groups; --release-addresses accepts that"
        )
    return server, transaction.submit("disown", server.id, server.project)
