"""A UEFI boot entry for a written disk. Many firmwares offer a disk's fallback loader only if an entry names it.

The entry comes first, so that no older system wins. But a machine that is set to boot from the network first keeps doing
so: without a BMC, that is how the cluster gets it back. The formats are in the UEFI specification, 3.1.3 and 10.3.5.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from scheduler.metal.installer.partitions import Partition
from scheduler.metal.installer.work import log

VARIABLES: Final = Path("/sys/firmware/efi/efivars")
_GLOBAL: Final = "8be4df61-93ca-11d2-aa0d-00e098032b8c"
_KEPT_FOR_BOOT_AND_RUNTIME: Final = struct.pack("<I", 7)
_NAME: Final = "Ringstead\0".encode("utf-16-le")
_LOADER: Final = "\\EFI\\BOOT\\BOOTX64.EFI\0".encode("utf-16-le")
_MAC_NODE: Final = b"\x03\x0b\x25\x00"
"""The part of a device path that names a NIC."""


def _device_path(partition: Partition) -> bytes:
    """Return the UEFI device path of the fallback loader on this partition."""
    scheme = 2 if len(partition.id) == 16 else 1  # GPT, or MBR
    place = (partition.number, partition.start, partition.end - partition.start, partition.id, scheme, scheme)
    drive_node = struct.pack("<BBHIQQ16sBB", 4, 1, 42, *place)
    file_node = struct.pack("<BBH", 4, 4, 4 + len(_LOADER)) + _LOADER
    end_node = b"\x7f\xff\x04\x00"
    return drive_node + file_node + end_node


def add_entry(folder: Path, partition: Partition) -> None:
    """Add a UEFI boot entry for this EFI partition, in place of our earlier one. `folder` has the firmware's variables.

    A firmware that refuses is only logged: it may find the disk by itself.
    """

    def read(name: str) -> bytes:
        with suppress(FileNotFoundError):
            return (folder / f"{name}-{_GLOBAL}").read_bytes()[4:]
        return b""

    def write(name: str, value: bytes) -> None:
        (folder / f"{name}-{_GLOBAL}").write_bytes(_KEPT_FOR_BOOT_AND_RUNTIME + value)

    path = _device_path(partition)
    try:
        names = [file.name[:8] for file in folder.glob(f"Boot{'[0-9A-F]' * 4}-{_GLOBAL}")]
        entries = {int(name[4:], 16): read(name) for name in names}
        ours = [number for number, entry in entries.items() if entry[6:].startswith(_NAME)]
        unused = set(range(len(entries) + 1)) - set(entries)
        number = min(ours or unused)
        write(f"Boot{number:04X}", struct.pack("<IH", 1, len(path)) + _NAME + path)
        order = [each for (each,) in struct.iter_unpack("<H", read("BootOrder")) if each != number]
        boots_network_first = bool(order) and _MAC_NODE in entries.get(order[0], b"")
        order.insert(1 if boots_network_first else 0, number)
        write("BootOrder", struct.pack(f"<{len(order)}H", *order))
    except (OSError, struct.error) as error:
        log.info("the firmware takes no boot entry: %s", error)
