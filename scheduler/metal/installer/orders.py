"""The orders that write disks.

Invariants:
- A disk is written only if exactly one disk has the approved serial number, and it holds no more than was approved.
- All disks of an order, and all else that can be refused, are checked before the first write. Each disk is checked again
  just before its own.
- The old signatures go first, and the new boot sector comes last. In between, the disk neither boots nor seems to hold data.
"""

from __future__ import annotations

import base64
import os
import secrets
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scheduler.formats.installer_protocol import (
    DATA_LABEL,
    UNKNOWN_DEVICE,
    Approval,
    Disk,
    Erase,
    InstallNode,
    WriteImage,
)
from scheduler.metal.installer import contents, drive, layouts, streaming, uefi
from scheduler.metal.installer.cluster import Cluster, Reader
from scheduler.metal.installer.contents import MEDIUM_LABEL, Area
from scheduler.metal.installer.drive import SECTOR_BYTES, ZERO_STEP_BYTES, Drive
from scheduler.metal.installer.node_files import PRIVATE_FILES, FirstBoot, mount_points, node_files
from scheduler.metal.installer.partitions import HEAD_BYTES, Partition, Table
from scheduler.metal.installer.work import MIB, InstallError, Progress, run, size_text

SYSTEM_BYTES: Final = 8 << 30
"""The smallest system disk of a node."""
_FAT16_SERIAL_AT: Final = 39
_EDGE_BYTES: Final = 8 * MIB
"""Signatures lie at an area's ends. The deepest that blkid knows is LUKS2's second header, at 4 MiB."""


@dataclass(frozen=True)
class Machine:
    """The disks and the firmware of the machine that the installer runs on.

    `list_disks` gives the disks that are attached now, without their contents.
    """

    list_disks: Callable[[], Sequence[Disk]]
    firmware: str
    efi_variables: Path = uefi.VARIABLES

    def inspect(self) -> tuple[Disk, ...]:
        """Return the attached disks with their contents, except the installer's own USB stick."""
        found = (contents.inspect(disk) for disk in self.list_disks())
        return tuple(disk for disk, areas in found if areas[0].label != MEDIUM_LABEL)

    def find(self, serial: str) -> tuple[Disk, list[Area]]:
        """Inspect the one disk with this serial number, and return it with its areas.

        Raises InstallError if there is none, or more than one, or if it holds the installer.
        """
        found = [disk for disk in self.list_disks() if serial and disk.serial == serial]
        if len(found) != 1:
            how_many = f"{len(found)} disks" if found else "no disk"
            raise InstallError(f"the machine has {how_many} with the serial number {serial!r}")
        disk, areas = contents.inspect(found[0])
        if areas[0].label == MEDIUM_LABEL:
            raise InstallError(f"the disk {serial} holds the installer itself")
        return disk, areas

    def check(self, approval: Approval) -> tuple[Disk, list[Area]]:
        """Inspect an approved disk, and return it with its areas. Raises InstallError if it holds more than was approved."""
        disk, areas = self.find(approval.serial)
        if disk.device == UNKNOWN_DEVICE and approval.device != UNKNOWN_DEVICE:
            held = "may hold a Ringstead device"
        elif disk.device not in ("", approval.device):
            held = f"holds the Ringstead device {disk.device}"
        elif disk.is_system and not approval.is_system:
            held = "holds the system of a node"
        else:
            return disk, areas
        raise InstallError(f"the disk {disk.serial} {held}, which was not approved; inspect the machine again")

    def check_for_boot(self, approval: Approval, size_bytes: int) -> Disk:
        """Check a disk as `check` does, and that it can take an image: it has `size_bytes`, in sectors of 512 bytes."""
        disk, _ = self.check(approval)
        if disk.size_bytes < size_bytes:
            sizes = f"it has {size_text(disk.size_bytes)}, and needs {size_text(size_bytes)}"
            raise InstallError(f"the disk {disk.serial} is too small: {sizes}")
        sector_bytes = drive.sector_bytes(disk.name)
        if sector_bytes != SECTOR_BYTES:
            raise InstallError(f"the disk {disk.serial} has sectors of {sector_bytes} bytes, and images need 512")
        return disk

    @contextmanager
    def overwrite(self, approval: Approval, progress: Progress) -> Iterator[Drive]:
        """Check an approved disk once more, erase its signatures, and yield it open for writing."""
        disk, areas = self.check(approval)
        progress.begin(f"erasing the signatures of the disk {disk.serial}")
        progress.has_opened_disk = True
        with drive.opened(disk) as opened:
            _erase_signatures(opened, areas)
            yield opened

    def make_bootable(self, target: Drive, table: Table, progress: Progress) -> None:
        """Write the partition table and, last, the boot sector. Under UEFI, also add a boot entry for the disk."""
        progress.begin("writing the boot sector")
        for at, data in table.sectors():
            target.sync()
            target.put(at, data)
        if self.firmware == "uefi":
            efi = next(each for each in table.partitions() if each.is_efi)
            uefi.add_entry(self.efi_variables, efi)


