"""Reading a disk of any host, on any kind of storage, as blocks. The controller and other agents do it the same way."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Final

from scheduler.backups.vhd import BLOCK_BYTES, ZEROS, Blocks
from scheduler.drivers.nbd import ALLOCATION, READS_AS_ZEROS, NbdClient
from scheduler.libvirt.calls.disks import OpenDisk
from scheduler.libvirt.wire import Agent, Call

_GRAIN_BYTES: Final = 64 << 10
"""A qcow2 cluster: smaller runs of zeros save no space."""
_ZEROS: Final = bytes(_GRAIN_BYTES)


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


async def allocated_blocks(client: NbdClient, first: int = 0, end: int | None = None) -> list[int]:
    """The indexes of the blocks that the storage does not know to be zeros: all, or those in a range."""
    return await client.blocks_with(ALLOCATION, READS_AS_ZEROS, BLOCK_BYTES, is_set=False, first=first, end=end)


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


def data_runs(data: bytes) -> list[tuple[int, int]]:
    """Start and end of each part that is not zeros, in whole grains."""
    runs: list[tuple[int, int]] = []
    for start in range(0, len(data), _GRAIN_BYTES):
        end = min(start + _GRAIN_BYTES, len(data))
        if not data.startswith(_ZEROS[: end - start], start):
            runs.append((runs.pop()[0] if runs and runs[-1][1] == start else start, end))
    return runs
