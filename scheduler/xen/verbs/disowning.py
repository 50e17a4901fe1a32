"""Giving a VM back: our tags come off, and nothing is stopped or deleted.

Snapshots go first, since only the VM's tags prove that some are ours. The VM goes before its disks and NICs: while it is
ours, every look at the pool writes their missing tags again. Whoever repeats the verb finds the rest by the VM's UUID and
by the disks' own tags.
"""

from __future__ import annotations

from collections.abc import Collection

from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import mapping, refs, text, uuid_of
from scheduler.xen.verbs.backups import stop_tracking
from scheduler.xen.verbs.traffic import OWNER


class Disowning:
    """The `DisownVerbs` of one pool."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def disown(self, server_id: str, vm_uuid: str, disk_ids: Collection[str]) -> None:
        context = self._context
        cache = await context.now()
        await context.sign_moved(cache)
        for ref, _ in (*context.snapshots_of(cache, server_id), *context.vms_of(cache, server_id)):
            await self._untag("VM", ref)
        cache = await context.now()
        for ref, vdi in cache.table("VDI").items():
            if tags.owner_of(vdi, context.cluster) == server_id or tags.disk_of(vdi, context.cluster) in disk_ids:
                await stop_tracking(context, ref, vdi)
                for vbd in refs(vdi, "VBDs"):
                    await self._untag("VBD", vbd)
                await self._untag("VDI", ref)
        for ref, vif in list(cache.table("VIF").items()):
            holder = cache.record("VM", text(vif, "VM"))
            is_in_vm = vm_uuid in (text(holder, "uuid"), uuid_of(cache, "VM", text(holder, "snapshot_of")))
            if is_in_vm and mapping(vif, "other_config").get(OWNER) == server_id:
                if text(vif, "locking_mode") == "locked":
                    await context.call("VIF.set_locking_mode", ref, "network_default")
                await self._untag("VIF", ref)

    async def _untag(self, class_name: str, ref: str) -> None:
        """Remove our tags from an object, in one call: tags without the UUID would look like those of an earlier version."""
        config = await self._context.call(f"{class_name}.get_other_config", ref)
        await self._context.call(f"{class_name}.set_other_config", ref, tags.without_ours(config))
