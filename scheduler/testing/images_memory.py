"""Converts between disk images (raw or VHD) and the contents of disks in memory (`MemoryPool.contents`).

A content is only the beginning of its disk. The rest reads as zeros, so a large disk takes little memory.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator

from scheduler.backups import vhd
from scheduler.drivers.hypervisor import ImageFormat, ImageSource


async def content_of(image: ImageSource) -> bytes:
    """The disk in an image, up to its last block of data."""
    async with image.open() as pieces:
        if image.format == "raw":
            return b"".join([piece async for piece in pieces])
        reader = vhd.VhdReader(pieces)
        await reader.read_table()
        blocks = {index: data async for index, data in reader.blocks()}
    return b"".join(blocks.get(index, vhd.ZEROS) for index in range(max(blocks, default=-1) + 1))[: reader.size_bytes]


async def image_of(content: bytes, size_bytes: int, image_format: ImageFormat) -> AsyncGenerator[bytes, None]:
    """The image of a disk that begins with `content`."""
    step = vhd.BLOCK_BYTES

    def block(index: int) -> bytes:
        start = index * step
        return content[start : start + step].ljust(step, b"\0") if start < len(content) else vhd.ZEROS

    if image_format == "raw":
        for offset in range(0, size_bytes, step):
            yield block(offset // step)[: size_bytes - offset]
        return
    used = [index for index in range(-(-len(content) // step)) if block(index) != vhd.ZEROS]

    async def blocks() -> vhd.Blocks:
        for index in used:
            yield index, block(index)

    async with vhd.VhdImage(size_bytes, used, blocks).open() as pieces:
        async for piece in pieces:
            yield piece
