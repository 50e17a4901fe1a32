"""The machine's hardware, as the kernel shows it in /sys. The ramdisk has no udev, so this also loads the drivers."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Final

from ringstead_common.control_characters import remove_unprintable
from scheduler.formats.installer_protocol import Disk, Inventory
from scheduler.metal.installer.drive import SECTOR_BYTES
from scheduler.metal.installer.work import read_text, run

SYS: Final = Path("/sys")
_NO_DISK: Final = re.compile(r"(sr|fd)\d+|mmcblk\d+(boot\d+|rpmb)")


class Drivers:
    """Loads the kernel's drivers for devices as they appear."""

    def __init__(self) -> None:
        self._seen: set[str] = set()
        self._event_count = ""

    def load(self) -> bool:
        """Load the drivers of all new devices, and tell whether there were any.

        A driver can bring more devices: a USB controller has a stick, which has a disk.
        """
        known_count = len(self._seen)
        while (count := read_text(SYS / "kernel/uevent_seqnum")) != self._event_count:
            self._event_count = count
            new = _aliases() - self._seen
            if new:
                self._seen |= new
                run("modprobe", "--all", "--quiet", "--", *sorted(new), accept=(1,))
        return len(self._seen) > known_count


def _aliases() -> set[str]:
    """Return the names by which the present devices ask for their drivers.

    They are read from `uevent`, because buses such as `auxiliary` and `mmc` have no file `modalias`.
    """
    events = "\n".join(read_text(file) for file in SYS.glob("bus/*/devices/*/uevent"))
    return set(re.findall(r"^MODALIAS=(.+)", events, re.MULTILINE))


def list_disks(sys: Path = SYS) -> list[Disk]:
    """List the whole disks that have a medium, without their contents.

    A disk without a serial number of its own gets its world wide name as one.
    """
    disks = []
    for folder in sorted(sys.glob("block/*"), key=lambda each: (len(each.name), each.name)):
        size_bytes = int(read_text(folder / "size") or 0) * SECTOR_BYTES
        is_path = read_text(folder / "hidden") == "1"  # one of several to an NVMe namespace
        is_hardware = (folder / "device").exists()
        if size_bytes and is_hardware and not is_path and not _NO_DISK.fullmatch(folder.name):
            disks.append(
                Disk(
                    f"/dev/{folder.name}",
                    _serial(folder),
                    size_bytes,
                    read_text(folder / "device/model"),
                    is_rotational=read_text(folder / "queue/rotational") == "1",
                    is_removable=read_text(folder / "removable") == "1",
                )
            )
    names = {disk.name: _world_wide_name(sys / "block" / Path(disk.name).name) for disk in disks}

    def needs_name(disk: Disk) -> bool:
        """Tell whether a disk takes its world wide name as its serial number: it has none, or shares it.

        A RAID controller's volumes share a serial number. All give it up or none, so that it never passes to one.
        """
        sharing = [names[each.name] for each in disks if each.serial == disk.serial]
        return not disk.serial or (len(sharing) > 1 and all(sharing))

    return [replace(disk, serial=names[disk.name]) if needs_name(disk) else disk for disk in disks]


def _world_wide_name(folder: Path) -> str:
    """Return the WWID of the disk with this folder in /sys/block; empty if it has none."""
    return _first_word(read_text(folder / "wwid"), read_text(folder / "device/wwid"))


def _serial(folder: Path) -> str:
    """Return the serial number of the disk with this folder in /sys/block; empty if it has none.

    It is that of virtio; of NVMe or MMC; of SCSI or SATA; or else of a USB enclosure.
    """
    try:
        page = (folder / "device/vpd_pg80").read_bytes()[4:].decode(errors="replace")
    except OSError:
        page = ""
    usb = [read_text(each / "serial") for each in (folder / "device").resolve().parents if (each / "idVendor").exists()]
    return _first_word(read_text(folder / "serial"), read_text(folder / "device/serial"), page, *usb[:1])


def _first_word(*texts: str) -> str:
    """Return the first text that is not blank, as one printable word with `_` for its spaces."""
    for text in texts:
        if words := remove_unprintable(text).split():
            return "_".join(words)
    return ""


def describe(sys: Path = SYS, proc: Path = Path("/proc")) -> Inventory:
    """Return the machine's inventory without its NICs and disks: identity, processors, memory and firmware."""
    dmi = sys / "class/dmi/id"
    models = re.findall(r"^model name\s*: (.*)", read_text(proc / "cpuinfo"), re.MULTILINE)
    return Inventory(
        uuid=read_text(dmi / "product_uuid").lower(),
        vendor=read_text(dmi / "sys_vendor"),
        product=read_text(dmi / "product_name"),
        serial=read_text(dmi / "product_serial"),
        architecture=os.uname().machine,
        cpu_model=models[0].strip() if models else "",
        cpu_count=len(models),
        memory_bytes=_memory_bytes(sys, proc),
        firmware="uefi" if (sys / "firmware/efi").exists() else "bios",
    )


def _memory_bytes(sys: Path, proc: Path) -> int:
    """Return how much memory is installed. MemTotal is only the fallback: it lacks what kernel and firmware set aside."""
    memory = sys / "devices/system/memory"
    block_count = len(list(memory.glob("memory[0-9]*")))
    block_bytes = int(read_text(memory / "block_size_bytes") or "0", 16)
    if block_count and block_bytes:
        return block_count * block_bytes
    total_kib = int(read_text(proc / "meminfo").split()[1])
    return total_kib << 10
