"""The life of a server in a pool once it is made: powered, named, removed. `building` makes it.

Starting is three steps, because a VM that is on the wrong host should not have run a single instruction of its guest:
`VM.start_on` paused, a look at where it is, `VM.unpause`. Its security groups are applied while it is paused.

Removing goes from the VM to its disks: a disk without VM is found again by its tags, a VM without disks would be a
server that looks whole.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from contextlib import suppress

from scheduler.drivers.hypervisor import Gone, HypervisorError, PowerAction, Refused, TryAgain, VmFacts, WrongState
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_arriving, refs, text, vbds_of, vm_facts
from scheduler.xen.pool.names import SUFFIX, disk_label, vm_label
from scheduler.xen.pool.ownership import Owned
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.arrivals import Arrivals
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.guest_tools import once_tools_run
from scheduler.xen.verbs.traffic import Traffic
from scheduler.xen.verbs.undo import undoing

CLEAN_S_MAX = 300.0
"""How long a guest has to shut down or reboot when it is asked to; the pool's own limit is 20 minutes."""
UNWILLING = frozenset({"VM_SHUTDOWN_TIMEOUT", "VM_FAILED_SHUTDOWN_ACKNOWLEDGMENT", "VM_SUSPEND_TIMEOUT"})


class Servers:
    def __init__(self, context: Context, disks: Disks, arrivals: Arrivals, traffic: Traffic | None = None) -> None:
        self._traffic = traffic or Traffic(context)
        self._context = context
        self._disks = disks
        self._arrivals = arrivals
        self._unpausing = 0

    async def find(self, server_id: str) -> VmFacts | None:
        """The server's VM, a whole one if there is one."""
        cache = await self._context.now()
        found = self._context.vms_of(cache, server_id)
        if not found and await self._arrivals.complete(cache):
            cache = await self._context.now()
            found = self._context.vms_of(cache, server_id)
        return vm_facts(cache, found[0][1], self._context.cluster) if found else None

    async def facts(self, server_id: str) -> VmFacts:
        """Return the present facts of a server's VM. Raises Gone."""
        cache = await self._context.now()
        return vm_facts(cache, self._context.vm(cache, server_id)[1], self._context.cluster)

    async def destroy(self, server_id: str) -> None:
        await self.remove(server_id, snapshots=True, whole=True)

    async def remove(
        self, server_id: str, build: int | None = None, *, snapshots: bool = False, whole: bool = False
    ) -> None:
        """Remove a server's VMs (of one build, or all) and its own disks; whole ones only if asked to.

        VMs go first: the disks are found again by their tags, should this be interrupted. A disk that somebody has put
        into a VM of theirs as well stays there.
        """
        context = self._context
        cache = await context.now()
        context.assert_no_rivals(cache, server_id)
        mine = [
            (ref, vm)
            for ref, vm in context.vms_of(cache, server_id)
            if (build is None or tags.build_of(vm, context.cluster) <= build)
            and (whole or tags.is_unfinished(vm, context.cluster))
        ]
        kept = [vm for ref, vm in context.vms_of(cache, server_id) if ref not in dict(mine)]
        if snapshots:
            mine += context.snapshots_of(cache, server_id)
        for ref, vm in mine:
            await self.remove_vm(cache, ref, vm)
        if not kept:
            cache = await context.now()
            await self._disks.destroy(
                ref for ref in self._disks.owned_by(cache, server_id) if not self._disks.is_in_a_vm(cache, ref)
            )

    async def remove_by_uuid(self, uuid: str) -> None:
        """See `Hypervisor.remove_vm`."""
        context = self._context
        cache = await context.now()
        for ref, vm in list(cache.table("VM").items()):
            if text(vm, "uuid") == uuid:
                if not tags.server_of(vm, context.cluster):
                    raise Refused(f"pool {context.name}: VM {text(vm, 'name_label')!r} is not Ringstead's")
                context.assert_no_rivals(cache, tags.server_of(vm, context.cluster))
                if text(vm, "power_state") not in ("Halted", "Suspended"):
                    raise WrongState(f"pool {context.name}: VM {uuid} runs")
                if is_arriving(cache, vm) or vm.get("current_operations"):
                    raise TryAgain(f"pool {context.name}: VM {uuid} is busy with another operation")
                await self.remove_vm(cache, ref, vm)

    async def remove_vm(self, cache: Owned, ref: str, vm: Record) -> None:
        """Remove a VM, or a snapshot, with the disks that are its own; volumes stay, and what others put into it.

        Disks that were cloned with it and have no tags yet are tagged first, so that they are found again.
        """
        context, cluster = self._context, self._context.cluster
        server_id, own = tags.server_of(vm, cluster), []
        for _, vbd in vbds_of(cache, vm):
            vdi_ref = text(vbd, "VDI")
            vdi = cache.record("VDI", vdi_ref)
            if vdi is None or any(text(other, "VM") != ref for _, other in self._disks.attachments(cache, vdi)):
                continue
            if tags.is_untagged(vm, cluster):
                marks = {tags.CLUSTER: cluster, tags.SERVER: server_id, tags.UNFINISHED: "true"}
                await context.sign("VDI", vdi_ref, marks)
                own.append(vdi_ref)
            elif tags.owner_of(vdi, cluster) == server_id:
                own.append(vdi_ref)
        await context.sign_moved(cache, *(text(vbd, "VDI") for _, vbd in vbds_of(cache, vm)))
        try:
            if not tags.is_snapshot(vm):
                await self.cut(ref)
            await context.settle("VM", ref, lambda: context.task("VM.destroy", ref), lambda _record: False)
        except Gone:
            pass
        if cache.record("VDI", suspended := text(vm, "suspend_VDI")) is not None:
            own.append(suspended)
        await self._disks.destroy(own)

    async def cut(self, ref: str) -> None:
        """Halt a VM, whatever it does."""
        record = await self._context.quiet("VM", ref)
        if text(record, "power_state") != "Halted":
            await self._to(ref, "VM.hard_shutdown", "Halted")

    async def power(self, server_id: str, action: PowerAction, host: str = "") -> VmFacts:
        cache = await self._context.now()
        ref, vm = self._context.vm(cache, server_id)
        state = text(vm, "power_state")
        host_ref = self._context.by_uuid(cache, "host", host)[0] if host else ""
        try:
            await self._power(ref, state, action, host_ref)
        except WrongState as error:
            if error.code in UNWILLING:
                raise TryAgain(str(error), error.code) from None
            raise
        if action in (PowerAction.REBOOT, PowerAction.RESET, PowerAction.RESUME):
            with suppress(HypervisorError):  # it must not be rebooted twice; the keeper retries and reports
                await self._traffic.enforce_for(ref)
        if action is PowerAction.START and state == "Halted":
            cache = await self._context.showing("VM", ref, lambda now: text(now, "power_state") == "Running")
            return vm_facts(cache, self._context.vm(cache, server_id)[1], self._context.cluster)
        return await self.facts(server_id)

    async def _power(self, ref: str, state: str, action: PowerAction, host_ref: str) -> None:
        match action:
            case PowerAction.START:
                await self._start(ref, state, host_ref)
            case PowerAction.SHUT_DOWN if state != "Halted":
                await once_tools_run(
                    lambda: self._to(ref, "VM.clean_shutdown", "Halted", timeout_s=CLEAN_S_MAX),
                    self._context.name,
                    "stop the server with --hard",
                )
            case PowerAction.CUT if state != "Halted":
                await self._to(ref, "VM.hard_shutdown", "Halted")
            case PowerAction.REBOOT:
                await once_tools_run(
                    lambda: self._context.task("VM.clean_reboot", ref, timeout_s=CLEAN_S_MAX),
                    self._context.name,
                    "reboot the server with --hard",
                )
            case PowerAction.RESET:
                await self._context.task("VM.hard_reboot", ref)
            case PowerAction.PAUSE if state != "Paused":
                await self._to(ref, "VM.pause", "Paused")
            case PowerAction.UNPAUSE if state != "Running":
                await self._to(ref, "VM.unpause", "Running")
            case PowerAction.SUSPEND if state != "Suspended":
                await once_tools_run(
                    lambda: self._to(ref, "VM.suspend", "Suspended"), self._context.name, "stop the server instead"
                )
            case PowerAction.RESUME if state != "Running":
                if host_ref:
                    await self._to(ref, "VM.resume_on", "Running", host_ref, False, False)
                else:
                    await self._to(ref, "VM.resume", "Running", False, False)

    async def _to(self, ref: str, method: str, state: str, *args: str | bool, timeout_s: float | None = None) -> None:
        """Bring a VM into a state by a task, looking before repeating."""
        await self._context.settle(
            "VM",
            ref,
            lambda: self._context.task(method, ref, *args, timeout_s=timeout_s),
            lambda record: text(record, "power_state") == state,
        )

    async def _start(self, ref: str, state: str, host_ref: str) -> None:
        if state == "Running":
            return
        if state == "Suspended":
            raise WrongState(f"pool {self._context.name}: the server is suspended: resume it, or cut its power first")
        async with undoing() as undo:
            if state == "Halted":
                undo.push("a start", lambda: self.cut(ref))
                await self._start_paused(ref, host_ref)
                if host_ref and not await self._came_up_on(ref, host_ref):
                    raise TryAgain(f"pool {self._context.name}: the server started on the wrong host")
            await self._traffic.enforce_for(ref)
            await self._context.settle(
                "VM", ref, lambda: self._unpause(ref), lambda record: text(record, "power_state") == "Running"
            )
            undo.forget()

    async def _unpause(self, ref: str) -> None:
        """Unpause a VM.

        A plain call is cheaper than a task, but holds a session until the VM's host answers. Half of them stay free.
        """
        if self._unpausing >= self._context.session.settings.sessions // 2:
            await self._context.task("VM.unpause", ref)
            return
        self._unpausing += 1
        try:
            await self._context.call("VM.unpause", ref)
        finally:
            self._unpausing -= 1

    async def _came_up_on(self, ref: str, host_ref: str) -> bool:
        """Whether a VM that was halted is on this host. The events that ended its start usually show that."""
        seen = self._context.follower.cache.record("VM", ref)
        if text(seen, "power_state") == "Paused" and text(seen, "resident_on") == host_ref:
            return True
        return bool(await self._context.call("VM.get_resident_on", ref) == host_ref)

    async def _start_paused(self, ref: str, host_ref: str) -> None:
        if host_ref:
            await self._to(ref, "VM.start_on", "Paused", host_ref, True, False)
        else:
            await self._to(ref, "VM.start", "Paused", True, False)

    async def set_name(self, server_id: str, name: str) -> None:
        """See `Hypervisor.set_name`. Its own disks that were named after it follow."""
        cache = await self._context.now()
        ref, vm = self._context.vm(cache, server_id)
        before = re.escape(text(vm, "name_label").removesuffix(SUFFIX))
        named = re.compile(rf"{before}(?:{re.escape(SUFFIX)})? (root|config drive|CD|rescue|disk \d+)")
        for vdi in self._disks.owned_by(cache, server_id):
            if found := named.fullmatch(text(cache.record("VDI", vdi), "name_label")):
                await self._context.call("VDI.set_name_label", vdi, disk_label(f"{name} {found[1]}"))
        await self._repeatable(lambda: self._context.call("VM.set_name_label", ref, vm_label(name)))

    async def _repeatable(self, act: Callable[[], Awaitable[object]]) -> None:
        """A call that can be made twice."""
        try:
            await act()
        except NoAnswer:
            await act()

    async def console_url(self, server_id: str) -> str:
        cache = await self._context.now()
        _, vm = self._context.vm(cache, server_id)
        if text(vm, "power_state") not in ("Running", "Paused"):
            raise WrongState(f"pool {self._context.name}: the server does not run, so it has no console")
        consoles = [cache.record("console", ref) for ref in refs(vm, "consoles")]
        consoles.sort(key=lambda console: text(console, "protocol") != "rfb")
        for console in consoles:
            if location := text(console, "location"):
                return location
        raise TryAgain(f"pool {self._context.name}: the server's console is not there yet")
