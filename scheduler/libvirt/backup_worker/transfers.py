"""The worker's calls that store, restore, compare and verify whole disks."""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

from scheduler.backups import stored_disks
from scheduler.backups.parallel import for_each
from scheduler.backups.repository import Repository
from scheduler.backups.stored_disks import Damage, DiskOrigin, StoredDisk
from scheduler.backups.transfer import StoredTree, store_disk
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.backup_worker.disks import ReadDisk, connect
from scheduler.libvirt.backup_worker.worker import Worker, WorkerHandlers
from scheduler.libvirt.blocks import data_runs
from scheduler.libvirt.calls.backup_data import CompareBlocks, FindDamage, StoreBlocks, WriteBlocks


async def store_blocks(worker: Worker, call: StoreBlocks, channel: Channel) -> StoredTree:
    where = f"host {worker.name}: the snapshot of disk {call.order.disk_id}"
    async with aclosing(ReadDisk(call.export, channel, where)) as snapshot:
        return await store_disk(worker.store, call.order, snapshot, channel.progress)


async def write_blocks(worker: Worker, call: WriteBlocks, channel: Channel) -> None:
    """A broken connection ends it: the writes before it may be lost, since none was flushed."""
    done_count = 0

    async def write(index: int) -> None:
        nonlocal done_count
        offset = index * BLOCK_BYTES
        data = (await disk.block(index))[: target.size_bytes - offset]
        for start, end in data_runs(data):
            await target.write(offset + start, data[start:end])
        done_count += 1
        channel.progress(done_count / disk.block_count)

    async with aclosing(await connect(call.export, channel, f"host {worker.name}: the new disk")) as target:
        disk = await _open(worker, call.origin)
        await for_each(write, await stored_disks.all_indexes(disk))
        await target.flush()


async def compare_blocks(worker: Worker, call: CompareBlocks, channel: Channel) -> bool:
    where = f"host {worker.name}: the restored disk"
    async with aclosing(ReadDisk(call.export, channel, where)) as restored, restored.whole() as (_, blocks):
        return await stored_disks.has_content(await _open(worker, call.origin), blocks)


async def find_damage(worker: Worker, call: FindDamage, channel: Channel) -> Damage | None:
    return await stored_disks.find_damage(await _open(worker, call.origin, certain=True), channel.progress)


async def _open(worker: Worker, origin: DiskOrigin, *, certain: bool = False) -> StoredDisk:
    """Open a disk anew, so that each of its pages is read and checked."""
    return await Repository(worker.store, origin.source_id).open_disk(
        origin.backup_id, origin.disk_index, certain=certain
    )


HANDLERS: Final[WorkerHandlers] = {
    StoreBlocks: store_blocks,
    WriteBlocks: write_blocks,
    CompareBlocks: compare_blocks,
    FindDamage: find_damage,
}
