"""Clones of a cached image."""

from __future__ import annotations

from copy import deepcopy

import pytest

from scheduler.drivers.hypervisor import DiskSpec, Refused
from scheduler.xen.driver import XenPool
from scheduler.xen.pool.ownership import Owned
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.transfer import Transfers
from tests.scheduler.xen.simulated import MIB, Image, Simulation, content_of, shared_sr


async def test_a_copy_that_has_just_gone_is_uploaded_again(
    sim: Simulation, pool: XenPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Events still show it, and the disk is made all the same."""
    sr, image = shared_sr(await pool.inventory()).uuid, Image(b"x" * 512)
    await pool.create_disk(DiskSpec("v1", "v1", 4 * MIB, sr, image, image_id="i1"))
    earlier = await pool._context.now()

    async def late() -> Owned:
        return earlier

    monkeypatch.setattr(pool._context, "recent", late)
    await pool._context.call("VDI.destroy", sim.disks()[0].ref)
    made = await pool.create_disk(DiskSpec("v2", "v2", 4 * MIB, sr, image, image_id="i1"))
    assert (made.size_bytes, sim.site.calls["VDI.clone"]) == (4 * MIB, 3)
    assert content_of(sim, sim.disks()[-1]).startswith(image.content)


async def test_a_cached_image_is_not_read_again(pool: XenPool) -> None:
    """A disk that is too small for it is still refused."""
    sr, image = shared_sr(await pool.inventory()).uuid, Image(b"x" * 1024)
    await pool.create_disk(DiskSpec("v1", "v1", MIB, sr, image, image_id="i1"))
    image.opened.clear()
    await pool.create_disk(DiskSpec("v2", "v2", MIB, sr, image, image_id="i1"))
    with pytest.raises(Refused, match="its image has 1024"):
        await pool.create_disk(DiskSpec("v3", "v3", 512, sr, image, image_id="i1"))
    assert not image.opened


async def test_late_events_do_not_hand_over_a_finished_clone(pool: XenPool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A second attempt at a disk still sees the first one's clone as unsigned. It must not mark that one unfinished."""
    context, sr = pool._context, shared_sr(await pool.inventory()).uuid
    spec = DiskSpec("v1", "v1", 4 * MIB, sr, Image(b"x" * 512), image_id="i1")
    uuid, seen = context.uuid, []

    async def look_first(class_name: str, ref: str) -> str:
        seen.append(deepcopy(await context.now()))
        return await uuid(class_name, ref)

    async def late() -> Owned:
        return seen[-1]

    with monkeypatch.context() as patch:
        patch.setattr(context, "uuid", look_first)
        await pool.create_disk(spec)
    first, vdi = context.disk(await context.now(), "v1")

    async def ended(task: str, _seconds: float) -> Record | None:
        return seen[-1].record("task", task)

    monkeypatch.setattr(context, "recent", late)
    monkeypatch.setattr(context.tasks, "_ended", ended)
    await Disks(context, Transfers(context)).make(spec, vdi["SR"], keep_mark=True)
    assert context.disk(await context.now(), "v1")[0] == first
