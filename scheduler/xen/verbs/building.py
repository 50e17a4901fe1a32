"""Making a server, so that it is whole or nothing.

From the outside in, and whole only when the last mark comes off:

1. the VM itself, marked unfinished. Without template by `VM.create`; from a template by `VM.clone` (its disks stay on
   their SR, copy on write) or `VM.copy` (its disk is wanted on another SR), then `VM.provision`. Each makes it under a name
   that says whose it is until the tags with its UUID are on;
2. its memory, vCPUs, interfaces;
3. its disks, each with its own tags, and their VBDs;
4. the marks off the disks, then off the VM.

Whoever finds a VM or disk with the mark knows that nobody has relied on it, and removes it: that is all that recovery
is. The verb itself does it for the builds before it, and for its own when a step fails.
"""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import DiskSpec, Progress, Refused, ServerSpec, Superseded, VmFacts
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.api.session import Value
from scheduler.xen.api.tasks import nothing
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_template, mapping, number, text, vbds_of, vm_facts
from scheduler.xen.pool.names import disk_label, vm_label
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.attachments import Attachments
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.guests import vm_record
from scheduler.xen.verbs.hardware import check_hardware, insert_cd, set_hardware
from scheduler.xen.verbs.servers import Servers
from scheduler.xen.verbs.undo import undoing

TEMPLATE_KEYS = frozenset({"disks", "default_template", "xensource_internal", "import_task"})
"""The keys of a template's `other_config`: what is about the template, not about what is made of it."""
MAC_SEED = "mac_seed"
"""What the addresses of a VM's interfaces follow from. Each VM gets its own when it is made; without it nobody can add an
interface that names no address (`xapi_vif_helpers.ml`, `create`)."""
CORES = "cores-per-socket"


def socket_cores(wanted: str, vcpu_count: int) -> str:
    """A template's cores per socket, or the next number that the vCPUs can be divided by: a pool starts no other VM
    (`vm_platform.ml`, `sanity_check`). More cores rather than fewer, since some guests are licensed by the socket."""
    if not wanted.isdecimal() or int(wanted) < 1:
        return wanted
    return str(next((cores for cores in range(int(wanted), vcpu_count) if vcpu_count % cores == 0), vcpu_count))


async def fit_sockets(context: Context, vm: str, vcpu_count: int) -> None:
    """Make a VM's cores per socket suit that many vCPUs."""
    platform = mapping({"now": await context.call("VM.get_platform", vm)}, "now")
    if (fitting := socket_cores(platform.get(CORES, ""), vcpu_count)) != platform.get(CORES, ""):
        await context.call("VM.set_platform", vm, {**platform, CORES: fitting})


async def set_size(context: Context, vm: str, memory_bytes: int, vcpu_count: int) -> None:
    """Set a halted VM's memory and vCPUs."""
    await context.task("VM.set_memory_limits", vm, memory_bytes, memory_bytes, memory_bytes, memory_bytes)
    # vCPUs at startup may never exceed the maximum, on the way there either.
    await context.call("VM.set_VCPUs_at_startup", vm, 1)
    await fit_sockets(context, vm, vcpu_count)
    await context.call("VM.set_VCPUs_max", vm, vcpu_count)
    await context.call("VM.set_VCPUs_at_startup", vm, vcpu_count)


