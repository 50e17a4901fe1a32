"""Reading a disk of any host, on any kind of storage, as blocks. The controller and other agents do it the same way."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager

from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, Blocks
from scheduler.drivers.nbd import ALLOCATION, READS_AS_ZEROS, NbdClient
from scheduler.libvirt.calls.disks import OpenDisk
from scheduler.libvirt.wire import Agent, Call


@asynccontextmanager
async def opened(agent: Agent, call: Call[None], what: str, contexts: Sequence[str] = ()) -> AsyncIterator[NbdClient]:
    """A client of the NBD server that a call tunnels to."""
    async with aclosing(NbdClient(await agent.tunnel(call), f"host {agent.name}: {what}")) as client:
        await client.handshake("", None, (ALLOCATION, *contexts))
        yield client


@asynccontextmanager
async def opened_disk(agent: Agent, sr: str, disk_id: str) -> AsyncIterator[NbdClient]:
    async with opened(agent, OpenDisk(sr, disk_id), f"disk {disk_id}") as client:
        yield client


async def allocated_blocks(client: NbdClient) -> list[int]:
    """The indexes of the blocks that the storage does not know to be zeros."""
    return await client.blocks_with(ALLOCATION, READS_AS_ZEROS, BLOCK_BYTES, is_set=False)


async def data_blocks(client: NbdClient) -> list[int]:
    """Return the indexes of the blocks with data, like `allocated_blocks`.

    A disk without holes is read to find its zeros: some storage cannot tell them.
    """
    indexes = await allocated_blocks(client)
    if len(indexes) * BLOCK_BYTES < client.size_bytes:
        return indexes
    return [index async for index, data in read_blocks(client, indexes) if data != ZEROS]


async def read_block(client: NbdClient, index: int) -> bytes:
    """Read the block with that index. A disk's last block may be short."""
    return await client.read(index * BLOCK_BYTES, min(BLOCK_BYTES, client.size_bytes - index * BLOCK_BYTES))


async def read_blocks(client: NbdClient, indexes: Sequence[int]) -> Blocks:
    """Yield the index and data of each of these blocks, in this order. A short block is padded with zeros."""
    for index in indexes:
        yield index, (await read_block(client, index)).ljust(BLOCK_BYTES, b"\0")
