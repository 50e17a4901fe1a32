"""Disks that are nobody's own: volumes, and snapshots of disks as disks.

A snapshot of a disk inherits the tags of the disk. To be found under its own id from its first moment, that id is
written on the *source* before `VDI.snapshot`, inherited with the rest, and then made the snapshot's own (see `tags`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from scheduler.drivers.hypervisor import DiskFacts, DiskSpec, ImageFormat, Progress, Refused, TryAgain, WrongState
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.api.tasks import nothing
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import disk_facts, is_unplugged, number, text
from scheduler.xen.pool.names import disk_label
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.transfer import Transfers
from scheduler.xen.verbs.undo import undoing


class Volumes:
    def __init__(self, context: Context, disks: Disks, transfers: Transfers) -> None:
        self._context = context
        self._disks = disks
        self._transfers = transfers

    async def _facts(self, disk_id: str) -> DiskFacts:
        cache = await self._context.now()
        return disk_facts(cache, self._context.disk(cache, disk_id)[1], self._context.cluster)

    async def create(self, spec: DiskSpec, progress: Progress = nothing) -> DiskFacts:
        context = self._context
        cache = await context.now()
        found = context.find_disk(cache, spec.disk_id)
        if found is not None and not tags.is_unfinished(found[1], context.cluster):
            return disk_facts(cache, found[1], context.cluster)
        await self._remove_unfinished(cache, spec.disk_id)
        sr = context.sr_at(cache, spec.sr, "")
        await self._disks.check(cache, spec)
        async with undoing() as undo:
            undo.push(f"disk {spec.disk_id}", lambda: self._undo(spec.disk_id))
            await self._disks.make(spec, sr, progress=progress)
            undo.forget()
        return await self._facts(spec.disk_id)

    async def _undo(self, disk_id: str) -> None:
        await self._remove_unfinished(await self._context.now(), disk_id)

    async def _remove_unfinished(self, cache: PoolCache, disk_id: str) -> None:
        cluster = self._context.cluster
        await self._disks.destroy(
            ref
            for ref, vdi in list(cache.table("VDI").items())
            if tags.disk_of(vdi, cluster) == disk_id and tags.is_unfinished(vdi, cluster)
        )

    async def resize(self, disk_id: str, size_bytes: int) -> DiskFacts:
        context = self._context
        cache = await self._disks.released(disk_id)
        ref, vdi = context.disk(cache, disk_id)
        has = number(vdi, "virtual_size")
        if size_bytes < has:
            raise Refused(f"pool {context.name}: disk {disk_id} has {has} bytes; disks do not shrink")
        if size_bytes > has:
            for _, vbd in self._disks.attachments(cache, vdi):
                if vbd.get("currently_attached") is True:
                    raise WrongState(f"pool {context.name}: disk {disk_id} is attached to a running server")
            await context.settle(
                "VDI",
                ref,
                lambda: context.task("VDI.resize", ref, size_bytes),
                lambda record: number(record, "virtual_size") >= size_bytes,
            )
        return await self._facts(disk_id)

    async def snapshot(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        context = self._context
        cache = await context.now()
        made = context.find_disk(cache, snapshot_id)
        if made is None:
            source, _ = context.disk(cache, disk_id)
            snapshot = self._pending(cache, snapshot_id) or await self._snapshot(source, snapshot_id)
            # One write from "a snapshot of" to "a disk of its own": it is never both, and never neither.
            uuid = str(await context.call("VDI.get_uuid", snapshot))
            marks = tags.for_snapshot(context.cluster, snapshot_id, disk_id, uuid)
            await context.call("VDI.set_other_config", snapshot, marks)
            await context.call("VDI.set_name_label", snapshot, disk_label(name))
        await self._announced(await context.now(), snapshot_id)
        return await self._facts(snapshot_id)

    async def _announced(self, cache: PoolCache, snapshot_id: str) -> None:
        """The disk that was to get this snapshot says so no longer: what others take of it would look like the snapshot."""
        for ref, vdi in cache.table("VDI").items():
            if not tags.is_snapshot(vdi) and tags.ours(vdi, self._context.cluster).get(tags.SNAPSHOT) == snapshot_id:
                await self._context.put_tags("VDI", ref, {}, drop=(tags.SNAPSHOT,))

    def _pending(self, cache: PoolCache, snapshot_id: str) -> str:
        for ref, vdi in cache.table("VDI").items():
            if tags.pending_snapshot_of(vdi, self._context.cluster) == snapshot_id:
                return ref
        return ""

    async def _snapshot(self, source: str, snapshot_id: str) -> str:
        await self._context.put_tags("VDI", source, {tags.SNAPSHOT: snapshot_id})
        try:
            return await self._context.task("VDI.snapshot", source, {})
        except NoAnswer:
            await self._context.quiet("VDI", source)
            found = self._pending(await self._context.now(), snapshot_id)
            if not found:
                raise
            return found

    async def delete(self, disk_id: str) -> None:
        context = self._context
        cache = await context.now()
        found = [
            (ref, vdi)
            for ref, vdi in cache.table("VDI").items()
            if disk_id in (tags.disk_of(vdi, context.cluster), tags.pending_snapshot_of(vdi, context.cluster))
        ]
        for _, vdi in found:
            self._assert_unattached(cache, vdi, but=self._may_go_with_its_disk)
        await self._disks.destroy(ref for ref, _ in found)
        await self._announced(cache, disk_id)

    def _may_go_with_its_disk(self, vdi: Record, vbd: Record, vm: Record) -> bool:
        """Whether a VBD is no reason to keep a disk.

        A pool destroys any disk whose VBDs are unplugged, also that of a halted VM, so this is the only check. The pool
        itself refuses while a control domain has the disk plugged. An unplugged volume in a running server of ours is what
        an interrupted attach or detach leaves. Any other VM gets the disk back at its next start.
        """
        cluster = self._context.cluster
        runs = text(vm, "power_state") == "Running" and not vm.get("current_operations")
        is_our_volume = (
            bool(tags.server_of(vm, cluster)) and not tags.owner_of(vdi, cluster) and not vbd.get("bootable")
        )
        return vm.get("is_control_domain") is True or (runs and is_our_volume and is_unplugged(vbd))

    def _assert_unattached(
        self, cache: PoolCache, vdi: Record, but: Callable[[Record, Record, Record], bool] = lambda *_: False
    ) -> None:
        for _, vbd in self._disks.attachments(cache, vdi):
            if not but(vdi, vbd, vm := cache.table("VM")[text(vbd, "VM")]):
                disk, name = text(vdi, "name_label"), text(vm, "name_label")
                raise WrongState(f"pool {self._context.name}: disk {disk!r} is in the VM {name!r}; detach it there")

    async def remove_by_uuid(self, uuid: str) -> None:
        """See `Hypervisor.remove_disk`."""
        context = self._context
        cache = await context.now()
        for ref, vdi in list(cache.table("VDI").items()):
            if text(vdi, "uuid") == uuid:
                claim = cache.claims.get(ref)
                self._assert_no_copy_under_way(cache, claim.disk_id if claim else tags.disk_of(vdi, context.cluster))
                if not tags.ours(vdi, context.cluster):
                    raise Refused(f"pool {context.name}: disk {text(vdi, 'name_label')!r} is not Ringstead's")
                self._assert_unattached(cache, vdi)
                await self._disks.destroy([ref])

    def _assert_no_copy_under_way(self, cache: PoolCache, disk_id: str) -> None:
        """A disk of the same id as one on which something is going on is not left over: it is what a move is making."""
        for other in cache.table("VDI").values():
            if disk_id and tags.disk_of(other, self._context.cluster) == disk_id and self._is_busy(cache, other):
                raise TryAgain(f"pool {self._context.name}: disk {disk_id} is busy with another operation")

    def _is_busy(self, cache: PoolCache, vdi: Record) -> bool:
        vms = (cache.record("VM", text(vbd, "VM")) for _, vbd in self._disks.attachments(cache, vdi))
        return any(record is not None and record.get("current_operations") for record in (vdi, *vms))

    @asynccontextmanager
    async def export(self, disk_id: str, image_format: ImageFormat) -> AsyncIterator[AsyncIterator[bytes]]:
        context = self._context
        cache = await context.now()
        ref, vdi = context.disk(cache, disk_id)
        if self._is_written(cache, vdi):
            raise WrongState(f"pool {context.name}: a running server writes to disk {disk_id}; take a snapshot first")
        length = number(vdi, "virtual_size") if image_format == "raw" else None
        async with self._transfers.get(ref, image_format, length) as pieces:
            yield pieces

    def _is_written(self, cache: PoolCache, vdi: Record) -> bool:
        return any(
            vbd.get("currently_attached") is True and text(vbd, "mode") == "RW"
            for _, vbd in self._disks.attachments(cache, vdi)
        )