class Building:
    def __init__(self, context: Context, servers: Servers, disks: Disks, attachments: Attachments) -> None:
        self._context = context
        self._servers = servers
        self._disks = disks
        self._attachments = attachments

    async def create(self, spec: ServerSpec, host: str, progress: Progress = nothing) -> VmFacts:
        context = self._context
        if min(spec.memory_bytes, spec.vcpu_count) < 1:  # `VM.create` would take it
            raise Refused(f"server {spec.server_id} needs memory and at least one vCPU")
        cache = await context.now()
        for _, vm in context.vms_of(cache, spec.server_id):
            if not tags.is_unfinished(vm, context.cluster):
                return vm_facts(cache, vm, context.cluster)
            if tags.build_of(vm, context.cluster) > spec.build:
                raise Superseded(f"pool {context.name}: a later build of server {spec.server_id} exists")
        if (
            context.vms_of(cache, spec.server_id)
            or self._disks.owned_by(cache, spec.server_id)
            or spec.server_id in cache.rivals
        ):
            await self._servers.remove(spec.server_id)
        host_ref, _ = context.by_uuid(cache, "host", host)
        srs = {disk.disk_id: context.sr_at(cache, disk.sr, host_ref) for disk in (spec.root, *spec.disks)}
        for disk in (spec.root, *spec.disks):
            await self._disks.check(cache, disk)
        for nic in spec.nics:
            context.network(cache, nic.network)
        template = self._template(cache, spec.template) if spec.template else None
        await check_hardware(context, spec.hardware)
        disks: list[str] = []
        async with undoing() as undo:
            undo.push(f"disks of server {spec.server_id}", lambda: self._disks.destroy_unfinished(disks))
            undo.push(
                f"the unfinished server {spec.server_id}", lambda: self._servers.remove(spec.server_id, spec.build)
            )
            if template is None:
                made = await self._new(spec, host_ref)
            else:
                made = await self._from_template(cache, spec, template, srs[spec.root.disk_id], progress)
            await self._shape(made, spec, host_ref)
            await self._interfaces(made, spec, cache)
            await self._fill(made, spec, srs, disks, progress)
            if spec.cd is not None:
                sr = context.sr_at(cache, spec.cd.sr, host_ref)
                await insert_cd(
                    context, made, await self._disks.make(spec.cd, sr, spec.server_id, progress, made=disks)
                )
            finished = await self._finish(spec)
            undo.forget()
        progress(1.0)
        cache = await context.showing("VM", finished, lambda vm: not tags.is_unfinished(vm, context.cluster))
        return vm_facts(cache, context.vm(cache, spec.server_id)[1], context.cluster)

    def _template(self, cache: PoolCache, wanted: str) -> tuple[str, Record]:
        named = [
            (ref, vm)
            for ref, vm in cache.table("VM").items()
            if is_template(vm, self._context.cluster) and wanted in (text(vm, "uuid"), text(vm, "name_label"))
        ]
        if not named:
            raise Refused(f"pool {self._context.name}: there is no template {wanted!r}")
        if len(named) > 1 and not any(text(vm, "uuid") == wanted for _, vm in named):
            raise Refused(
                f"pool {self._context.name}: {len(named)} templates are called {wanted!r}; name one by its uuid"
            )
        return named[0]

    async def _new(self, spec: ServerSpec, host_ref: str) -> str:
        """A VM that no template was there for."""
        cluster = self._context.cluster
        named = replace(spec, name=tags.birth_name(cluster, spec.server_id, spec.build))
        try:
            vm = str(await self._context.call("VM.create", vm_record(named, {}) | {"affinity": host_ref}))
        except NoAnswer:
            vm = self._begun(await self._context.now(), spec)
        uuid = await self._context.uuid("VM", vm)
        await self._mark(vm, uuid, spec, {MAC_SEED: uuid})  # a random seed is all that `VM.create` has put there
        return vm

    async def _mark(self, vm: str, uuid: str, spec: ServerSpec, config: dict[str, str], *more: str) -> None:
        """Give a new VM its `other_config`, with all tags and its UUID in one call: a copy never has the tags without."""
        context = self._context
        marks = tags.for_server(context.cluster, spec.server_id, spec.build)
        marks |= {tags.UUID: uuid, **dict.fromkeys(more, "true")}
        await context.call("VM.set_other_config", vm, {**tags.without_ours(config), **marks})

    def _begun(self, cache: PoolCache, spec: ServerSpec) -> str:
        """The VM that a call without an answer made. Raises NoAnswer if it made none."""
        for ref, vm in self._context.vms_of(cache, spec.server_id):
            if tags.build_of(vm, self._context.cluster) == spec.build:
                return ref
        raise NoAnswer(f"pool {self._context.name}: no answer, and no VM of server {spec.server_id}")

    async def _from_template(
        self, cache: PoolCache, spec: ServerSpec, template: tuple[str, Record], sr: str, progress: Progress
    ) -> str:
        context, (source, record) = self._context, template
        disks = [cache.record("VDI", text(vbd, "VDI")) for _, vbd in vbds_of(cache, record)]
        name = tags.birth_name(context.cluster, spec.server_id, spec.build)
        copied = spec.root.image is None and bool(disks) and any(text(vdi, "SR") != sr for vdi in disks)
        if spec.root.image is None and disks and 0 < spec.root.size_bytes < number(disks[0], "virtual_size"):
            raise Refused(
                f"disk {spec.root.disk_id} was requested with {spec.root.size_bytes} bytes, but the disk of template "
                f"{spec.template!r} has {number(disks[0], 'virtual_size')}"
            )
        try:
            if copied:
                vm = await context.task("VM.copy", source, name, sr, progress=progress)
            else:
                vm = await context.task("VM.clone", source, name)
        except NoAnswer:
            await context.quiet("VM", source)  # it may be cloning still
            vm = self._begun(await context.now(), spec)
        # What the template would have `provision` make is made here, with tags; and tags of ours on a template are
        # none.
        kept = {key: value for key, value in mapping(record, "other_config").items() if key not in TEMPLATE_KEYS}
        seed = mapping({"own": await context.call("VM.get_other_config", vm)}, "own").get(MAC_SEED)
        if seed is not None:
            kept[MAC_SEED] = seed
        # The VM first, so that a copy of it can be told from it; `CLONED` says that its disks were cloned with it.
        await self._mark(vm, await context.uuid("VM", vm), spec, kept, tags.CLONED)
        for vbd, vdi in await self._own_disks(vm):
            await context.put_tags("VBD", vbd, {}, drop=(tags.CLUSTER, tags.DISK, tags.SERVER))
            marks = {tags.CLUSTER: context.cluster, tags.SERVER: spec.server_id, tags.UNFINISHED: "true"}
            await context.sign("VDI", vdi, marks)
        await context.put_tags("VM", vm, {}, drop=(tags.CLONED,))
        await context.task("VM.provision", vm)
        if spec.root.image is not None:
            await self._without_disks(vm)
        return vm

    async def _own_disks(self, vm: str) -> list[tuple[str, str]]:
        """Return the VBD and VDI of each disk in a VM, by device number."""
        cache = await self._context.now()
        record = cache.record("VM", vm)
        return [(ref, text(vbd, "VDI")) for ref, vbd in vbds_of(cache, record)] if record is not None else []

    async def _without_disks(self, vm: str) -> None:
        for vbd, vdi in await self._own_disks(vm):
            await self._context.call("VBD.destroy", vbd)
            await self._disks.destroy([vdi])

    async def _shape(self, vm: str, spec: ServerSpec, host_ref: str) -> None:
        await self._context.call("VM.set_name_label", vm, vm_label(spec.name))
        if spec.template:
            await self._context.call("VM.set_affinity", vm, host_ref)
        await set_hardware(self._context, vm, spec.hardware, None if spec.template else vm_record(spec, {}))
        if spec.template or spec.hardware.platform:  # otherwise it was created at its size
            await set_size(self._context, vm, spec.memory_bytes, spec.vcpu_count)

    async def _interfaces(self, vm: str, spec: ServerSpec, cache: PoolCache) -> None:
        for vif in await self._context.call("VM.get_VIFs", vm) if spec.template else ():
            await self._context.call("VIF.destroy", vif)
        for index, nic in enumerate(spec.nics):
            record: dict[str, Value] = {
                "device": str(index),
                "network": self._context.network(cache, nic.network),
                "VM": vm,
                "MAC": nic.mac,
                "MTU": 1500,
                "other_config": {},
                "qos_algorithm_type": "",
                "qos_algorithm_params": {},
                "locking_mode": "network_default",
                "ipv4_allowed": [],
                "ipv6_allowed": [],
            }
            try:
                await self._context.call("VIF.create", record)
            except NoAnswer:
                if str(index) not in await self._vif_devices(vm):
                    raise

    async def _vif_devices(self, vm: str) -> set[str]:
        cache = await self._context.now()
        return {text(vif, "device") for vif in cache.table("VIF").values() if text(vif, "VM") == vm}

    async def _fill(self, vm: str, spec: ServerSpec, srs: dict[str, str], made: list[str], progress: Progress) -> None:
        """Give a new VM its disks.

        Those that came with the template are taken over; the others are made, and noted in `made`.
        """
        wanted: list[DiskSpec] = [spec.root, *spec.disks]
        inherited = await self._own_disks(vm) if spec.template else []
        if inherited:
            for index, (vbd, vdi) in enumerate(inherited):
                disk_id = spec.root.disk_id if index == 0 else f"{spec.root.disk_id}-{index}"
                await self._context.put_tags("VBD", vbd, tags.for_vbd(self._context.cluster, disk_id, spec.server_id))
                await self._adopt(vdi, spec, disk_id)
            wanted = list(spec.disks)
        elif spec.root_is_volume:
            cache = await self._context.now()
            vdi, _ = self._context.disk(cache, spec.root.disk_id)
            if self._disks.is_in_a_vm(cache, vdi):
                raise Refused(f"pool {self._context.name}: the boot volume is in another VM; detach it first")
            await self._attachments.create(
                vm, vdi, tags.for_vbd(self._context.cluster, spec.root.disk_id), bootable=True
            )
            wanted = list(spec.disks)
        for index, disk in enumerate(wanted):
            vdi = await self._disks.make(
                disk,
                srs[disk.disk_id],
                spec.server_id,
                lambda done, before=index: progress((before + done) / (len(wanted) + 1)),  # type: ignore[misc]
                keep_mark=True,
                made=made,
            )
            marks = tags.for_vbd(self._context.cluster, disk.disk_id, spec.server_id)
            await self._attachments.create(vm, vdi, marks, bootable=disk is spec.root)

    async def _adopt(self, vdi: str, spec: ServerSpec, disk_id: str) -> None:
        context, root = self._context, spec.root
        await context.sign("VDI", vdi, tags.for_disk(context.cluster, disk_id, spec.server_id))
        if disk_id == root.disk_id:
            await context.call("VDI.set_name_label", vdi, disk_label(root.name))
            if root.size_bytes > int(await context.call("VDI.get_virtual_size", vdi)):
                await context.task("VDI.resize", vdi, root.size_bytes)

    async def _finish(self, spec: ServerSpec) -> str:
        """The marks off: the disks', then the VM's. Returns the VM's reference."""
        context = self._context
        cache = await context.now()
        vms = context.vms_of(cache, spec.server_id)
        if not vms or tags.build_of(vms[0][1], context.cluster) != spec.build:
            raise Superseded(f"pool {context.name}: another build of server {spec.server_id} took over")
        for _, vbd in list(vbds_of(cache, vms[0][1])):
            await self._disks.unmark(text(vbd, "VDI"))
        await context.drop_tag("VM", vms[0][0], tags.UNFINISHED)
        return vms[0][0]
