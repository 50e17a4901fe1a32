"""Making and removing VDIs with Ringstead's ids.

A disk is created with its tags and the mark `unfinished` in one call, so there is no moment in which it exists
unnamed; signed with its UUID while it is empty still; filled; and unmarked last. Until it is signed, the task of
`VDI.create` stays in the pool and tells the disk from a copy of it. A `VDI.create` whose answer was lost is found again
by its id. A copy goes *into* a disk that was made that way (`VDI.copy` with `into_vdi`), since one that `VDI.copy`
makes itself would carry the first one's tags.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import (
    DiskSpec,
    Gone,
    HypervisorError,
    ImageSource,
    Progress,
    Refused,
    TryAgain,
    WrongState,
)
from scheduler.images import vhd
from scheduler.images.head import HEAD_BYTES, disk_bytes
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.api.session import Value
from scheduler.xen.api.tasks import nothing
from scheduler.xen.pool import tags
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import NULL, is_left_over, number, refs, text
from scheduler.xen.pool.names import disk_label
from scheduler.xen.pool.ownership import Owned
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.image_cache import ImageCache
from scheduler.xen.verbs.transfer import Transfers

RELEASE_S_MAX: Final = 15.0
"""How long to wait for the control domain to release a disk before the caller is told to try again."""
RELEASE_RETRY_S: Final = 0.5
IMAGE_SIZES_MAX: Final = 1024


class Disks:
    def __init__(self, context: Context, transfers: Transfers) -> None:
        self._context = context
        self._transfers = transfers
        self._cache = ImageCache(context, self.make, self.destroy)
        self._image_sizes: dict[tuple[str, int, str], int] = {}

    async def check(self, cache: PoolCache, spec: DiskSpec) -> None:
        """Check a disk's specification before anything is made. Raises Refused for the image, Gone for `copy_of`."""
        if spec.size_bytes < 1 and spec.image is None and not spec.copy_of:
            raise Refused(f"disk {spec.disk_id} has no size")
        if spec.image is not None:
            self._assert_holds(spec, await self._disk_bytes(spec.image, spec.image_id), "its image")
        elif spec.copy_of:
            _, source = self._context.disk(cache, spec.copy_of)
            self._assert_holds(spec, number(source, "virtual_size"), f"disk {spec.copy_of}")

    async def _disk_bytes(self, image: ImageSource, image_id: str) -> int:
        """The size of the disk in an image. One with an id never changes, so it is read once. Raises Refused."""
        key = (image_id, image.size_bytes, image.format)
        if key in self._image_sizes:
            return self._image_sizes[key]
        start = await _start_of(image)
        needed = disk_bytes(start, image.size_bytes, image.format)
        # Earlier versions stored every dynamic VHD as it came.
        if image.format == "vhd" and (fault := vhd.stream_fault(start, image.size_bytes)):
            raise Refused(f"pools cannot import the image's VHD: {fault}; create the image again, which converts it")
        if len(self._image_sizes) >= IMAGE_SIZES_MAX:
            self._image_sizes.clear()
        if image_id:
            self._image_sizes[key] = needed
        return needed

    def _assert_holds(self, spec: DiskSpec, needed: int, what: str) -> None:
        if 0 < spec.size_bytes < needed:
            raise Refused(f"disk {spec.disk_id} was requested with {spec.size_bytes} bytes, but {what} has {needed}")

    async def make(
        self,
        spec: DiskSpec,
        sr: str,
        server_id: str = "",
        progress: Progress = nothing,
        *,
        keep_mark: bool = False,
        made: list[str] | None = None,
    ) -> str:
        """Make and fill a disk on an SR; its reference, which is noted in `made` as soon as there is one.

        With `keep_mark` it stays marked unfinished.
        """
        ref = await self._cache.clone(spec, sr, server_id, progress) if spec.image_id else ""
        if not ref:
            ref = await self._create_and_fill(spec, sr, server_id, progress, made)
        elif made is not None:
            made.append(ref)
        if not keep_mark:
            await self.unmark(ref)
        progress(1.0)
        return ref

    async def _create_and_fill(
        self, spec: DiskSpec, sr: str, server_id: str, progress: Progress, made: list[str] | None
    ) -> str:
        size = spec.size_bytes
        if spec.image is not None:
            size = max(size, disk_bytes(await head_of(spec.image), spec.image.size_bytes, spec.image.format))
        source = ""
        if spec.copy_of:
            source, record = self._context.disk(await self._context.now(), spec.copy_of)
            size = max(size, number(record, "virtual_size"))
        created: list[str] = []
        ref = await self._create(spec, size, sr, tags.for_disk(self._context.cluster, spec.disk_id, server_id), created)
        if made is not None:
            made.append(ref)
        await self._context.sign_new("VDI", ref)
        for task in created:
            await self._context.tasks.clear(task)
        if spec.image is not None:
            await self._transfers.put(ref, spec.image, progress)
        elif source:
            await self._context.task("VDI.copy", source, NULL, NULL, ref, progress=progress)
        return ref

    async def unmark(self, ref: str) -> None:
        """Remove the tag that marks a disk as unfinished."""
        await self._context.drop_tag("VDI", ref, tags.UNFINISHED)

    async def _create(
        self, spec: DiskSpec, size_bytes: int, sr: str, other_config: dict[str, str], created: list[str]
    ) -> str:
        """An empty disk; the task that made it is noted in `created`."""
        record: dict[str, Value] = {
            "name_label": disk_label(spec.name),
            "name_description": "",
            "SR": sr,
            "virtual_size": size_bytes,
            "type": "user",
            "sharable": False,
            "read_only": False,
            "other_config": other_config,
            "xenstore_data": {},
            "sm_config": {},
            "tags": [],
        }
        try:
            return await self._context.task("VDI.create", record, kept=created)
        except NoAnswer:
            found = self._context.find_disk(await self._context.now(), spec.disk_id)
            if found is None:
                raise
            return found[0]

    async def destroy(self, found: Iterable[str]) -> None:
        """Destroy VDIs; those that are gone are fine. The last error is raised after all were tried."""
        problem: Exception | None = None
        for ref in found:
            try:
                await self._destroy_one(ref)
            except Gone:
                continue
            except HypervisorError as error:
                problem = error
        if problem is not None:
            raise problem

    async def destroy_unfinished(self, found: Iterable[str]) -> None:
        """Destroy those VDIs that are marked unfinished still."""
        cache = await self._context.now()
        marked = [(ref, cache.record("VDI", ref)) for ref in found]
        await self.destroy(
            ref for ref, vdi in marked if vdi is not None and tags.is_unfinished(vdi, self._context.cluster)
        )

    async def _destroy_one(self, ref: str) -> None:
        async def act() -> None:
            await self._context.task("VDI.destroy", ref)

        try:
            await self._context.settle("VDI", ref, act, lambda _record: False)
        except (TryAgain, WrongState):
            # An import or copy that broke off may be ending only now.
            await self._context.quiet("VDI", ref)
            await self.once_released(ref, lambda: self._context.settle("VDI", ref, act, lambda _record: False))

    async def once_released(self, ref: str, act: Callable[[], Awaitable[object]]) -> None:
        """Do what a pool refuses with VDI_IN_USE for some seconds after an export or NBD, while the disk is still in the
        control domain. Raises TryAgain if that lasts, WrongState if a guest has the disk."""
        async for _ in polls(RELEASE_S_MAX - RELEASE_RETRY_S, RELEASE_RETRY_S):
            try:
                await act()
                return
            except WrongState as error:
                if error.code != "VDI_IN_USE" or self.is_in_a_vm(await self._context.now(), ref):
                    raise
        message = f"pool {self._context.name}: a host is still reading or writing the disk (VDI_IN_USE)"
        raise TryAgain(message, "VDI_IN_USE")

    async def released(self, disk_id: str) -> Owned:
        """Wait until no control domain has the disk plugged, and return the pool's records. Raises TryAgain.

        A control domain keeps a disk for some seconds after an export.
        """
        context = self._context
        async for _ in polls(RELEASE_S_MAX - RELEASE_RETRY_S, RELEASE_RETRY_S):
            cache = await context.now()
            found = context.find_disk(cache, disk_id)
            holders = (
                cache.table("VM")[text(vbd, "VM")] for _, vbd in self.attachments(cache, found[1] if found else {})
            )
            if not any(vm.get("is_control_domain") is True for vm in holders):
                return cache
        raise TryAgain(f"pool {context.name}: a host is still reading or writing disk {disk_id}", "VDI_IN_USE")

    def owned_by(self, cache: PoolCache, server_id: str) -> list[str]:
        """The VDIs that go with a server: its own, and their snapshots in its snapshots. Never a volume."""
        return [ref for ref, _ in cache.where("VDI", tags.owner_of, self._context.cluster, server_id)]

    def attachments(self, cache: PoolCache, vdi: Record) -> list[tuple[str, Record]]:
        """The VBDs of a VDI that still belong to a VM that exists, without those that a transfer has left behind."""
        found = ((ref, cache.record("VBD", ref)) for ref in refs(vdi, "VBDs"))
        return [
            (ref, vbd)
            for ref, vbd in found
            if vbd is not None and cache.record("VM", text(vbd, "VM")) is not None and not is_left_over(cache, vbd)
        ]

    def is_in_a_vm(self, cache: PoolCache, ref: str) -> bool:
        """Whether a VM has the VDI. The control domain has it only while something is read or written."""
        vbds = self.attachments(cache, cache.record("VDI", ref) or {})
        vms = (cache.record("VM", text(vbd, "VM")) or {} for _, vbd in vbds)
        return any(vm.get("is_control_domain") is not True for vm in vms)


async def head_of(image: ImageSource) -> bytes:
    return (await _start_of(image))[:HEAD_BYTES]


async def _start_of(image: ImageSource) -> bytes:
    """Read the start of an image: at least its head, and of a VHD everything up to the end of its table."""
    start = b""
    async with image.open() as pieces:
        async for piece in pieces:
            start += piece
            if len(start) >= max(HEAD_BYTES, vhd.metadata_bytes(start) if image.format == "vhd" else 0):
                break
    return start
