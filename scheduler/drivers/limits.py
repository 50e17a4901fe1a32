"""Limits that hold on every pool, so that requests and images can be checked before a pool is chosen."""

from __future__ import annotations

from typing import Final

from scheduler.errors import RequestError

DISK_BYTES_MAX: Final = 8 << 40
"""A pool may allow less: see `Traits.disk_bytes_max`. At twice this, a layer's map on the ring outgrows its messages."""
VHD_BYTES_MAX: Final = 2040 << 30
"""What a VHD can hold. That limits images, and disks on XCP-ng."""
RATE_MAX: Final = 10**12
"""The limit of IOPS and of bytes a second: beyond any storage."""
BYTES_PER_S_MIN: Final = 1024
"""Less is a number whose unit was forgotten, and would stall the guest."""


def check_disk_limits(iops: int, bytes_per_s: int) -> None:
    """Raise RequestError if a disk's limits are out of range. 0 is no limit."""
    if not 0 <= iops <= RATE_MAX:
        raise RequestError(f"a limit of {iops:,} IOPS is outside 1..{RATE_MAX:,}; 0 is no limit")
    if bytes_per_s and not BYTES_PER_S_MIN <= bytes_per_s <= RATE_MAX:
        raise RequestError(f"a limit of {bytes_per_s:,} bytes a second is outside 1 KiB/s..1 TB/s; 0 is no limit")


def check_disk_bytes(size_bytes: int) -> int:
    """A size that a disk can have. RequestError."""
    if not 1 << 20 <= size_bytes <= DISK_BYTES_MAX:
        raise RequestError(f"a disk of {size_bytes:,} bytes is outside 1 MiB..{DISK_BYTES_MAX >> 30} GiB")
    return size_bytes


def check_image_bytes(size_bytes: int) -> int:
    """A size that the disk in an image can have. RequestError."""
    if not 1 << 20 <= size_bytes <= VHD_BYTES_MAX:
        limits = f"1 MiB..{VHD_BYTES_MAX >> 30} GiB, the limits of an image"
        raise RequestError(f"a disk of {size_bytes:,} bytes is outside {limits}")
    return size_bytes
