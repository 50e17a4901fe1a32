"""Proxmox's backup format: a header with the VM's settings, then extents with clusters of all disks in any order.

The format has no end mark, but lists every cluster once, also those of zeros. That shows whether a file is whole. Its
checksums cover only the headers; the data has that of the compression, if any.

Sources: `vma_spec.txt`, `vma-reader.c` and `vma-writer.c` of Proxmox's QEMU.
"""

from __future__ import annotations

import hashlib
import re
import struct
from collections.abc import Iterator
from typing import Final

from scheduler.images.reader import CutShort, Piece, Reader
from scheduler.server_import import proxmox
from scheduler.server_import.machine import BadFile, damaged
from scheduler.server_import.stream import Batch, Extent, extend

MAGIC: Final = b"VMA\0"
_BLOCK: Final = 4096
_CLUSTER: Final = 16 * _BLOCK
_ZEROS: Final = memoryview(bytes(_CLUSTER))
_HEADER: Final = struct.Struct(">4xI16s24xIII")
_CONFIGS_AT, _DEVICES_AT, _BLOBS_AT = 2044, 4096, 12288
_HEADER_BYTES_MAX: Final = 1 << 20
_EXTENT_HEADER_BYTES: Final = 512


class Vma:
    """An `Export`. Raises BadFile."""

    def __init__(self, file: Reader) -> None:
        self._file = file
        header = bytes(file.take(_BLOBS_AT))
        version, self._uuid, blobs_at, _, header_bytes = _HEADER.unpack_from(header)
        if _BLOBS_AT <= header_bytes <= _HEADER_BYTES_MAX:
            header += file.take(header_bytes - _BLOBS_AT)
        if not _has_md5(header, 32):
            raise damaged("the backup's header has a wrong checksum")
        if version != 1:
            raise BadFile(f"the backup has version {version} of the VMA format, and only version 1 is known")

        def text(offset: int) -> str:
            start = blobs_at + offset + 2
            size_bytes = int.from_bytes(header[start - 2 : start], "little")  # unlike all other numbers
            return header[start : start + size_bytes].decode("utf-8-sig", "replace").rstrip("\0")

        offsets = struct.unpack_from(">512I", header, _CONFIGS_AT)
        configs = {text(name): text(data) for name, data in zip(offsets[:256], offsets[256:], strict=True) if name}
        self._devices = {
            device: (text(name).removeprefix("drive-").removesuffix("-backup"), size_bytes)
            for device, (name, size_bytes) in enumerate(struct.iter_unpack(">I4xQ16x", header[_DEVICES_AT:_BLOBS_AT]))
            if device and size_bytes
        }
        sizes = dict(self._devices.values())
        if len(sizes) < len(self._devices):
            raise damaged("two disks of the backup have one name")
        self.machine = proxmox.machine_of(configs, sizes)

    def batches(self) -> Iterator[Batch]:
        keys = {*(disk.key for disk in self.machine.disks), *self.machine.firmware_state}
        counts = {device: -(-size // _CLUSTER) for device, (key, size) in self._devices.items() if key in keys}
        seen = {device: bytearray(count // 8 + 1) for device, count in counts.items()}
        missing_count = sum(counts.values())
        while self._file.peek(1):
            extents: list[Extent] = []
            for mask, device, cluster in self._read_extent_header():
                pieces = self._read_cluster(mask) if mask else []
                if device not in counts:
                    continue
                if cluster >= counts[device] or seen[device][cluster >> 3] & 1 << (cluster & 7):
                    raise damaged("the backup has a cluster twice, or beyond its disk's end")
                seen[device][cluster >> 3] |= 1 << (cluster & 7)
                missing_count -= 1
                if pieces:
                    key, size_bytes = self._devices[device]
                    if (left_bytes := size_bytes - cluster * _CLUSTER) < _CLUSTER:
                        pieces = [b"".join(pieces)[:left_bytes]]
                    extend(extents, key, cluster * _CLUSTER, pieces)
            if extents:
                yield extents.copy
        if missing_count:
            raise CutShort(self._file.name)

    def _read_extent_header(self) -> Iterator[tuple[int, ...]]:
        position, header = self._file.position, bytes(self._file.take(_EXTENT_HEADER_BYTES))
        if header[:4] != b"VMAE" or header[8:24] != self._uuid or not _has_md5(header, 24):
            raise damaged(f"the extent at byte {position:,} of the backup has a wrong checksum")
        return struct.iter_unpack(">HxBI", header[40:])

    def _read_cluster(self, mask: int) -> list[Piece]:
        """Read a cluster, with zeros for the blocks that are not stored.

        A bit of the mask is set for each block that is stored.
        """
        if mask == 0xFFFF:
            return list(self._file.pieces(_CLUSTER))
        pieces: list[Piece] = []
        for run in re.findall("1+|0+", f"{mask:016b}"[::-1]):
            pieces += self._file.pieces(len(run) * _BLOCK) if "1" in run else [_ZEROS[: len(run) * _BLOCK]]
        return pieces


def _has_md5(header: bytes, at: int) -> bool:
    blanked = header[:at] + bytes(16) + header[at + 16 :]
    return hashlib.md5(blanked, usedforsecurity=False).digest() == header[at : at + 16]
