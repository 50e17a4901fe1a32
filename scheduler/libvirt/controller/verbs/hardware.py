"""`HardwareVerbs` for libvirt hosts, and what keeps a VM off the hosts that would drop its hardware."""

from __future__ import annotations

from dataclasses import replace

import trio

from scheduler.drivers.cpus import Cpu, common_cpu, is_named
from scheduler.drivers.hypervisor import NextHost, Refused
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.libvirt import machine_types
from scheduler.libvirt.calls.hardware import InsertCd, SetHardware, UpdateCertificates
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.model import Slot, Vm
from scheduler.libvirt.nvram import holds_tpm
from scheduler.libvirt.secure_boot.renewal import is_outdated
from scheduler.libvirt.view import View
from scheduler.records.hardware import VirtualHardware


def require_fit(view: View, vm: Vm, host: str, *, has_memory: bool = False) -> None:
    """Raise NextHost or Refused unless the host can provide the VM's virtual hardware.

    An earlier agent ignores the fields that it lacks, so it must not get such a record.
    """
    needs_choice = vm.drivers_cd is not None or (has_memory and vm.fast_io)
    needs_choice |= vm.server_id in view.vms and holds_tpm(view.vms[vm.server_id].report.nvram)
    if reason := why_unfit(view.hosts[host].report.host, vm.hardware, needs_choice=needs_choice):
        raise NextHost(reason)
    if vm.has_ata_disks and any(slot.read_only for slot in vm.slots):
        raise Refused(f"server {vm.name} has a read-only volume, which {vm.hardware.bus} cannot carry; detach it first")


def modernized(view: View, vm: Vm) -> Vm:
    """Return the VM with the newest machine and I/O settings that let it move to every QEMU host while it runs."""
    offers = [each.report.host.machine_types for each in view.hosts.values() if each.report.host.hypervisor != "xen"]
    return replace(vm, machine=machine_types.newest(vm.chipset, offers), fast_io=bool(offers) and all(offers))


def common_cpu_for(view: View, vm: Vm, host: str) -> Cpu | None:
    """Return the best CPU that a host and its like can all run. Hosts that are down or disabled count: they will return.

    For a named model, its like are the hosts that name the same, of any vendor.
    """
    own = view.hosts[host].report.host if host in view.hosts else None
    if own is None or own.cpu is None:
        return None
    alike = [seen.report for seen in view.hosts.values() if seen.report.host.hypervisor == own.hypervisor]
    if not all(report.knows_changes for report in alike):  # a host of release 0.4 does not say what it lacks
        return None
    setting = view.hosts[host].report.cpu_model
    if has_name := is_named(vm.hardware.cpu_mode, setting):
        alike = [report for report in alike if report.cpu_model == setting]
    return common_cpu(own.cpu, filter(None, (report.host.cpu for report in alike)), any_vendor=has_name)


class HardwareChanges:
    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def change(
        self,
        server_id: str,
        hardware: VirtualHardware,
        *,
        newest_machine: bool = False,
        drop_tpm: bool = False,
        saved: tuple[str, bool] | None = None,
    ) -> None:
        """See `HardwareVerbs.change`. `saved` is a backup's `Vm.machine` and `Vm.fast_io`."""
        placed = await self._hosts.vm(server_id)
        view, vm = self._hosts.view, replace(placed.vm, hardware=hardware)
        require_fit(view, vm, placed.host)
        modern = modernized(view, vm)
        if newest_machine:
            vm = modern
        elif saved is not None:
            vm = replace(vm, machine=saved[0] or vm.machine, fast_io=saved[1] and modern.fast_io)
        vm = replace(vm, machine=machine_types.pinned(vm) or modern.machine)
        if (drop_tpm or vm != placed.vm) and view.hosts[placed.host].report.host.machine_types:
            await self._hosts.call(placed.host, SetHardware(server_id, hardware, vm.machine, vm.fast_io, drop_tpm))

    async def has_outdated_secure_boot(self, server_id: str) -> bool:
        placed = self._hosts.view.vms.get(server_id)
        return placed is not None and await trio.to_thread.run_sync(is_outdated, placed.report)

    async def update_secure_boot(self, server_id: str) -> tuple[str, ...]:
        return await self._hosts.call((await self._hosts.vm(server_id)).host, UpdateCertificates(server_id))

    async def check_drive(self, server_id: str, *, drivers: bool) -> None:
        await self._hosts.call((await self._hosts.vm(server_id)).host, InsertCd(server_id, drivers))

    async def insert_cd(self, server_id: str, disk_id: str, *, drivers: bool) -> None:
        cd = Slot(int(drivers), disk_id, (await self._hosts.disk(disk_id)).sr, read_only=True)
        await self._hosts.call((await self._hosts.vm(server_id)).host, InsertCd(server_id, drivers, cd))
