"""Creating and destroying servers."""

from __future__ import annotations

import re
import uuid
from contextlib import suppress
from typing import Final

import trio

from scheduler.drivers.hypervisor import (
    DiskSpec,
    HypervisorError,
    NextHost,
    Progress,
    Refused,
    ServerSpec,
    Superseded,
    TryAgain,
    Unreachable,
    VmFacts,
)
from scheduler.drivers.imports import ImportState
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.calls.servers import BeginVm, DestroyVm, FinishVm
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.hardware import modernized, require_fit
from scheduler.libvirt.controller.verbs.volumes import Volumes
from scheduler.libvirt.model import NICS_MAX, SLOTS_MAX, Nic, Slot, Vm
from scheduler.libvirt.view import View
from scheduler.records.hardware import PLAIN
from scheduler.records.types import Firmware

UNDO_S_MAX: Final = 30.0
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def bridge_of(view: View, network: str) -> str:
    """The name of the bridge that has this uuid. Raises Refused."""
    if (bridge := view.bridges().get(network)) is None:
        raise Refused(f"no host has the network {network}")
    return bridge


def new_vm(view: View, spec: ServerSpec, root_sr: str) -> Vm:
    """The record of a server that is to be built. Raises Refused."""
    if spec.template:
        raise Refused(f"libvirt hosts have no template {spec.template!r}; create the server from an image")
    if len(spec.disks) >= SLOTS_MAX or len(spec.nics) > NICS_MAX:
        raise Refused(f"a server on a libvirt host has at most {SLOTS_MAX} disks and {NICS_MAX} network interfaces")
    others = (Slot(position, disk.disk_id, disk.sr) for position, disk in enumerate(spec.disks, 1))
    return Vm(
        spec.server_id,
        view.owner,
        str(uuid.uuid4()),
        spec.name,
        spec.build,
        spec.memory_bytes,
        spec.vcpu_count,
        firmware=spec.hardware.firmware or Firmware.BIOS,
        import_state=ImportState.BLANK if spec.awaits_import else ImportState.NONE,
        slots=(Slot(0, spec.root.disk_id, root_sr), *others),
        cd=None if spec.cd is None else Slot(0, spec.cd.disk_id, spec.cd.sr, read_only=True),
        nics=tuple(Nic(position, bridge_of(view, nic.network), nic.mac) for position, nic in enumerate(spec.nics)),
        system_uuid=spec.server_id if _UUID.fullmatch(spec.server_id) else "",
        hardware=spec.hardware.virtual or PLAIN,
        drivers_cd=None if (cd := spec.drivers_cd) is None else Slot(1, cd.disk_id, cd.sr, read_only=True),
    )


class Building:
    def __init__(self, hosts: Hosts, volumes: Volumes) -> None:
        self._hosts = hosts
        self._volumes = volumes

    async def create(self, spec: ServerSpec, host: str, progress: Progress) -> VmFacts:
        hosts = self._hosts
        if (present := await hosts.find_vm(spec.server_id, to_create=True)) is not None:
            if not present.vm.unfinished:
                return hosts.view.vm_facts(present)
            if present.vm.build > spec.build:
                raise Superseded(f"a later build of server {spec.name} is in progress")
            if present.host != host:
                await hosts.call(present.host, DestroyVm(spec.server_id, present.vm.uuid, only_unfinished=True))
        if host not in hosts.view.hosts:
            raise NextHost(f"the pool has no host {host}")
        await hosts.require_live(host)
        root_sr = (await hosts.disk(spec.root.disk_id)).sr if spec.root_is_volume else spec.root.sr
        vm = modernized(hosts.view, new_vm(hosts.view, spec, root_sr))
        require_fit(hosts.view, vm, host)
        if await self._begin(host, vm):
            try:
                await self._make_disks(spec, host, progress)
                await hosts.call(host, FinishVm(vm.server_id, vm.uuid))
            except (Unreachable, Superseded):
                raise
            except BaseException:
                with trio.move_on_after(UNDO_S_MAX, shield=True), suppress(HypervisorError):
                    await hosts.call(host, DestroyVm(vm.server_id, vm.uuid, only_unfinished=True))
                raise
        built = hosts.view.vms.get(spec.server_id)
        if built is None or built.vm.unfinished:
            built = await hosts.vm(spec.server_id)
        return hosts.view.vm_facts(built)

    async def _begin(self, host: str, vm: Vm) -> bool:
        try:
            async with self._hosts.expecting(host, vm):
                return await self._hosts.call(host, BeginVm(vm))
        except HypervisorError:
            await self._hosts.refresh([host])
            raise

    async def _make_disks(self, spec: ServerSpec, host: str, progress: Progress) -> None:
        """All at once. A failure waits for the others, so that no disk appears after the VM has been removed."""
        own: list[DiskSpec] = [
            *([] if spec.root_is_volume else [spec.root]),
            *spec.disks,
            *filter(None, [spec.cd, spec.drivers_cd]),
        ]
        weights = [1 + (disk.image.size_bytes if disk.image else 0) for disk in own]
        shares, errors = [0.0] * len(own), list[Exception]()

        async def make(index: int) -> None:
            def part(done: float) -> None:
                shares[index] = max(shares[index], done * weights[index])
                progress(sum(shares) / sum(weights))

            try:
                await self._volumes.make(own[index], host, spec.server_id, part, report=False, siblings=own)
            except Exception as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for index in range(len(own)):
                nursery.start_soon(make, index)
        if errors:
            raise errors[0]

    async def destroy(self, server_id: str) -> None:
        """See `Hypervisor.destroy_server`. Its home comes last: the server stays known for as long as anything is left."""
        hosts = self._hosts
        await hosts.find_vm(server_id)  # unless its home has it, this reads all hosts
        view = await hosts.refresh_changed()
        records = [each for each in view.records_of(server_id) if each.vm.owner == hosts.owner]
        for placed in sorted(records, key=view.is_current):
            await hosts.call(placed.host, DestroyVm(server_id))
        left = [disk for disk in hosts.view.disks_of(server_id) if disk.owner == hosts.owner]
        if not hosts.view.lists_ring and any(disk.sr == RING_SR for disk in left):
            raise TryAgain("no host can list all disks on the ring, so some of the server's may be missed")
        for host in sorted({hosts.host_of_disk(disk) for disk in left}):
            await hosts.call(host, DestroyVm(server_id))

    async def remove(self, vm_uuid: str) -> None:
        """See `Hypervisor.remove_vm`."""
        view = await self._hosts.refresh_all()
        records = view.records_of_vm(vm_uuid)
        is_foreign = any(vm.uuid == vm_uuid for seen in view.hosts.values() for vm in seen.report.foreign)
        if is_foreign or any(each.vm.owner != view.owner for each in records):
            raise Refused(f"VM {vm_uuid} is not this cluster's")
        for placed in sorted(records, key=view.is_current):
            await self._hosts.call(placed.host, DestroyVm(placed.vm.server_id, vm_uuid))
