"""Making a VM or disk this cluster's that is there already: what an earlier version made, or a copy that an operator wants.

Which one, is decided elsewhere, by the records or by a person. Here the tags are written that make it true
(`ownership`): the disks' first, the VM's UUID last, so that whoever is interrupted leaves a VM that is nobody's still,
and can begin again.

Refused is what has an owner: a VM or disk that is something else of ours, one that another Ringstead's tags were
written for, templates and snapshots.
"""

from __future__ import annotations

from scheduler.drivers.hypervisor import Adoption, Refused, TryAgain, VmFacts
from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_server, mapping, refs, text, vbds_of, vm_facts
from scheduler.xen.pool.ownership import Owned
from scheduler.xen.pool.tags import Record


class Adoptions:
    def __init__(self, context: Context) -> None:
        self._context = context

    async def adopt_server(self, adoption: Adoption) -> VmFacts:
        context, server_id = self._context, adoption.server_id
        cache = await context.now()
        ref, vm = context.by_uuid(cache, "VM", adoption.vm)
        self._assert_free(cache, ref, vm, server_id)
        wanted = {**adoption.disks, **adoption.volumes}
        inside = {text(cache.record("VDI", text(vbd, "VDI")), "uuid"): (at, vbd) for at, vbd in vbds_of(cache, vm)}
        for uuid, disk_id in wanted.items():
            if uuid not in inside:
                raise Refused(f"pool {context.name}: disk {uuid} is not in VM {adoption.vm}")
            self._assert_disk_free(cache, text(inside[uuid][1], "VDI"), disk_id, ref)
        unfinished = ref in cache.claims and cache.claims[ref].unnamed
        old = () if unfinished else (tags.UNFINISHED, tags.SNAPSHOT, tags.SNAPSHOT_OF, tags.SET_ASIDE)
        for uuid, disk_id in wanted.items():
            at, vbd = inside[uuid]
            marks = tags.for_vbd(context.cluster, disk_id, server_id if uuid in adoption.disks else "")
            gone = () if tags.SERVER in marks else (tags.SERVER,)
            await context.put_tags("VBD", at, marks, drop=gone)
            await context.put_tags("VDI", text(vbd, "VDI"), {**marks, tags.UUID: uuid}, drop=(*old, *gone))
        drop = (*old, tags.SNAPSHOT_UUID, tags.MIGRATION_STATE)
        await context.put_tags(
            "VM", ref, {tags.CLUSTER: context.cluster, tags.SERVER: server_id, tags.UUID: adoption.vm}, drop=drop
        )
        cache = await context.now()
        return vm_facts(cache, context.by_uuid(cache, "VM", adoption.vm)[1], context.cluster)

    def _assert_free(self, cache: Owned, ref: str, vm: Record, server_id: str) -> None:
        context, name = self._context, text(vm, "name_label")
        if not is_server(vm):
            raise Refused(f"pool {context.name}: {name!r} is a template, a snapshot or a control domain")
        if tags.server_of(vm, context.cluster) not in ("", server_id):
            raise Refused(f"pool {context.name}: VM {name!r} already belongs to another server")
        self._assert_no_other_cluster(vm)
        for other, twin in context.vms_of(cache, server_id):
            if other != ref:
                raise Refused(f"pool {context.name}: the server has a VM already: {text(twin, 'uuid')}")
        if vm.get("current_operations"):
            raise TryAgain(f"pool {context.name}: VM {name!r} is busy with another operation")

    def _assert_no_other_cluster(self, record: Record) -> None:
        config = mapping(record, "other_config")
        cluster = config.get(tags.CLUSTER, self._context.cluster)
        if cluster != self._context.cluster and config.get(tags.UUID) in (None, text(record, "uuid")):
            raise Refused(
                f"pool {self._context.name}: {text(record, 'name_label')!r} belongs to another Ringstead, {cluster}"
            )

    def _assert_disk_free(self, cache: Owned, ref: str, disk_id: str, vm: str = "") -> None:
        """Whether a disk can become the one of that id; `vm`: the one that it may be in."""
        context = self._context
        vdi = cache.record("VDI", ref) or {}
        if tags.disk_of(vdi, context.cluster) not in ("", disk_id):
            raise Refused(f"pool {context.name}: disk {text(vdi, 'uuid')} is already in use by Ringstead")
        self._assert_no_other_cluster(vdi)
        known = context.find_disk(cache, disk_id)
        if known is not None and known[0] != ref:
            raise Refused(f"pool {context.name}: disk {disk_id} already exists: {text(known[1], 'uuid')}")
        holders = {text(cache.record("VBD", vbd), "VM") for vbd in refs(vdi, "VBDs")} - {vm, ""}
        if vm and holders:
            raise Refused(f"pool {context.name}: disk {text(vdi, 'uuid')} is in another VM as well")

    async def adopt_disk(self, uuid: str, disk_id: str) -> None:
        context = self._context
        cache = await context.now()
        ref, vdi = context.by_uuid(cache, "VDI", uuid)
        self._assert_disk_free(cache, ref, disk_id)
        for at in refs(vdi, "VBDs"):
            vbd = cache.record("VBD", at)
            holder = cache.record("VM", text(vbd, "VM"))
            if holder is not None and tags.server_of(holder, context.cluster):
                await context.put_tags("VBD", at, tags.for_vbd(context.cluster, disk_id))
        await context.put_tags("VDI", ref, {tags.CLUSTER: context.cluster, tags.DISK: disk_id, tags.UUID: uuid})
