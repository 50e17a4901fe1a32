"""`ChangeVerbs` over XenAPI. The VM itself stays, with its UUID, NICs and volumes.

Each verb looks first and does what is missing, so a call without an answer is left to the caller, who repeats the verb.

Invariant: only disks that are the server's own are ever deleted or overwritten.
"""

from __future__ import annotations

import itertools

from scheduler.drivers.hypervisor import DiskSpec, Hardware, Progress, Refused, WrongState
from scheduler.xen.api.tasks import nothing
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import mapping, number, refs, text
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.attachments import Attachments, joins
from scheduler.xen.verbs.building import fit_sockets, set_size
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.hardware import (
    check_hardware,
    check_tpm,
    insert_cd,
    is_uefi,
    own_nvram,
    rescue_nvram,
    set_hardware,
)
from scheduler.xen.verbs.transfer import Transfers


class Changes:
    def __init__(self, context: Context, disks: Disks, attachments: Attachments, transfers: Transfers) -> None:
        self._context = context
        self._disks = disks
        self._attachments = attachments
        self._transfers = transfers

    def _halted(self, cache: PoolCache, server_id: str) -> tuple[str, Record]:
        ref, vm = self._context.vm(cache, server_id)
        if text(vm, "power_state") != "Halted":
            raise WrongState(f"pool {self._context.name}: the server was started meanwhile; shut it down")
        return ref, vm

    def _own_disk(self, cache: PoolCache, server_id: str, disk_id: str) -> tuple[str, Record] | None:
        found = self._context.find_disk(cache, disk_id)
        if found is not None and tags.owner_of(found[1], self._context.cluster) != server_id:
            raise Refused(f"pool {self._context.name}: disk {disk_id} is not the server's own")
        return found

    async def resize(self, server_id: str, memory_bytes: int, vcpu_count: int) -> None:
        cache = await self._context.now()
        _, vm = self._context.vm(cache, server_id)
        has = [number(vm, name) for name in ("memory_static_max", "VCPUs_max", "VCPUs_at_startup")]
        if has != [memory_bytes, vcpu_count, vcpu_count]:
            await set_size(self._context, self._halted(cache, server_id)[0], memory_bytes, vcpu_count)

    async def check_hardware(self, hardware: Hardware, server_id: str = "") -> None:
        await check_hardware(self._context, hardware)
        if server_id:
            check_tpm(self._context, self._context.vm(await self._context.now(), server_id)[1], hardware)

    async def set_hardware(self, server_id: str, hardware: Hardware) -> None:
        ref, vm = self._halted(await self._context.now(), server_id)
        await set_hardware(self._context, ref, hardware)
        await fit_sockets(self._context, ref, number(vm, "VCPUs_max"))

    async def make_disk(self, server_id: str, spec: DiskSpec, progress: Progress = nothing) -> None:
        cache = await self._context.now()
        found = self._own_disk(cache, server_id, spec.disk_id)
        if found is not None:
            if not tags.is_unfinished(found[1], self._context.cluster):
                return
            await self._disks.destroy([found[0]])
        await self._disks.check(cache, spec)
        await self._disks.make(spec, self._context.sr_at(cache, spec.sr, ""), server_id, progress)

    async def write_disk(self, server_id: str, spec: DiskSpec) -> None:
        """See `ChangeVerbs.write_disk`. In place, since the disk's snapshots move only together with it."""
        assert spec.image is not None
        cache = await self._disks.released(spec.disk_id)
        self._halted(cache, server_id)
        found = self._own_disk(cache, server_id, spec.disk_id)
        if found is None or tags.is_unfinished(found[1], self._context.cluster):
            await self.make_disk(server_id, spec)
        else:
            await self._transfers.put(found[0], spec.image)
        await self._attachments.attach(server_id, spec.disk_id)

    async def remove_disk(self, server_id: str, disk_id: str) -> None:
        """See `ChangeVerbs.remove_disk`. Snapshots share their VM's CD, so it is ejected from them too."""
        context = self._context
        cache = await self._disks.released(disk_id)
        found = self._own_disk(cache, server_id, disk_id)
        if found is None:
            return
        vbds = self._disks.attachments(cache, found[1])
        if vbds:
            ref, vm = context.vm(cache, server_id)
            for holder in {text(vbd, "VM") for _, vbd in vbds} - {ref, *refs(vm, "snapshots")}:
                name = text(cache.record("VM", holder), "name_label")
                raise WrongState(f"pool {context.name}: disk {disk_id} is also in the VM {name!r}; detach it there")
        await context.sign_moved(cache, found[0])
        for vbd_ref, vbd in vbds:
            await context.call("VBD.eject" if text(vbd, "type") == "CD" else "VBD.destroy", vbd_ref)
        await self._disks.destroy([found[0]])

    async def replace_disk(self, server_id: str, disk_id: str, by_disk_id: str) -> None:
        """See `ChangeVerbs.replace_disk`. One write changes the id, so a repetition never deletes the new disk."""
        context = self._context
        cache = await context.now()
        if context.find_disk(cache, by_disk_id) is None:
            return
        ref, vdi = context.disk(cache, by_disk_id)
        await self.remove_disk(server_id, disk_id)
        await context.call("VDI.set_other_config", ref, {**mapping(vdi, "other_config"), tags.DISK: disk_id})

    async def boot_from(
        self, server_id: str, disk_id: str, *, cd: str = "", cd_first: bool = False, rescue: bool = False
    ) -> None:
        """See `ChangeVerbs.boot_from`. Firmware boots the disk at position 0; `bootable` matters to PV guests."""
        context = self._context
        self._halted(await context.now(), server_id)
        await self._attachments.attach(server_id, disk_id)
        cache = await context.now()
        ref, vm = context.vm(cache, server_id)
        first = joins(cache, ref, context.disk(cache, disk_id)[0])[0][0]
        others = {text(cache.record("VBD", vbd), "userdevice"): vbd for vbd in refs(vm, "VBDs") if vbd != first}
        await context.call("VBD.set_userdevice", first, "0")
        await context.call("VBD.set_bootable", first, True)
        if "0" in others:
            free = next(str(position) for position in itertools.count(1) if str(position) not in others)
            await context.call("VBD.set_bootable", others["0"], False)
            await context.call("VBD.set_userdevice", others["0"], free)
        if cd:
            await insert_cd(context, ref, context.disk(cache, cd)[0])
        boot = {**mapping(vm, "HVM_boot_params"), "order": "dc" if cd_first else "cdn"}
        await context.call("VM.set_HVM_boot_params", ref, boot)
        nvram = mapping(vm, "NVRAM")
        if (wanted := rescue_nvram(nvram) if rescue and is_uefi(vm) else own_nvram(nvram)) != nvram:
            await context.call("VM.set_NVRAM", ref, wanted)