def erase(order: Erase, machine: Machine, progress: Progress) -> None:
    """Erase the order's disks: all of each, or only its signatures. All are checked before the first is written."""
    for approval in order.disks:
        machine.check(approval)
    for approval in order.disks:
        with machine.overwrite(approval, progress) as target:
            if not order.is_quick:
                _erase_all(target, progress)


def _erase_signatures(target: Drive, areas: Sequence[Area]) -> None:
    """Zero both ends of each area, where its signatures are, and check that the disk then shows none.

    Otherwise an old partition, array or file system could reappear. The partition table goes last, so that a
    repetition still finds the partitions.
    """
    for area in reversed(areas):
        edge_bytes = min(_EDGE_BYTES, area.size_bytes)
        for at in (area.at + area.size_bytes - edge_bytes, area.at):
            target.zero(at, edge_bytes)
            target.check_zeros(at, edge_bytes)
    target.sync()
    if left := contents.read_areas(target.disk)[0].words():
        raise InstallError(f"the disk {target.disk.serial} still has {left[0]} after its signatures were erased")


def _erase_all(target: Drive, progress: Progress) -> None:
    """Zero the whole disk, and then read all of it back to check that."""
    size_bytes = target.disk.size_bytes
    for verb, act in (("erasing", target.zero), ("checking", target.check_zeros)):
        progress.begin(f"{verb} the disk {target.disk.serial}", size_bytes)
        for at in range(0, size_bytes, ZERO_STEP_BYTES):
            step_bytes = min(ZERO_STEP_BYTES, size_bytes - at)
            act(at, step_bytes)
            progress.advance(step_bytes)
        target.sync()


def write_image(order: WriteImage, machine: Machine, cluster: Cluster, progress: Progress) -> None:
    """Stream a cloud image to its disk, add the config drives as partitions, and make the disk bootable."""
    progress.begin("checking the disk and the image")
    disk = machine.check_for_boot(order.disk, order.disk_bytes)
    layout, head = _read_ahead(order, cluster, progress)
    table = Table(head, disk.size_bytes)
    table.check_boots(machine.firmware)
    drives = [base64.b64decode(each) for each in order.config_drives]
    places = [table.add(len(each), order.disk_bytes) for each in drives]
    with machine.overwrite(order.disk, progress) as target:
        writer = streaming.Writer(target, layout.extents(), progress)
        progress.begin("writing the image", order.image.size_bytes)
        streaming.download(cluster, order.image, progress, writer.feed_padded)
        if writer.head != head:
            raise InstallError("the image has changed during its download")
        hole_bytes = sum(size_bytes for _, size_bytes in layout.holes())
        progress.begin("clearing the image's holes", hole_bytes)
        for at, size_bytes in layout.holes():
            writer.zero(at, size_bytes)
            writer.flush()
            progress.advance(size_bytes)
        _zero_old_gpt_backup(target, table, order.disk_bytes)
        for place, content in zip(places, drives, strict=True):
            target.put(place.at, content.ljust(place.size_bytes, b"\0"))
        machine.make_bootable(target, table, progress)


def _read_ahead(order: WriteImage, cluster: Cluster, progress: Progress) -> tuple[layouts.Raw | layouts.Vhd, bytes]:
    """Fetch an image's layout and the head of its disk, which a VHD may have anywhere in its file. Nothing is written."""

    def read(at: int, size_bytes: int) -> bytes:
        with closing(Reader(cluster, order.image, progress, at)) as reader:
            return reader.read(size_bytes)

    layout: layouts.Raw | layouts.Vhd
    if order.format == "vhd":
        layout = layouts.Vhd(read, order.image.size_bytes, order.disk_bytes)
    elif order.format == "raw":
        layout = layouts.Raw(order.image.size_bytes, order.disk_bytes)
    else:
        raise InstallError(f"the installer can't write an image in the format {order.format!r}")
    head = bytearray(HEAD_BYTES)
    for extent in layout.extents():
        if extent.disk_at < HEAD_BYTES:
            data = read(extent.file_at, min(extent.size_bytes, HEAD_BYTES - extent.disk_at))
            head[extent.disk_at : extent.disk_at + len(data)] = data
    return layout, bytes(head)


