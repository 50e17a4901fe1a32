"""Snapshots of servers: made, gone back to, deleted.

A server's snapshot is of its own disks. Volumes are not part of it: they have snapshots of their own, and going back
must not take a volume's data with it. So they are left out when it is made (`ignore_vdis`), and taken out of the VM
while `VM.revert` runs, which throws away every disk that the VM has, and put back afterwards. Which ones, and how, is
written on the volumes themselves, in case somebody dies in between: what is on the VM is replaced by what was on it
at the time of the snapshot.

A snapshot is taken under a name that says whose it is, tagged with its own UUID, and then named: snapshots that other tools
take of the server have its tags as well, and are theirs.
"""

from __future__ import annotations

from scheduler.drivers.hypervisor import Gone, WrongState
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import is_template, mapping, text, vbds_of
from scheduler.xen.pool.names import vm_label
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.attachments import Attachments
from scheduler.xen.verbs.backups import stop_tracking
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.servers import Servers


class Snapshots:
    def __init__(self, context: Context, servers: Servers, disks: Disks, attachments: Attachments) -> None:
        self._context = context
        self._servers = servers
        self._disks = disks
        self._attachments = attachments

    def _find(self, cache: PoolCache, snapshot_id: str) -> tuple[str, Record] | None:
        for ref, vm in cache.table("VM").items():
            if tags.snapshot_of_server(vm, self._context.cluster) == snapshot_id:
                return ref, vm
        return None

    def _volumes(self, cache: PoolCache, vm: Record) -> list[tuple[str, Record, str]]:
        """Return the VDI's reference, the VBD's record and the disk id of each disk in a VM that is not its own."""
        found = []
        for _, vbd in vbds_of(cache, vm):
            ref = text(vbd, "VDI")
            vdi = cache.record("VDI", ref)
            if vdi is not None and not tags.owner_of(vdi, self._context.cluster):
                found.append((ref, vbd, tags.disk_of(vdi, self._context.cluster)))
        return found

    async def create(self, server_id: str, snapshot_id: str, name: str) -> None:
        context = self._context
        cache = await context.now()
        pending = tags.snapshot_name(context.cluster, server_id, snapshot_id)
        found = self._find(cache, snapshot_id)
        if found is not None and text(found[1], "name_label") != pending:
            return
        ref, vm = context.vm(cache, server_id)
        ignored = [vdi for vdi, _, _ in self._volumes(cache, vm)]
        if found is None:
            # A snapshot inherits tracking, which nobody can switch off there, and no pool would move the server any more.
            for vdi in self._disks.owned_by(cache, server_id):
                await stop_tracking(context, vdi, cache.table("VDI")[vdi])
            try:
                made = await context.task("VM.snapshot", ref, pending, ignored)
            except NoAnswer:
                await context.quiet("VM", ref)
                found = self._find(await context.now(), snapshot_id)
                if found is None:
                    raise
                made = found[0]
        else:
            made = found[0]
        uuid = str(await context.call("VM.get_uuid", made))
        await context.put_tags("VM", made, {tags.SNAPSHOT: snapshot_id, tags.SNAPSHOT_UUID: uuid})
        templates = {
            text(each, "name_label") for each in cache.table("VM").values() if is_template(each, context.cluster)
        }
        await context.call("VM.set_name_label", made, vm_label(name, templates))

    async def revert(self, server_id: str, snapshot_id: str) -> None:
        context = self._context
        cache = await context.now()
        ref, vm = context.vm(cache, server_id)
        found = self._find(cache, snapshot_id)
        if found is None or tags.server_of(found[1], context.cluster) != server_id:
            raise Gone(f"pool {context.name}: snapshot {snapshot_id} of server {server_id} is not here")
        volumes = self._volumes(cache, vm)
        if not all(disk_id for _, _, disk_id in volumes):
            raise WrongState(f"pool {context.name}: the server has a disk that is not Ringstead's; detach it first")
        await self._servers.cut(ref)
        for vdi, vbd, disk_id in volumes:
            await context.put_tags("VDI", vdi, {tags.SET_ASIDE: f"{server_id} {text(vbd, 'mode')}"})
            await self._attachments.detach(server_id, disk_id)
        await self._name_disks(cache, found, text(vm, "uuid"), server_id)
        await context.settle("VM", ref, lambda: context.task("VM.revert", found[0]), lambda _record: False)
        await context.sign("VM", ref)
        await self._servers.cut(ref)
        # A disk that a restore has put in is not what the snapshot was taken of, so a pool may leave it behind.
        own = {text(vbd, "VDI") for _, vbd in vbds_of(cache, vm)} - {vdi for vdi, _, _ in volumes}
        after = await context.now()
        await self._disks.destroy(v for v in own & after.table("VDI").keys() if not self._disks.is_in_a_vm(after, v))
        for vdi, record in list((await context.now()).table("VDI").items()):
            owner, _, mode = mapping(record, "other_config").get(tags.SET_ASIDE, "").partition(" ")
            disk_id = tags.disk_of(record, context.cluster)
            if owner == server_id and disk_id:
                await self._attachments.attach(server_id, disk_id, read_only=mode == "RO")
                await context.put_tags("VDI", vdi, {}, drop=(tags.SET_ASIDE,))
        await context.put_tags("VM", ref, {}, drop=(tags.SNAPSHOT, tags.SNAPSHOT_UUID))

    async def _name_disks(self, cache: PoolCache, snapshot: tuple[str, Record], vm_uuid: str, server_id: str) -> None:
        """Correct the tags of a snapshot and its VBDs, whichever version made it.

        Call it before the VM gets them in a revert.
        """
        context, (ref, record) = self._context, snapshot
        marks = {tags.UUID: vm_uuid, tags.SNAPSHOT_UUID: text(record, "uuid")}
        if not marks.items() <= mapping(record, "other_config").items():
            await context.put_tags("VM", ref, marks)
        for vbd_ref, vbd in vbds_of(cache, record):
            disk_id = tags.origin_of(cache.record("VDI", text(vbd, "VDI")) or {}, context.cluster)
            if disk_id and mapping(vbd, "other_config").get(tags.DISK) != disk_id:
                await context.put_tags("VBD", vbd_ref, tags.for_vbd(context.cluster, disk_id, server_id))

    async def delete(self, snapshot_id: str) -> None:
        cache = await self._context.now()
        found = self._find(cache, snapshot_id)
        if found is not None:
            ref, vm = found
            await self._servers.remove_vm(cache, ref, vm)
