"""Disks from images: an image is uploaded once to each SR, and cloned from there.

Problem: `VDI.clone` copies its source's tags, so until a clone is signed nothing on it tells it from an operator's copy. A
controller that dies meanwhile would leave a disk that nobody may remove.

Idea: the clone's task is tagged with the disk that it makes, and stays in the pool until the clone is signed. Whoever
repeats the work takes that task's result.

The cached copy is a disk of ours that is in no VM (`scheduler.records.disk_ids`). Nothing depends on it: clones outlive
it, and where it takes the room that a disk needs it is removed. `scheduler.lifecycle.observed.image_copies` removes
it with its image.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

import trio

from scheduler.drivers.hypervisor import DiskSpec, Gone, HypervisorError, NextSr, Progress, Unreachable
from scheduler.records.disk_ids import cache_disk_id, cached_image
from scheduler.xen.api.errors import NoAnswer
from scheduler.xen.api.tasks import plain_result
from scheduler.xen.pool import tags
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import mapping, number, refs, text
from scheduler.xen.pool.names import disk_label
from scheduler.xen.pool.ownership import Owned
from scheduler.xen.verbs.undo import undoing

CLONE_FOR: Final = "ringstead-clone-for"
SHIELD_S: Final = 30.0
"""How long a cancelled caller waits for its clone, so that the clone is signed and can be removed."""


class ImageCache:
    """Cached images of one pool. `make` and `destroy` are those of `Disks`."""

    def __init__(
        self,
        context: Context,
        make: Callable[[DiskSpec, str, str, Progress], Awaitable[str]],
        destroy: Callable[[Iterable[str]], Awaitable[None]],
    ) -> None:
        self._context = context
        self._make = make
        self._destroy = destroy
        self._turns: defaultdict[tuple[str, str], trio.Lock] = defaultdict(trio.Lock)

    async def clone(self, spec: DiskSpec, sr: str, server_id: str, progress: Progress) -> str:
        """The disk, at its size and marked unfinished. Empty if the SR has no room for both it and a cached copy."""
        context = self._context
        made: list[str] = []
        turn = self._turns[spec.image_id, sr]
        try:
            async with turn:  # the image is uploaded once, and a pool refuses to clone a disk that is being cloned
                source, ref = await self._clone_of_copy(spec, sr, server_id, progress, made)
            made.append(ref)
            await context.call("VDI.set_name_label", ref, disk_label(spec.name))
            size_bytes = number(context.follower.cache.record("VDI", source), "virtual_size")
            if spec.size_bytes > (size_bytes or int(await context.call("VDI.get_virtual_size", ref))):
                await context.task("VDI.resize", ref, spec.size_bytes)
        except NextSr:
            async with turn:
                await self._destroy(made)
            return ""
        return ref

    async def _clone_of_copy(
        self, spec: DiskSpec, sr: str, server_id: str, progress: Progress, made: list[str]
    ) -> tuple[str, str]:
        """The cached copy, which is also noted in `made`, and a clone of it."""
        if source := self._find(await self._context.recent(), spec, sr):
            made.append(source)
            with suppress(Gone):  # removed since the last event
                return source, await self._clone(source, spec, server_id)
        made[:] = [source := await self._cached(spec, sr, progress)]
        return source, await self._clone(source, spec, server_id)

    def _find(self, cache: Owned, spec: DiskSpec, sr: str) -> str:
        cluster = self._context.cluster
        for ref, disk_id in cache.keys("VDI", tags.disk_of, cluster).items():
            if cached_image(disk_id) == spec.image_id:
                vdi = cache.table("VDI")[ref]
                if text(vdi, "SR") == sr and not tags.is_unfinished(vdi, cluster) and not refs(vdi, "VBDs"):
                    return ref
        return ""

    async def _cached(self, spec: DiskSpec, sr: str, progress: Progress) -> str:
        cluster = self._context.cluster
        if ref := self._find(await self._context.now(), spec, sr):
            return ref
        disk_id = cache_disk_id(spec.image_id, spec.sr, spec.disk_id)

        async def remove_unfinished() -> None:
            found = self._context.find_disk(await self._context.now(), disk_id)
            if found is not None and tags.is_unfinished(found[1], cluster):
                await self._destroy([found[0]])

        await remove_unfinished()
        async with undoing() as undo:
            undo.push(f"the copy of image {spec.image_id}", remove_unfinished)
            copy = DiskSpec(disk_id, f"ringstead image {spec.image_id}", 0, spec.sr, spec.image)
            return await self._make(copy, sr, "", progress)

    async def _clone(self, source: str, spec: DiskSpec, server_id: str) -> str:
        context = self._context
        with trio.move_on_after(SHIELD_S, shield=True):  # an earlier attempt's task is older than the verb's own look
            return await self._clone_and_sign(await context.recent(), source, spec, server_id)
        with trio.move_on_after(context.session.settings.task_timeout_s):
            return await self._clone_and_sign(await context.now(), source, spec, server_id)
        raise NoAnswer(f"pool {self._context.name}: the clone for disk {spec.disk_id} did not finish")

    async def _clone_and_sign(self, cache: Owned, source: str, spec: DiskSpec, server_id: str) -> str:
        context, purpose = self._context, f"{spec.disk_id} {source}"
        # Events may not show yet that the other attempt has signed its clone.
        task = _begun(cache, purpose) and _begun(await context.now(), purpose)
        if not task:
            task = str(await context.call("Async.VDI.clone", source, {}))
            await context.call("task.add_to_other_config", task, CLONE_FOR, purpose)
        try:
            ref = await context.tasks.result(task, "VDI.clone")
        except HypervisorError as error:
            if not isinstance(error, Unreachable):
                await context.tasks.clear(task)
            raise
        marks = tags.for_disk(context.cluster, spec.disk_id, server_id)
        marks |= {tags.UNFINISHED: "true", tags.UUID: await context.uuid("VDI", ref)}
        await context.call("VDI.set_other_config", ref, marks)
        await context.tasks.clear(task)
        return ref


def _begun(cache: Owned, purpose: str) -> str:
    """An earlier attempt's task that is still cloning, or whose clone is neither signed nor in use."""
    for ref, task in cache.table("task").items():
        if mapping(task, "other_config").get(CLONE_FOR) == purpose:
            clone = plain_result(text(task, "result"))
            waits = clone in cache.claims and not refs(cache.record("VDI", clone), "VBDs")
            if waits or text(task, "status") == "pending":
                return ref
    return ""
