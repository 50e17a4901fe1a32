"""VBDs: disks in VMs.

A VBD joins a VM and a VDI. So putting a disk in looks first whether they are joined already, and taking it out is
content when they are not. Its tags say which disk it holds, so that the disk is known again after a move, which gives
the VDI another UUID; before the VBD goes, that UUID is written on the VDI.

Plugging and unplugging need the guest's tools, which a server that started a moment ago does not have yet: see
`guest_tools`. A fully virtualised guest gets no read-only disk while it runs (`xapi_vbd.ml`, `plug`).

Unplugging asks the guest, which may say no (DEVICE_DETACH_REJECTED: mounted, or busy for the moment). Most let go
within seconds, so the question is repeated for DETACH_S_MAX and then handed to the caller. It is never forced: a
guest would lose what it had not written.
"""

from __future__ import annotations

from collections.abc import Awaitable

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import AttachedDisk, Gone, HypervisorError, NextSr, Refused, TryAgain, WrongState
from scheduler.xen.api.errors import DetachRejected, NoAnswer
from scheduler.xen.api.session import Value
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import attached_disk, attached_hosts, is_hvm, is_left_over, text
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.guest_tools import once_tools_run
from scheduler.xen.verbs.undo import undoing

DETACH_S_MAX = 30.0
DETACH_RETRY_S = 1.0
ALREADY = frozenset({"DEVICE_ALREADY_ATTACHED", "DEVICE_ALREADY_DETACHED", "DEVICE_NOT_ATTACHED"})


def joins(cache: PoolCache, vm: str, vdi: str) -> list[tuple[str, Record]]:
    """The VBDs between a VM and a VDI."""
    return [(ref, vbd) for ref, vbd in cache.table("VBD").items() if text(vbd, "VM") == vm and text(vbd, "VDI") == vdi]


class Attachments:
    def __init__(self, context: Context) -> None:
        self._context = context

    async def create(
        self, vm: str, vdi: str, marks: dict[str, str], *, bootable: bool = False, read_only: bool = False
    ) -> str:
        """Join a VDI to a VM, unplugged; the VBD's reference. `marks`: `tags.for_vbd`."""
        record: dict[str, Value] = {
            "VM": vm,
            "VDI": vdi,
            "userdevice": "autodetect",
            "bootable": bootable,
            "mode": "RO" if read_only else "RW",
            "type": "Disk",
            "unpluggable": True,
            "empty": False,
            "other_config": dict(marks),
            "qos_algorithm_type": "",
            "qos_algorithm_params": {},
        }
        try:
            return str(await self._context.call("VBD.create", record))
        except NoAnswer:
            found = joins(await self._context.now(), vm, vdi)
            if not found:
                raise
            return found[0][0]

    async def attach(self, server_id: str, disk_id: str, *, read_only: bool = False) -> AttachedDisk:
        context = self._context
        cache = await context.now()
        vm, record = context.vm(cache, server_id)
        vdi, disk = context.disk(cache, disk_id)
        self._assert_free(cache, vm, vdi, disk_id)
        state = text(record, "power_state")
        runs = state == "Running"
        if state == "Paused":
            raise WrongState(f"pool {context.name}: the server is paused; unpause it to attach a disk")
        if runs and read_only and is_hvm(record):
            raise Refused(
                f"pool {context.name}: a running server takes no read-only disk (HVM); attach it for writing, or stop the"
                f" server first",
                "DISK_VBD_MUST_BE_READWRITE_FOR_HVM",
            )
        if runs and text(record, "resident_on") not in attached_hosts(cache, _sr_of(cache, disk)):
            raise NextSr(f"pool {context.name}: the server's host does not reach the SR of disk {disk_id}")
        marks = tags.for_vbd(context.cluster, disk_id, tags.owner_of(disk, context.cluster))
        async with undoing() as undo:
            found = joins(cache, vm, vdi)
            vbd = found[0][0] if found else await self.create(vm, vdi, marks, read_only=read_only)
            if not found:
                undo.push(f"the VBD of disk {disk_id}", lambda: self._remove(vbd))
            if runs and not (found and found[0][1].get("currently_attached")):
                await self._plug(vbd)
            undo.forget()
        cache = await context.now()
        made = cache.record("VBD", vbd)
        if made is None:
            raise Gone(f"pool {context.name}: disk {disk_id} was taken out again")
        return attached_disk(cache, made, context.cluster)

    def _assert_free(self, cache: PoolCache, vm: str, vdi: str, disk_id: str) -> None:
        for vbd in cache.table("VBD").values():
            other = cache.record("VM", text(vbd, "VM"))
            if text(vbd, "VDI") == vdi and text(vbd, "VM") != vm and other is not None and not is_left_over(cache, vbd):
                if other.get("is_control_domain") is True:
                    raise TryAgain(
                        f"pool {self._context.name}: disk {disk_id} is being written or read by the pool itself"
                    )
                raise WrongState(
                    f"pool {self._context.name}: disk {disk_id} is in the VM {text(other, 'name_label')!r}"
                )

    async def _plug(self, vbd: str) -> None:
        def plug() -> Awaitable[None]:
            return self._context.settle(
                "VBD",
                vbd,
                lambda: self._context.task("VBD.plug", vbd),
                lambda record: record.get("currently_attached") is True,
            )

        try:
            await once_tools_run(plug, self._context.name, "stop the server, then attach the disk")
        except WrongState as error:
            if error.code not in ALREADY:
                raise

    async def detach(self, server_id: str, disk_id: str) -> None:
        context = self._context
        cache = await context.now()
        vm, record = context.vm(cache, server_id)
        found = context.find_disk(cache, disk_id)
        if found is not None:
            await context.sign_moved(cache, found[0])
        state = text(record, "power_state")
        for vbd, _ in joins(cache, vm, found[0]) if found is not None else ():
            if state == "Paused":
                raise WrongState(f"pool {context.name}: the server is paused; unpause it to detach a disk")
            if state == "Running":
                await self._unplug(vbd, disk_id)
            await self._remove(vbd)

    async def _unplug(self, vbd: str, disk_id: str) -> None:
        def unplug() -> Awaitable[None]:
            return self._context.settle(
                "VBD",
                vbd,
                lambda: self._context.task("VBD.unplug", vbd),
                lambda record: record.get("currently_attached") is False,
            )

        async for _ in polls(DETACH_S_MAX - DETACH_RETRY_S, DETACH_RETRY_S):
            try:
                await once_tools_run(unplug, self._context.name, "stop the server, then detach the disk")
                return
            except DetachRejected as error:
                code = error.code
            except WrongState as error:
                if error.code in ALREADY:
                    return
                raise
            except Gone:
                return
        raise TryAgain(f"pool {self._context.name}: the guest does not release disk {disk_id}; unmount it there", code)

    async def _remove(self, vbd: str) -> None:
        try:
            await self._context.settle(
                "VBD", vbd, lambda: self._context.call("VBD.destroy", vbd), lambda _record: False
            )
        except Gone:
            return
        except HypervisorError as error:
            if error.code != "OPERATION_NOT_ALLOWED":
                raise
            # Plugged still, or again: a plug without an answer that was carried out after all.
            await self._unplug(vbd, vbd)
            await self._context.call("VBD.destroy", vbd)


def _sr_of(cache: PoolCache, vdi: Record) -> Record:
    return cache.record("SR", text(vdi, "SR")) or {}
