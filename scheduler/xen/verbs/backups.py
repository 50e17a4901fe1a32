"""Changed block tracking, and putting a restored disk in the place of another (`BackupVerbs`).

Tracking: `VDI.list_changed_blocks` compares two snapshots, NBD reads the changed blocks, and `VDI.data_destroy` leaves of a
snapshot only its change log, so nothing takes space between backups (XenServer's "Changed Block Tracking Guide";
`xapi_vdi.ml`). Tracking keeps other tools from moving a disk, so it is switched on only where NBD can be used.

Replacing: a disk is never overwritten, since a restore that breaks off would leave neither state. The new disk is complete
first. Where it goes is written on it before the old one is touched, so whoever repeats the verb can finish it.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from typing import Any, Final

import trio

from scheduler.drivers.capabilities import ReadAt, is_temporary
from scheduler.drivers.hypervisor import HypervisorError, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.nbd import NbdClient
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import mapping, number, refs, text
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.attachments import joins
from scheduler.xen.verbs.building import CORES, socket_cores
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.hardware import own_nvram
from scheduler.xen.verbs.volumes import Volumes

TRACKED: Final = "ringstead-tracked"
"""On a disk whose tracking we switched on, and may switch off."""
REPLACES: Final = "ringstead-replaces"
"""On a scratch disk: id, owner and VBDs of the disk that it becomes, as JSON."""
_BITMAP_BYTE_BYTES: Final = 8 * (64 << 10)
"""How much of a disk one byte of the bitmap stands for."""
_VBD_FIELDS: Final = ("VM", "userdevice", "bootable", "mode", "type", "unpluggable", "empty", "other_config",
                      "qos_algorithm_type", "qos_algorithm_params")  # fmt: skip
_BOOT_FIELDS: Final = ("HVM_boot_policy", "domain_type", "HVM_boot_params", "platform", "NVRAM", "has_vendor_device",
                       "PV_bootloader", "PV_bootloader_args", "PV_args")  # fmt: skip


async def stop_tracking(context: Context, ref: str, vdi: Record) -> None:
    """Switch a disk's tracking off if we switched it on."""
    if TRACKED in mapping(vdi, "other_config") and not tags.is_snapshot(vdi):
        if vdi.get("cbt_enabled") is True:
            await context.task("VDI.disable_cbt", ref)
        await context.put_tags("VDI", ref, {}, drop=(TRACKED,))


def _purposes(cache: PoolCache) -> set[str]:
    return {purpose for network in cache.table("network").values() for purpose in refs(network, "purpose")}


