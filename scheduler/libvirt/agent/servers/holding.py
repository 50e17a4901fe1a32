"""Who may write a disk: the one host, and the one VM, that its record names.

Invariants:
- A disk is taken before it enters a VM's record, and released only after it has left both the domain and the record.
- A domain is given only disks that name this host and its server.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from scheduler.drivers.hypervisor import Gone, Refused, WrongState
from scheduler.libvirt.agent.domain_xml import Medium
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.model import Disk, Slot, Vm


async def take(host: Host, vm: Vm, sr: str, disk_id: str) -> Disk:
    """Record this host and VM as the disk's holder, and return the disk.

    Raises Gone, NextSr, WrongState if another server or host has it, Refused if no VM may have it.
    """

    def taken(disk: Disk) -> Disk:
        if disk.attached_to not in ("", vm.server_id) or disk.server_id not in ("", vm.server_id):
            raise WrongState(f"disk {disk.name} belongs to another server")
        if disk.holder not in ("", host.uuid):
            raise WrongState(f"disk {disk.name} is in use on another host")
        if disk.owner != vm.owner or disk.snapshot_of or disk.unfinished:
            raise Refused(f"disk {disk.name} cannot be attached: it is a snapshot, unfinished, or somebody else's")
        return replace(disk, holder=host.uuid, attached_to=vm.server_id)

    async with host.locks[disk_id]:
        disk = await host.disk(sr, disk_id)
        return disk if taken(disk) == disk else await host.storage(sr).change(disk_id, taken)


async def release(host: Host, server_id: str, sr: str, disk_id: str) -> None:
    """Free a volume that this host holds for that server. A server's own disk stays with it."""

    def released(disk: Disk) -> Disk:
        if (disk.holder, disk.attached_to) != (host.uuid, server_id) or disk.server_id:
            return disk
        return replace(disk, holder="", attached_to="")

    with suppress(Gone):
        await host.storage(sr).change(disk_id, released)


async def medium(host: Host, vm: Vm, slot: Slot) -> Medium:
    """A disk for a domain that may write to it. Raises Gone, NextSr, Refused."""
    disk = await host.disk(slot.sr, slot.disk_id)
    if (disk.holder, disk.attached_to) != (host.uuid, vm.server_id) or disk.unfinished:
        raise Refused(f"disk {disk.name} belongs to another host or server now; `ringstead reconcile` says more")
    return await described(host, vm, disk)


async def described(host: Host, vm: Vm, disk: Disk) -> Medium:
    """A disk as this host's QEMU opens it.

    Only files have a choice of I/O. io_uring is for local ones, because Proxmox found it unreliable on CIFS. Native I/O
    needs O_DIRECT. A CD gets neither: libvirt cannot change a drive's I/O with its medium.
    """
    storage, machine = host.storage(disk.sr), await host.machine()
    element = await storage.element(disk)
    if vm.fast_io and not machine.is_xen and element.get("type") == "file" and vm.slot_of(disk.disk_id) not in vm.cds:
        for driver in element.findall("driver"):
            if machine.has_io_uring and not storage.shared:
                driver.set("io", "io_uring")
            elif driver.get("cache") == "none":
                driver.set("io", "native")
    return Medium(element, disk.limits)


async def media(host: Host, vm: Vm) -> dict[str, Medium]:
    return {slot.disk_id: await medium(host, vm, slot) for slot in vm.media}
