"""The config drive of a server whose VM exists: what it would say now, and writing that to it."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.changes import can_change, change_verbs
from scheduler.drivers.device_places import places_in
from scheduler.drivers.hypervisor import PowerState, VmFacts
from scheduler.first_boot.devices import guest_devices
from scheduler.first_boot.guest import Guest, GuestInterface
from scheduler.first_boot.servers import drive_spec, guest_of
from scheduler.networks.guest_services import read_services
from scheduler.networks.layout import read_ports
from scheduler.records import store
from scheduler.records.disk_ids import Companion
from scheduler.records.types import ServerRecord, TaskRecord
from scheduler.tasks.tools import Job


async def present_guest(job: Job, server: ServerRecord, vm: VmFacts, *, pending: bool = False) -> Guest | None:
    """Return what the server's config drive would say, with the devices that its VM has.

    As in a build, NICs without a port come first and use DHCP.
    """
    transact = job.tools.database.transact
    services = await transact(read_services)
    managed = [port.guest_interface(services) for port in await transact(lambda c: read_ports(c, server.id))]
    macs = {nic.mac for nic in managed}
    nics = [GuestInterface(mac) for mac, _ in vm.cards if mac not in macs] + managed
    guest = await transact(lambda c: guest_of(c, server, nics, pending=pending, secrets=job.tools.secrets))
    return guest and replace(guest, devices=guest_devices(server.device_tags, places_in(vm, server.device_tags)))


async def refresh_after_move(job: Job, server: ServerRecord) -> None:
    """Refresh the drive for the new zone. A restored disk's stays: it may lack the user data, lest that run again."""
    earlier = await job.tools.database.transact(lambda c: store.all_of(c, TaskRecord, subject=server.id))
    if all(task.kind != "restore" for task in earlier):
        await refresh_drive(job, server)


async def refresh_drive(job: Job, server: ServerRecord) -> None:
    """Write the drive anew, if the server has one and is halted."""
    hypervisor, drive_id = job.tools.pools.hypervisor(server.pool_id), Companion.CONFIG_DRIVE.of(server.disk_id)
    inventory = await job.tools.pools.poll(server.pool_id, fresh=True)
    vm = next((vm for vm in inventory.vms if vm.server_id == server.id and not vm.snapshot_id), None)
    lies = {disk.disk_id: disk for disk in inventory.disks}
    if vm is None or vm.power is not PowerState.HALTED or not can_change(hypervisor):
        return
    old = lies.get(drive_id) or lies.get(Companion.NEXT_ROOT.of(drive_id))  # the second after a write that was cut off
    if old and (guest := await present_guest(job, server, vm)):
        spec = replace(drive_spec(server, guest, old.sr), copies=old.copies)
        await change_verbs(hypervisor).write_disk(server.id, spec)
