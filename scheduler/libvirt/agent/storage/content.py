"""What a new disk is filled with: an uploaded image or another disk, as it streams by.

Problem: an image is a user's file, and it can be larger than the host's free space. Given to QEMU, a VHD could name a parent
file, and one that is cut short reads as zeros.

Idea: QEMU never sees the image. A VHD's table is checked here, and only the blocks' data goes to `qemu-nbd`, which works on
every kind of storage. Zeros are left out, since a new disk reads as zeros.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, TypeAlias

from scheduler.backups.vhd import BLOCK_BYTES, VhdReader, listed_disk_bytes
from scheduler.drivers.hypervisor import Progress, Refused, TryAgain
from scheduler.drivers.nbd import NbdClient
from scheduler.images import vhd
from scheduler.images.head import HEAD_BYTES, disk_bytes
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import QemuImage
from scheduler.libvirt.blocks import allocated_blocks, read_block
from scheduler.libvirt.blocks import data_runs as data_runs
from scheduler.libvirt.calls.disks import Upload

SECTOR_BYTES: Final = 512

Extents: TypeAlias = AsyncGenerator[tuple[int, bytes], None]
"""Offset and data."""


@dataclass(frozen=True)
class Content:
    """A disk of `size_bytes`, which is zeros outside `extents`. These add up to about `data_bytes`."""

    size_bytes: int
    data_bytes: int
    extents: Extents


@dataclass(frozen=True)
class Fetched:
    """A disk of `size_bytes` that another process writes. `write` does for it what `fill` does."""

    size_bytes: int
    write: Callable[[QemuImage, Progress], Awaitable[None]]


async def uploaded(upload: Upload, pieces: AsyncIterator[bytes]) -> Content:
    """Read the beginning of an uploaded image, and return it as a disk's content.

    Raises Refused if it is not of its format; later, TryAgain if its length is wrong.
    """
    whole = _of_length(pieces, upload.size_bytes)
    start, size_bytes = bytearray(), 0
    async with aclosing(whole):
        async for piece in whole:
            start += piece
            if upload.format == "vhd" and (size_bytes := listed_disk_bytes(start)):
                break  # a block list, which its reader checks
            if len(start) >= max(HEAD_BYTES, vhd.metadata_bytes(bytes(start)) if upload.format == "vhd" else 0):
                break
    if not size_bytes:
        size_bytes = disk_bytes(bytes(start[:HEAD_BYTES]), upload.size_bytes, upload.format)
        if upload.format == "vhd" and (fault := vhd.stream_fault(bytes(start), upload.size_bytes)):
            raise Refused(f"the image's VHD cannot be imported: {fault}; create the image again, which converts it")
    file = _of_length(pieces, upload.size_bytes, bytes(start))
    if upload.format == "raw":
        return Content(size_bytes, size_bytes, _consecutive(file))
    return Content(size_bytes, upload.size_bytes, _unpacked(file))


async def _of_length(pieces: AsyncIterator[bytes], size_bytes: int, start: bytes = b"") -> AsyncGenerator[bytes, None]:
    seen_bytes = len(start)
    if start:
        yield start
    async for piece in pieces:
        seen_bytes += len(piece)
        if seen_bytes > size_bytes:
            break
        yield piece
    if seen_bytes != size_bytes:
        raise TryAgain(f"the image should have {size_bytes:,} bytes, but {seen_bytes:,} arrived")


async def _consecutive(file: AsyncGenerator[bytes, None]) -> Extents:
    offset, held = 0, bytearray()
    async with aclosing(file):
        async for piece in file:
            held += piece
            while len(held) >= BLOCK_BYTES:
                yield offset, bytes(held[:BLOCK_BYTES])
                del held[:BLOCK_BYTES]
                offset += BLOCK_BYTES
    yield offset, bytes(held)


async def _unpacked(file: AsyncGenerator[bytes, None]) -> Extents:
    async with aclosing(file):
        reader = VhdReader(file)
        await reader.read_table(any_block_size=True)
        async with aclosing(reader.extents()) as extents:
            async for extent in extents:
                yield extent


async def copied(source: NbdClient) -> Content:
    """The content of another disk."""
    indexes = await allocated_blocks(source)

    async def extents() -> Extents:
        for index in indexes:
            yield index * BLOCK_BYTES, await read_block(source, index)

    return Content(source.size_bytes, len(indexes) * BLOCK_BYTES, extents())


async def fill(image: QemuImage, content: Content | Fetched, progress: Progress) -> None:
    """Write content, durably, to a disk that reads as zeros. Raises NextSr if the storage is full."""
    if isinstance(content, Fetched):
        await content.write(image, progress)
        return
    async with qemu.served(image, writable=True) as stream, aclosing(NbdClient(stream, "the new disk")) as target:
        await target.handshake("", None)
        done_bytes = 0
        async with aclosing(content.extents) as extents:
            async for offset, data in extents:
                for start, end in data_runs(data):
                    await target.write(offset + start, data[start:end])
                done_bytes += len(data)
                progress(min(1.0, done_bytes / max(1, content.data_bytes)))
        await target.flush()
