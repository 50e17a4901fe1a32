"""The machine's hardware, as the kernel shows it in /sys. The ramdisk has no udev, so this also loads the drivers."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Final

from scheduler.formats.installer_protocol import Disk, Inventory
from scheduler.metal.installer.drive import SECTOR_BYTES
from scheduler.metal.installer.work import read_text, run

SYS: Final = Path("/sys")
_NO_DISK: Final = re.compile(r"(sr|fd)\d+|mmcblk\d+(boot\d+|rpmb)")


class Drivers:
    def __init__(self) -> None:
        self._seen: set[str] = set()
        self._event_count = ""

    def load(self) -> bool:
        """Whether there were new devices. A driver can bring more: a USB controller has a stick, which has a disk."""
        known_count = len(self._seen)
        while (count := read_text(SYS / "kernel/uevent_seqnum")) != self._event_count:
            self._event_count = count
            if new := _aliases() - self._seen:
                self._seen |= new
                run("modprobe", "--all", "--quiet", "--", *sorted(new), accept=(1,))
        return len(self._seen) > known_count


def _aliases() -> set[str]:
    """The names by which devices ask for their drivers. Buses such as `auxiliary` and `mmc` have no file `modalias`."""
    events = "\n".join(read_text(file) for file in SYS.glob("bus/*/devices/*/uevent"))
    return set(re.findall(r"^MODALIAS=(.+)", events, re.MULTILINE))


def list_disks(sys: Path = SYS) -> list[Disk]:
    """Whole disks with a medium, without their contents. One without a serial number of its own has its world wide name."""
    disks = []
    for folder in sorted(sys.glob("block/*"), key=lambda each: (len(each.name), each.name)):
        size_bytes = int(read_text(folder / "size") or 0) * SECTOR_BYTES
        is_path = read_text(folder / "hidden") == "1"  # one of several to an NVMe namespace
        if size_bytes and (folder / "device").exists() and not is_path and not _NO_DISK.fullmatch(folder.name):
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
        """A RAID controller's volumes share a serial number. All give it up or none, so that it never passes to one."""
        sharing = [names[each.name] for each in disks if each.serial == disk.serial]
        return not disk.serial or (len(sharing) > 1 and all(sharing))

    return [replace(disk, serial=names[disk.name]) if needs_name(disk) else disk for disk in disks]


def _world_wide_name(folder: Path) -> str:
    return _first_word(read_text(folder / "wwid"), read_text(folder / "device/wwid"))


def _serial(folder: Path) -> str:
    """Of virtio; of NVMe or MMC; of SCSI or SATA; or of a USB enclosure."""
    try:
        page = (folder / "device/vpd_pg80").read_bytes()[4:].decode(errors="replace")
    except OSError:
        page = ""
    usb = [read_text(each / "serial") for each in (folder / "device").resolve().parents if (each / "idVendor").exists()]
    return _first_word(read_text(folder / "serial"), read_text(folder / "device/serial"), page, *usb[:1])


def _first_word(*texts: str) -> str:
    """The first text that is not blank, with `_` for its spaces."""
    cleaned = ("_".join("".join(filter(str.isprintable, text)).split()) for text in texts)
    return next(filter(None, cleaned), "")


def describe(sys: Path = SYS, proc: Path = Path("/proc")) -> Inventory:
    """All but the NICs and disks."""
    dmi = sys / "class/dmi/id"
    models = re.findall(r"^model name\s*: (.*)", read_text(proc / "cpuinfo"), re.MULTILINE)
    return Inventory(
        uuid=read_text(dmi / "product_uuid").lower(),
        vendor=read_text(dmi / "sys_vendor"),
        product=read_text(dmi / "product_name"),
        serial=read_text(dmi / "product_serial"),
        architecture=os.uname().machine,
        cpu_model="".join(models[:1]).strip(),
        cpu_count=len(models),
        memory_bytes=_memory_bytes(sys, proc),
        firmware="uefi" if (sys / "firmware/efi").exists() else "bios",
    )


def _memory_bytes(sys: Path, proc: Path) -> int:
    """What is installed. MemTotal lacks what the kernel and the firmware have set aside."""
    memory = sys / "devices/system/memory"
    installed = len(list(memory.glob("memory[0-9]*"))) * int(read_text(memory / "block_size_bytes") or "0", 16)
    return installed or int(read_text(proc / "meminfo").split()[1]) << 10
