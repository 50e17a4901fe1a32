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
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from scheduler.drivers.hypervisor import ImageFormat
from scheduler.first_boot.documents import nocloud_files, openstack_files
from scheduler.first_boot.guest import Guest
from scheduler.first_boot.iso import iso_image

SECTOR_BYTES: Final = 512
PARTITION_BYTES: Final = 1 << 20
DRIVE_BYTES: Final = 4 << 20
"""The partition table's MiB and two partitions, rounded up to the 2 MiB in which storage repositories allocate."""
_ZEROS: Final = memoryview(bytes(PARTITION_BYTES))
"""Fills the gaps, so that the drive's memory is written once."""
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
        """Of the disk."""
        return len(self.content)

    @asynccontextmanager
    async def open(self) -> AsyncIterator[AsyncIterator[bytes]]:
        """In one piece."""

        async def pieces() -> AsyncIterator[bytes]:
            yield self.content

        yield pieces()


def config_drive(guest: Guest) -> ConfigDrive:
    """The drive for a guest."""
    table = bytearray(SECTOR_BYTES)
    parts: list[bytes | bytearray | memoryview] = [table, _ZEROS[SECTOR_BYTES:]]
    openstack = openstack_files(guest)
    latest = {path: data for path, data in openstack.items() if path.startswith("openstack/latest/")}
    images = iso_image("cidata", nocloud_files(guest) | latest), iso_image("config-2", openstack)
    for index, image in enumerate(images):
        assert len(image) <= PARTITION_BYTES, "the limits on keys, metadata and user data keep it smaller"
        start = (index + 1) * PARTITION_BYTES
        parts += image, _ZEROS[len(image) :]
        entry = (_USE_LBA, _LINUX_PARTITION, _USE_LBA, start // SECTOR_BYTES, PARTITION_BYTES // SECTOR_BYTES)
        struct.pack_into("<x3sB3sII", table, _TABLE_AT + 16 * index, *entry)
    table[-2:] = b"\x55\xaa"
    return ConfigDrive(b"".join([*parts, _ZEROS]))
