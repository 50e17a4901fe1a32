"""Limits that hold on every pool, so that requests and images can be checked before a pool is chosen."""

from __future__ import annotations

from typing import Final

from scheduler.errors import RequestError

DISK_BYTES_MAX: Final = 2040 << 30
"""What a VHD can hold. Backups and volume moves send every pool's disks in that format, so no disk may be larger."""


def check_disk_bytes(size_bytes: int) -> int:
    """A size that a disk can have. RequestError."""
    if not 1 << 20 <= size_bytes <= DISK_BYTES_MAX:
        raise RequestError(f"a disk of {size_bytes:,} bytes is outside 1 MiB..{DISK_BYTES_MAX >> 30} GiB")
    return size_bytes
