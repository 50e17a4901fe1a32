"""From a disk in a pool to the objects of an image.

Pools export raw and VHD, which go straight into the store. For another format the VHD is kept as well, because pools import
that, and `qemu-img` converts it in a temporary folder.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from scheduler.errors import RequestError
from scheduler.images import formats, vhd
from scheduler.images.library import ImageLibrary
from scheduler.images.receive import PIECE_BYTES, RESERVE_BYTES
from scheduler.images.scratch import scratch_folder

DIRECT_FORMATS: Final = ("raw", "vhd")
FORMATS: Final = (*DIRECT_FORMATS, "qcow2", "vmdk", "vhdx")
_VHD_START_BYTES: Final = 8 << 20
"""Holds the table of the largest disk, and the beginning of its first block."""


@dataclass(frozen=True, slots=True)
class Saved:
    """An object's size, and its digests in hex."""

    size_bytes: int
    md5: str
    sha512: str


async def inspected(
    pieces: AsyncIterator[bytes], image_format: str, disk_bytes: int
) -> tuple[bytes, AsyncIterator[bytes]]:
    """The beginning of an exported disk, and all pieces again. A raw disk is checked as an upload is. RequestError."""
    start = bytearray()
    while len(start) < (formats.HEAD_BYTES if image_format == "raw" else _VHD_START_BYTES):
        if (piece := await anext(pieces, None)) is None:
            break
        start += piece

    async def again() -> AsyncIterator[bytes]:
        for at in range(0, len(start), PIECE_BYTES):
            yield bytes(start[at : at + PIECE_BYTES])
        async for piece in pieces:
            yield piece

    if image_format != "raw":
        return vhd.head_inside(bytes(start)), again()
    head = bytes(start[: formats.HEAD_BYTES])
    try:
        formats.check_declared_raw(head, disk_bytes)
    except formats.BadImage as error:
        reason = str(error).partition(";")[0]
        raise RequestError(f"the volume's content can't be a raw image: {reason}; ask for vhd or qcow2") from None
    return head, again()


async def save(library: ImageLibrary, name: str, pieces: AsyncIterator[bytes], bytes_max: int) -> Saved:
    """Store the pieces as they are. RequestError, ImageUnreadable."""
    digest = hashlib.sha512()

    async def hashed() -> AsyncIterator[bytes]:
        size_bytes = 0
        async for piece in pieces:
            size_bytes += len(piece)
            _check_size(size_bytes, bytes_max)
            await trio.to_thread.run_sync(digest.update, piece)
            yield piece

    size_bytes, md5 = await library.save(name, hashed())
    return Saved(size_bytes, md5, digest.hexdigest())


async def save_converted(
    library: ImageLibrary, names: tuple[str, str], vhd: AsyncIterator[bytes], image_format: str, bytes_max: int
) -> tuple[Saved, Saved]:
    """Store a VHD under the first name, and in that format under the second. RequestError, ImageUnreadable."""
    try:
        with scratch_folder() as folder:
            source, target = Path(folder, "exported"), Path(folder, "converted")
            size_bytes = await _spool(vhd, source, bytes_max)
            await _convert(source, target, image_format)
            _check_size(size_bytes + (await trio.Path(target).stat()).st_size, bytes_max)
            return await _save_file(library, names[0], source), await _save_file(library, names[1], target)
    except OSError as error:
        raise RequestError(f"the controller cannot convert the image: {error.strerror}; ask for raw or vhd") from error


def _check_size(size_bytes: int, bytes_max: int) -> None:
    if size_bytes > bytes_max:
        raise RequestError("the image is larger than its project's remaining space for images; delete another")


async def _spool(pieces: AsyncIterator[bytes], path: Path, bytes_max: int) -> int:
    size_bytes = 0
    async with await trio.open_file(path, "wb") as file:
        async for piece in pieces:
            size_bytes += len(piece)
            _check_size(size_bytes, bytes_max)
            if shutil.disk_usage(path.parent).free < RESERVE_BYTES + size_bytes:  # the converted file is as large
                raise RequestError("the controller's temporary folder is too small to convert it; ask for raw or vhd")
            await file.write(piece)
    return size_bytes


async def _convert(source: Path, target: Path, image_format: str) -> None:
    # Without force_size_calc, qemu computes a smaller size from the geometry.
    options = {"driver": "vpc", "force_size_calc": "current_size", "file": {"driver": "file", "filename": str(source)}}
    words = ["qemu-img", "convert", "-O", image_format, "json:" + json.dumps(options), str(target)]
    done = await trio.run_process(words, stdout=subprocess.DEVNULL, capture_stderr=True, check=False)
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip().rpartition(": ")[2][:200]
        raise RequestError(f"the disk could not be converted to {image_format} ({reason}); ask for raw or vhd")


async def _save_file(library: ImageLibrary, name: str, path: Path) -> Saved:
    async with await trio.open_file(path, "rb") as file:

        async def pieces() -> AsyncIterator[bytes]:
            while piece := await file.read(PIECE_BYTES):
                yield piece

        return await save(library, name, pieces(), os.fstat(file.fileno()).st_size)
