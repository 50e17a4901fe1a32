"""The steps that need no server. Each checks the effect of its operations, and may return what it saw."""

from __future__ import annotations

from dataclasses import replace

from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, Blocks, VhdImage, exported
from scheduler.drivers.capabilities import backup_verbs, mark_verbs
from scheduler.exercise.scratch import SMALL_DISK_BYTES, Content, Problem, Scratch, Skip, expect


async def mark_pool(scratch: Scratch) -> None:
    """Write a task's mark into the pool, and remove it."""
    marks, mark = mark_verbs(scratch.pool), scratch.id("mark")
    if marks is None:
        raise Skip("the driver keeps no marks")
    await marks.read()
    await marks.write(mark, [])
    if marks.refusal:
        raise Problem(marks.refusal, "Give the pool's user the right to change the pool's own record.", fatal=False)
    expect(mark in await marks.read(), "the pool does not show the mark")
    await marks.write(scratch.id("end"), [mark, scratch.id("end")])
    expect(mark not in await marks.read(), "the pool still shows the mark")


async def create_volume(scratch: Scratch) -> None:
    disk = await scratch.pool.create_disk(scratch.disk("volume"))
    expect(disk.size_bytes >= SMALL_DISK_BYTES, f"the volume has only {disk.size_bytes} bytes")


async def grow_volume(scratch: Scratch) -> None:
    disk = await scratch.pool.resize_disk(scratch.id("volume"), 2 * SMALL_DISK_BYTES)
    expect(disk.size_bytes >= 2 * SMALL_DISK_BYTES, f"the volume has only {disk.size_bytes} bytes")


async def import_raw(scratch: Scratch) -> None:
    await scratch.pool.create_disk(scratch.disk("raw", Content.of("raw")), scratch.progress)


async def export_raw(scratch: Scratch) -> None:
    """Export it, and compare the bytes."""
    await scratch.expect_content("raw", Content.of("raw"))


async def transfer_vhd(scratch: Scratch) -> None:
    """Import and export a sparse VHD."""
    block = Content.of("vhd", BLOCK_BYTES).data

    async def blocks() -> Blocks:
        yield 1, block

    await scratch.pool.create_disk(scratch.disk("vhd", VhdImage(SMALL_DISK_BYTES, [1], blocks)))
    async with exported(scratch.pool, scratch.id("vhd")) as reader:
        found = {index: data async for index, data in reader.blocks() if data != ZEROS}
    expect(found == {1: block}, "the exported VHD differs from the imported one")


async def clone_image(scratch: Scratch) -> None:
    content = Content.of("cached")
    await scratch.pool.create_disk(replace(scratch.disk("clone", content), image_id=scratch.id("image")))
    await scratch.expect_content("clone", content)


async def snapshot_volume(scratch: Scratch) -> None:
    disk = await scratch.pool.snapshot_disk(scratch.id("raw"), scratch.id("snapshot"), scratch.id("snapshot"))
    expect(disk.snapshot_of == scratch.id("raw"), "the snapshot does not name its volume")


async def copy_snapshot(scratch: Scratch) -> None:
    await scratch.pool.create_disk(replace(scratch.disk("copy"), copy_of=scratch.id("snapshot")), scratch.progress)
    await scratch.expect_content("copy", Content.of("raw"))


async def restore_volume(scratch: Scratch) -> None:
    """Replace a volume, as a restore does."""
    backups, content = backup_verbs(scratch.pool), Content.of("restored")
    await scratch.pool.create_disk(scratch.disk("restored", content))
    await backups.replace_disk(scratch.id("raw"), scratch.id("restored"))
    await scratch.expect_content("raw", content)


async def delete_volumes(scratch: Scratch) -> None:
    pool = scratch.pool
    await backup_verbs(pool).discard(scratch.id("snapshot"))
    await pool.delete_disk(scratch.id("raw"))
    await pool.remove_disk((await pool.create_disk(scratch.disk("leftover"))).uuid)
    left = {disk.disk_id for disk in (await pool.inventory(fresh=True)).disks}
    expect(left.isdisjoint(map(scratch.id, ("snapshot", "raw", "leftover"))), "a deleted disk is still there")
