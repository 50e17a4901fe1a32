"""An image's partition table, fitted to a larger disk.

Problem: an image's table ends where the image does. On the disk, a GPT's backup belongs at the end, and a config drive
needs a partition. A table that does not fit must be found out before the disk is written.

Idea: it works on bytes, so all is planned first. The layouts of MBR and GPT are those of the UEFI specification, chapter
5.

Invariants:
- A GPT with a wrong checksum is refused.
- An added partition lies behind the image, and before those that were added earlier.
- `sectors` puts a GPT's backup first, and the boot sector last.
"""

from __future__ import annotations

import struct
import uuid
import zlib
from dataclasses import dataclass, replace
from typing import Final

from scheduler.metal.installer.drive import SECTOR_BYTES
from scheduler.metal.installer.work import MIB, InstallError, size_text

HEAD_BYTES: Final = MIB
"""The start of a disk, with the boot sector and the table."""
_ALIGNMENT: Final = MIB // SECTOR_BYTES
_MBR_AT: Final = 446
_MBR_ENTRY: Final = struct.Struct("<4xB3xII")
"""Type, first sector, count of sectors."""
_MBR_SECTORS_MAX: Final = 0xFFFFFFFF
_PROTECTIVE: Final = 0xEE
_MBR_EFI: Final = 0xEF
_MBR_LINUX: Final = 0x83
_GPT_ENTRY: Final = struct.Struct("<16s16sQQ")
"""Type, GUID, first and last sector."""
_GPT_EFI: Final = uuid.UUID("c12a7328-f81f-11d2-ba4b-00a0c93ec93b").bytes_le
_GPT_LINUX: Final = uuid.UUID("0fc63daf-8483-4772-8e79-3d69d8477de4").bytes_le


@dataclass(frozen=True)
class Partition:
    """`start` and `end` count sectors, and `end` is the first beyond it. `id` is its GUID, or the MBR's signature."""

    number: int
    start: int
    end: int
    is_efi: bool
    id: bytes

    @property
    def at(self) -> int:
        """Its offset on the disk, in bytes."""
        return self.start * SECTOR_BYTES

    @property
    def size_bytes(self) -> int:
        return (self.end - self.start) * SECTOR_BYTES