def _zero_old_gpt_backup(target: Drive, table: Table, image_bytes: int) -> None:
    """Zero the image's backup GPT header, unless a partition may reach it. Recovery tools would find it in mid-disk."""
    ends = [each.at + each.size_bytes for each in table.partitions() if each.at < image_bytes]
    used_bytes = max([HEAD_BYTES, *ends])
    if used_bytes <= table.old_backup_at < image_bytes:
        target.zero(table.old_backup_at, SECTOR_BYTES)


def install_node(order: InstallNode, machine: Machine, cluster: Cluster, secret: str, progress: Progress) -> None:
    """Write the node's system with this machine's settings, format the new data disks, and make the system bootable.

    The system gets `secret`, with which its first boot asks for a join token.
    """
    progress.begin("checking the disks")
    serials = [order.system_disk.serial, *(each.serial for each in order.data), *order.kept]
    if twice := [serial for serial in serials if serials.count(serial) > 1]:
        raise InstallError(f"the disk {twice[0]} is named twice")
    machine.check_for_boot(order.system_disk, SYSTEM_BYTES)
    kept = [area for serial in order.kept for area in _devices_on(machine, serial)]
    new = []
    for approval in order.data:
        disk, _areas = machine.check(approval)
        new.append(Area(0, disk.size_bytes, "ext4", uuid=str(uuid.uuid4())))
    points = mount_points(len(kept) + len(new))
    first_boot = FirstBoot(secret, cluster.servers, cluster.ca, points[: len(kept)], points[len(kept) :])
    root_uuid = str(uuid.uuid4())
    efi_serial = secrets.token_bytes(4)
    efi_uuid = efi_serial[::-1].hex("-", 2).upper()  # as blkid writes the serial number of a FAT
    files = node_files(order, first_boot, root_uuid, efi_uuid, [*kept, *new])

    with machine.overwrite(order.system_disk, progress) as target:
        layout = layouts.Raw(SYSTEM_BYTES, SYSTEM_BYTES)
        writer = streaming.Writer(target, layout.extents(), progress)
        progress.begin("writing the system", order.system.size_bytes)
        streaming.download_compressed(cluster, order.system, progress, writer)
        writer.flush()
        table = Table(bytes(writer.head), target.disk.size_bytes)
        _zero_old_gpt_backup(target, table, SYSTEM_BYTES)
        table.make_unique()
        progress.begin("setting up the system")
        *_, efi, root = table.partitions()
        _set_up(target, efi, efi_serial, root, root_uuid, files, points)
        for approval, area in zip(order.data, new, strict=True):
            with machine.overwrite(approval, progress) as data:
                progress.begin(f"formatting the disk {approval.serial}")
                run("mkfs.ext4", "-qF", "-m", "0", "-L", DATA_LABEL, "-U", area.uuid, data.disk.name)
        machine.make_bootable(target, table, progress)


def _devices_on(machine: Machine, serial: str) -> list[Area]:
    """Return the areas of a disk that hold a readable Ringstead device. Raises InstallError if there is none."""
    _, all_areas = machine.find(serial)
    areas = [area for area in all_areas if area.device not in ("", UNKNOWN_DEVICE)]
    if not areas:
        raise InstallError(f"the disk {serial} has no Ringstead device that can be kept; inspect the machine again")
    return areas


def _set_up(
    target: Drive,
    efi: Partition,
    efi_serial: bytes,
    root: Partition,
    root_uuid: str,
    files: dict[str, str],
    folders: Sequence[str],
) -> None:
    """Give the written system's two file systems their UUIDs, grow the root, and add these files and folders to it."""
    with open(target.disk.name, "r+b", buffering=0) as file:
        os.pwrite(file.fileno(), efi_serial, efi.at + _FAT16_SERIAL_AT)
    place = ("--offset", str(root.at), "--sizelimit", str(root.size_bytes))
    loop = run("losetup", "--find", "--show", *place, target.disk.name).strip()
    try:
        run("tune2fs", "-U", root_uuid, loop)
        run("resize2fs", "-f", loop)
    finally:
        run("losetup", "--detach", loop)
    with contents.mounted(target.disk, Area(root.at, root.size_bytes, "ext4"), "noinit_itable") as top:
        for folder in folders:
            (top / folder.lstrip("/")).mkdir(parents=True)
        for name, text in files.items():
            (top / name).parent.mkdir(parents=True, exist_ok=True)
            (top / name).unlink(missing_ok=True)
            (top / name).touch(0o600 if name in PRIVATE_FILES else 0o644)
            (top / name).write_text(text, encoding="utf-8")
