"""The config drive: one small disk that is both a NoCloud seed and an OpenStack config drive.

Problem: an image may enable only one of the two data sources. cloud-init's `ds-identify` finds each by a label,
`cidata` or `config-2`, and a file system has one label.

Idea: a disk with two partitions, each an ISO 9660 file system with one label and its layout. Both data sources accept a
labelled partition. cloudbase-init, on Windows, ignores labels of ISO partitions: each of its services unpacks the first one
that it finds (`WindowsConfigDriveManager`). So the first partition has both layouts.

Rejected: both layouts under one label (cloud-init stays disabled in an image that looks for the other); a CD (it does not
move with its VM); only a metadata service (XCP-ng pools have none, and it cannot hand out the address that is needed to
reach it).
"""

from __future__ import annotations

import struct
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from scheduler.drivers.hypervisor import ImageFormat
from scheduler.first_boot.documents import nocloud_files, openstack_files
from scheduler.first_boot.guest import Guest
from scheduler.first_boot.iso import iso_image

SECTOR_BYTES: Final = 512
PARTITION_BYTES: Final = 1 << 20
DRIVE_BYTES: Final = 4 << 20
"""The partition table's MiB and two partitions, rounded up to the 2 MiB in which storage repositories allocate."""
_TABLE_AT: Final = 446
_LINUX_PARTITION: Final = 0x83
_USE_LBA: Final = b"\xfe\xff\xff"


@dataclass(frozen=True, slots=True)
class ConfigDrive:
    """The disk's bytes, as an `ImageSource`."""

    content: bytes = field(repr=False)
    format: ImageFormat = "raw"

    @property
    def size_bytes(self) -> int:
        """The size of the disk."""
        return len(self.content)

    def open(self) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream the disk's content, in one piece."""
        return DrivePieces((self.content,)).open()


@dataclass(frozen=True, slots=True)
class DrivePieces:
    """The disk as an `ImageSource` whose gaps are shared zeros. Filling 4 MiB of new memory costs more than all the rest."""

    pieces: tuple[bytes, ...] = field(repr=False)
    format: ImageFormat = "raw"

    @property
    def size_bytes(self) -> int:
        """The size of the disk."""
        return sum(map(len, self.pieces))

    def open(self) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Each piece is a whole number of sectors."""

        async def pieces() -> AsyncGenerator[bytes, None]:
            for piece in self.pieces:
                yield piece

        return aclosing(pieces())


def config_drive(guest: Guest) -> ConfigDrive:
    """The drive for a guest, in one piece."""
    return ConfigDrive(b"".join(drive_pieces(guest).pieces))


def drive_pieces(guest: Guest) -> DrivePieces:
    """The drive for a guest."""
    table = bytearray(SECTOR_BYTES)
    parts = [_zeros(PARTITION_BYTES - SECTOR_BYTES)]
    openstack = openstack_files(guest)
    latest = {path: data for path, data in openstack.items() if path.startswith("openstack/latest/")}
    images = iso_image("cidata", nocloud_files(guest) | latest), iso_image("config-2", openstack)
    for index, image in enumerate(images):
        assert len(image) <= PARTITION_BYTES, "the limits on keys, metadata and user data keep it smaller"
        start = (index + 1) * PARTITION_BYTES
        parts += bytes(image), _zeros(PARTITION_BYTES - len(image))
        entry = (_USE_LBA, _LINUX_PARTITION, _USE_LBA, start // SECTOR_BYTES, PARTITION_BYTES // SECTOR_BYTES)
        struct.pack_into("<x3sB3sII", table, _TABLE_AT + 16 * index, *entry)
    table[-2:] = b"\x55\xaa"
    return DrivePieces((bytes(table), *filter(None, parts), _zeros(PARTITION_BYTES)))


@lru_cache(8)
def _zeros(size_bytes: int) -> bytes:
    return bytes(size_bytes)
