"""The image of file readers as one file: a head, a kernel and a ramdisk. It is stored like any other image."""

from __future__ import annotations

import struct
from typing import Final

PROPERTY: Final = "ringstead_file_reader"
FORMAT: Final = "1"
"""The value of `PROPERTY` in the image's record. It changes when the program needs something that older images lack."""
BYTES_MAX: Final = 256 << 20
_MAGIC: Final = f"ringstead file reader {FORMAT}\n".encode()
_HEAD: Final = struct.Struct(">32sII")
_SECTOR_BYTES: Final = 512


def join(kernel: bytes, ramdisk: bytes) -> bytes:
    """Return the image. It has whole sectors, as the image of a disk has."""
    image = _HEAD.pack(_MAGIC, len(kernel), len(ramdisk)) + kernel + ramdisk
    return image + bytes(-len(image) % _SECTOR_BYTES)


def split(image: bytes | bytearray) -> tuple[memoryview, memoryview]:
    """Return the kernel and the ramdisk. Raises ValueError."""
    magic, kernel_bytes, ramdisk_bytes = _HEAD.unpack(image[: _HEAD.size].ljust(_HEAD.size))
    ramdisk_at = _HEAD.size + kernel_bytes
    if magic.rstrip(b"\0") != _MAGIC or not ramdisk_at + ramdisk_bytes <= len(image) <= BYTES_MAX:
        raise ValueError("it is not a whole image of file readers")
    view = memoryview(image)
    return view[_HEAD.size : ramdisk_at], view[ramdisk_at : ramdisk_at + ramdisk_bytes]