class Backups:
    """The `BackupVerbs` of one pool."""

    def __init__(self, context: Context, disks: Disks, volumes: Volumes) -> None:
        self._context = context
        self._disks = disks
        self._volumes = volumes

    async def track_changes(self, disk_id: str) -> str:
        context = self._context
        cache = await context.now()
        ref, vdi = context.disk(cache, disk_id)
        try:
            await self._uses_tls(cache)
            if vdi.get("cbt_enabled") is not True:
                await context.put_tags("VDI", ref, {TRACKED: "true"})
                await context.task("VDI.enable_cbt", ref)
        except (TryAgain, Unreachable):
            raise
        except HypervisorError as error:  # no NBD, no licence, or an SR without the feature
            return str(error)
        return ""

    async def _uses_tls(self, cache: PoolCache) -> bool:
        """Return whether NBD goes over TLS in this pool.

        Raises Refused without NBD. A session that HTTPS protects is not sent over plain NBD.
        """
        purposes = _purposes(cache)
        if "nbd" in purposes:
            return True
        if "insecure_nbd" in purposes and (await self._context.session.login())[0].scheme == "http":
            return False
        raise Refused(
            f"pool {self._context.name} has no network for NBD over TLS; "
            "`xe network-param-add uuid=NETWORK param-name=purpose param-key=nbd` makes one"
        )

    async def changed_blocks(self, older: str, newer: str, block_bytes: int) -> list[int]:
        """See `BackupVerbs.changed_blocks`. It looks only at whole bytes of the bitmap, which stand for 512 KiB."""
        context = self._context
        cache = await context.now()
        (first, _), (second, vdi) = context.disk(cache, older), context.disk(cache, newer)
        try:
            bitmap = base64.b64decode(str(await context.call("VDI.list_changed_blocks", first, second)))
        except ValueError:
            bitmap = b""
        size_bytes = number(vdi, "virtual_size")
        if len(bitmap) * _BITMAP_BYTE_BYTES < size_bytes:
            raise Refused(f"pool {context.name}: its list of changed blocks does not cover the disk")
        changed: set[int] = set()
        for found in re.finditer(rb"[^\0]+", bitmap):
            end = min(found.end() * _BITMAP_BYTE_BYTES, size_bytes)
            changed.update(range(found.start() * _BITMAP_BYTE_BYTES // block_bytes, -(-end // block_bytes)))
        return sorted(changed)

    @asynccontextmanager
    async def open_snapshot(self, snapshot_id: str) -> AsyncIterator[ReadAt]:
        """See `BackupVerbs.open_snapshot`. The first host that accepts a connection serves it."""
        context = self._context
        cache = await context.now()
        tls = await self._uses_tls(cache)
        for server in await context.call("VDI.get_nbd_info", context.disk(cache, snapshot_id)[0]):
            address = text(server, "address")
            try:
                with trio.fail_after(context.session.settings.connect_timeout_s):
                    stream = await trio.open_tcp_stream(address, number(server, "port"))
            except (OSError, trio.TooSlowError):
                continue
            async with aclosing(NbdClient(stream, f"pool {context.name}: NBD at {address}")) as client:
                await client.handshake(text(server, "exportname"), text(server, "cert") if tls else None)
                yield client.read
            return
        raise Unreachable(f"pool {context.name}: no host answers on its network for NBD")

    async def drop_data(self, snapshot_id: str) -> None:
        found = self._context.find_disk(await self._context.now(), snapshot_id)
        if found is None or text(found[1], "type") == "cbt_metadata":
            return
        if found[1].get("cbt_enabled") is True:
            await self._disks.once_released(found[0], lambda: self._context.task("VDI.data_destroy", found[0]))
        else:
            await self._disks.destroy([found[0]])

    async def replace_disk(self, disk_id: str, scratch_id: str) -> None:
        context = self._context
        await self._disks.released(scratch_id)  # it has just been read back
        cache = await self._disks.released(disk_id)
        if context.find_disk(cache, scratch_id) is None:
            context.disk(cache, disk_id)
            return
        ref, scratch = context.disk(cache, scratch_id)
        old = context.find_disk(cache, disk_id)
        vbds = self._disks.attachments(cache, old[1]) if old else []
        if any(vbd.get("currently_attached") is True for _, vbd in vbds):
            raise WrongState(f"pool {context.name}: disk {disk_id} is in use")
        written = mapping(scratch, "other_config").get(REPLACES) or json.dumps(
            {
                "disk": disk_id,
                "owner": tags.owner_of(old[1], context.cluster) if old else "",
                "vbds": [{name: vbd[name] for name in _VBD_FIELDS} for _, vbd in vbds],
            }
        )
        await context.put_tags("VDI", ref, {REPLACES: written})
        for vbd_ref, _ in vbds:
            await context.call("VBD.destroy", vbd_ref)
        await self._disks.destroy([old[0]] if old else [])
        place = json.loads(written)
        for vbd in place["vbds"]:
            if cache.record("VM", vbd["VM"]) is not None and not joins(cache, vbd["VM"], ref):
                await context.call("VBD.create", {**vbd, "VDI": ref})
        marks = {**tags.for_vbd(context.cluster, disk_id, place["owner"]), tags.UUID: text(scratch, "uuid")}
        if origin := tags.origin_of(scratch, context.cluster):
            marks[tags.SNAPSHOT_OF] = origin
        for snapshot, vdi in list(cache.table("VDI").items()):
            own = tags.disk_of(vdi, context.cluster)
            if own and tags.origin_of(vdi, context.cluster) == scratch_id:  # in one write, or it would lose its id
                renamed = {**mapping(vdi, "other_config"), tags.SNAPSHOT_OF: disk_id}
                await context.call("VDI.set_other_config", snapshot, renamed)
        await context.call("VDI.set_other_config", ref, marks)

    async def discard(self, disk_id: str) -> None:
        context = self._context
        cache = await context.now()
        found = context.find_disk(cache, disk_id)
        place = json.loads(mapping(found[1] if found else None, "other_config").get(REPLACES, "{}"))
        is_volume = place and not place["owner"] and not is_temporary(place["disk"])
        if is_volume and context.find_disk(cache, place["disk"]) is None:
            await self.replace_disk(place["disk"], disk_id)  # its task was cancelled, dropped or forgotten half-way
        else:
            await self._volumes.delete(disk_id)

    async def boot_settings(self, server_id: str) -> dict[str, Any]:
        _, vm = self._context.vm(await self._context.now(), server_id)
        if "NVRAM" in vm:
            vm = {**vm, "NVRAM": own_nvram(mapping(vm, "NVRAM"))}
        return {name: vm[name] for name in _BOOT_FIELDS if vm.get(name, "unspecified") != "unspecified"}

    async def set_boot_settings(self, server_id: str, settings: Mapping[str, Any]) -> None:
        ref, vm = self._context.vm(await self._context.now(), server_id)
        platform = mapping(settings, "platform")
        if CORES in platform:
            platform[CORES] = socket_cores(platform[CORES], number(vm, "VCPUs_max"))
        wanted = {**settings, "platform": platform}
        for name in _BOOT_FIELDS:
            if name in settings and name in vm and vm[name] != wanted[name]:
                await self._context.call(f"VM.set_{name}", ref, wanted[name])
