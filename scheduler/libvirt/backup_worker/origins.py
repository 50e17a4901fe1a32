"""The worker's answers to the disk service, about the origins of lazy disks."""

from __future__ import annotations

from typing import Final

from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.backup_worker.worker import Worker, WorkerHandlers
from scheduler.libvirt.calls.origins import ListOriginBlocks, ReadOriginBlock


async def list_blocks(worker: Worker, call: ListOriginBlocks, channel: Channel) -> list[int]:
    return await worker.origins.indexes(call.origin, call.first, call.end)


async def read_block(worker: Worker, call: ReadOriginBlock, channel: Channel) -> bytes | None:
    return await worker.origins.block(call.origin, call.index)


HANDLERS: Final[WorkerHandlers] = {ListOriginBlocks: list_blocks, ReadOriginBlock: read_block}