class Table:
    """The table in `head`, for a disk of `disk_bytes`. Raises InstallError."""

    def __init__(self, head: bytes, disk_bytes: int) -> None:
        self._head = bytearray(head)
        self._sector_count = disk_bytes // SECTOR_BYTES
        if head[510:512] != b"\x55\xaa":
            raise InstallError("the image has no partition table, so no firmware can boot it; use a whole-disk image")
        self._is_gpt = any(kind == _PROTECTIVE for kind, _, _ in self._mbr())
        self._end = min(self._sector_count, _MBR_SECTORS_MAX)
        """Partitions lie before this sector."""
        self.old_backup_at = 0
        """Where the image has the copy of its GPT header."""
        if self._is_gpt:
            self._read_gpt_header()

    def _mbr(self) -> list[tuple[int, int, int]]:
        """Return the type, first sector and count of sectors of each of the MBR's four entries."""
        return list(_MBR_ENTRY.iter_unpack(self._head[_MBR_AT:510]))

    def _read_gpt_header(self) -> None:
        """Check the GPT's header and checksums. Note where its entries and old backup are, and where partitions end."""
        header = self._head[SECTOR_BYTES : 2 * SECTOR_BYTES]
        self._header_bytes, checksum, backup = struct.unpack_from("<12xII12xQ", header)
        first, self._entry_count, self._entry_bytes, entries_checksum = struct.unpack_from("<QIII", header, 72)
        self._entries = slice(first * SECTOR_BYTES, first * SECTOR_BYTES + self._entry_count * self._entry_bytes)
        header[16:20] = bytes(4)
        if (
            not header.startswith(b"EFI PART")
            or zlib.crc32(header[: self._header_bytes]) != checksum
            or self._entry_bytes < 128
            or self._entries.stop > HEAD_BYTES
            or zlib.crc32(self._head[self._entries]) != entries_checksum
        ):
            raise InstallError("the image's partition table (GPT) is damaged, or is not for sectors of 512 bytes")
        entries_sectors = _divide_up(self._entry_count * self._entry_bytes, SECTOR_BYTES)
        self._end = self._sector_count - 1 - entries_sectors  # the backup's entries and header follow
        self.old_backup_at = backup * SECTOR_BYTES

    def partitions(self) -> list[Partition]:
        """List the partitions that the table has, in the order of their entries."""
        if not self._is_gpt:
            return [
                Partition(number, start, start + count, kind == _MBR_EFI, bytes(self._head[440:444]))
                for number, (kind, start, count) in enumerate(self._mbr(), 1)
                if kind
            ]
        places = range(self._entries.start, self._entries.stop, self._entry_bytes)
        entries = (_GPT_ENTRY.unpack_from(self._head, at) for at in places)
        return [
            Partition(number, first, last + 1, kind == _GPT_EFI, guid)
            for number, (kind, guid, first, last) in enumerate(entries, 1)
            if any(kind)
        ]

    def check_boots(self, firmware: str) -> None:
        """Raise InstallError unless this firmware can boot the image: `uefi` needs an EFI partition, `bios` boot code."""
        if firmware == "uefi" and not any(each.is_efi for each in self.partitions()):
            raise InstallError(
                "the image has no EFI partition, and the machine boots by UEFI; switch it to BIOS, or use another image"
            )
        if firmware == "bios" and not any(self._head[:440]):
            raise InstallError(
                "the image has no boot code for a BIOS; switch the machine to UEFI, or use another image"
            )

    def add(self, size_bytes: int, image_bytes: int) -> Partition:
        """Add a partition for a config drive to the table, and return it.

        It lies as near the disk's end as it can, so that the image's last partition can grow.
        """
        taken = self.partitions()
        entry_count = self._entry_count if self._is_gpt else 4
        free = set(range(1, entry_count + 1)) - {each.number for each in taken}
        if not free:
            raise InstallError("the image's partition table has no free entry for the config drive; use another image")
        ends_in_image = [each.end for each in taken if each.at < image_bytes]
        image_end = max([_divide_up(image_bytes, SECTOR_BYTES), *ends_in_image])
        starts_behind = [each.start for each in taken if each.at >= image_bytes]
        end = min([self._end, *starts_behind]) // _ALIGNMENT * _ALIGNMENT
        size_mib = max(1, _divide_up(size_bytes, MIB))
        start = end - size_mib * _ALIGNMENT
        if start < image_end:
            raise InstallError(
                f"the disk is too small: it has no room for the config drive after the image of {size_text(image_bytes)}"
            )
        added = Partition(min(free), start, end, False, uuid.uuid4().bytes_le)
        if self._is_gpt:
            entry_at = self._place(added)
            self._head[entry_at : entry_at + self._entry_bytes] = bytes(self._entry_bytes)
            _GPT_ENTRY.pack_into(self._head, entry_at, _GPT_LINUX, added.id, start, end - 1)
        else:
            use_lba = b"\xfe\xff\xff"
            entry = (0, use_lba, _MBR_LINUX, use_lba, start, end - start)
            struct.pack_into("<B3sB3sII", self._head, _MBR_AT + 16 * (added.number - 1), *entry)
        return added

    def make_unique(self) -> None:
        """Give a GPT and its partitions new GUIDs, and let the last partition fill the disk."""
        self._head[SECTOR_BYTES + 56 : SECTOR_BYTES + 72] = uuid.uuid4().bytes_le
        *others, last = self.partitions()
        for each in (*others, replace(last, end=self._end // _ALIGNMENT * _ALIGNMENT)):
            entry = (uuid.uuid4().bytes_le, each.start, each.end - 1)
            struct.pack_into("<16sQQ", self._head, self._place(each) + 16, *entry)

    def _place(self, partition: Partition) -> int:
        """Return the offset of a partition's GPT entry, in bytes from the start of the disk."""
        return int(self._entries.start + (partition.number - 1) * self._entry_bytes)

    def sectors(self) -> list[tuple[int, bytes]]:
        """Return the offsets and bytes that put this table on the disk, in the order of writing.

        A GPT's backup comes first, and the boot sector last.
        """
        head = self._head.copy()
        backup = []
        if self._is_gpt:
            last = self._sector_count - 1
            if [kind for kind, _, _ in self._mbr()] == [_PROTECTIVE, 0, 0, 0]:
                struct.pack_into("<I", head, _MBR_AT + 12, min(last, _MBR_SECTORS_MAX))
            head[SECTOR_BYTES : 2 * SECTOR_BYTES] = self._gpt_header(1, last, self._entries.start // SECTOR_BYTES)
            entries = bytes(head[self._entries]).ljust((last - self._end) * SECTOR_BYTES, b"\0")
            backup = [(self._end * SECTOR_BYTES, entries + self._gpt_header(last, 1, self._end))]
        return [*backup, (SECTOR_BYTES, bytes(head[SECTOR_BYTES:])), (0, bytes(head[:SECTOR_BYTES]))]

    def _gpt_header(self, own: int, other: int, entries: int) -> bytes:
        """Make a GPT header with fresh checksums, from the sectors of itself, of the other header, and of its entries."""
        header = self._head[SECTOR_BYTES : 2 * SECTOR_BYTES]
        struct.pack_into("<IIQQ", header, 16, 0, 0, own, other)
        struct.pack_into("<Q", header, 48, self._end - 1)
        struct.pack_into("<Q", header, 72, entries)
        struct.pack_into("<I", header, 88, zlib.crc32(self._head[self._entries]))
        struct.pack_into("<I", header, 16, zlib.crc32(header[: self._header_bytes]))
        return bytes(header)


def _divide_up(size: int, unit: int) -> int:
    """Return how many units it takes to hold `size`."""
    return -(-size // unit)
