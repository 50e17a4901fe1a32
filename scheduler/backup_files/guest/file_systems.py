"""Finds the file systems of a backup's disks, and mounts them.

Problem: the disks are read-only, but replaying a journal writes, and so does activating a thin pool of LVM.

Idea: a partition is used through a snapshot of the device mapper, whose changes are in the reader's memory. So the host
stores nothing, and the memory bounds it. A file system is mounted at its first use, because mounting fetches blocks.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from typing import Final

from scheduler.backup_files.guest.protocol import ENTRIES_MAX, SERIAL_PREFIX

SECTOR_BYTES: Final = 512
OVERLAY_BYTES: Final = 1 << 30
"""The size of each overlay's sparse file. The size of /overlays limits their sum."""
_INSTEAD: Final = "restore the disk as a new volume"
_OPTIONS: Final = {
    "ext2": "",
    "ext3": "",
    "ext4": "",
    "xfs": ",nouuid",
    "btrfs": ",subvolid=5",
    "vfat": ",utf8,tz=UTC,fmask=133,dmask=022",
    "exfat": ",fmask=133,dmask=022",
    "ntfs": ",fmask=133,dmask=022",
}
_UNREADABLE: Final = {
    "crypto_LUKS": f"it is encrypted with LUKS; {_INSTEAD}, and unlock it in a server",
    "BitLocker": f"it is encrypted with BitLocker; {_INSTEAD}, and unlock it in a server",
    "swap": "it is swap space, which has no files",
    "": "it has no known file system",
}
_LVM_SETTINGS: Final = (
    'devices { filter=["a|^/dev/mapper/overlay[.]|", "r|.*|"] hints="none"'
    " obtain_device_list_from_udev=0 use_devicesfile=0 }"
    " activation { udev_sync=0 udev_rules=0 monitoring=0 } backup { backup=0 archive=0 }"
    ' global { thin_check_executable="" cache_check_executable="" event_activation=0 }'
)
_ENVIRONMENT: Final = {"PATH": "/usr/sbin:/usr/bin", "DM_DISABLE_UDEV": "1"}
"""There is no udev, so the device mapper's tools must make the device files."""
_NTFS_UNCLEAN: Final = (14, 15)
"""The exit codes of `ntfs-3g.probe` for a volume that Windows had in use. Since Windows 8, it counts as hibernated."""


class ReadError(Exception):
    """The backup's: something in it can't be read. The text is for the user."""


def run(*command: str) -> str:
    """Run a program and return its output. Raises ReadError with the last line of its errors."""
    done = _try(*command)
    if done.returncode:
        lines = done.stderr.strip().splitlines() or [f"{command[0]} ended with code {done.returncode}"]
        raise ReadError(lines[-1].strip())
    return done.stdout


def _try(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        env=_ENVIRONMENT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="surrogateescape",
        check=False,
    )


def _read(path: str) -> str:
    with open(path) as file:
        return file.read().strip()


class FileSystem:
    """What is on a disk, a partition or a logical volume. `disk_number` counts from 1, and is 0 for a logical volume."""

    def __init__(self, name: str, device: str, size_bytes: int, disk_number: int) -> None:
        self.name = name
        self.size_bytes = size_bytes
        self.disk_number = disk_number
        self.further: list[FileSystem] = []
        """The other devices of a Btrfs."""
        self.twins: list[FileSystem] = []
        """The other copies of a Btrfs, such as snapshots of its logical volume. Linux can't tell them from it."""
        self.warning = ""
        """Why its files may be out of date, once it is mounted."""
        self._device = device
        self._is_writable = not disk_number
        self._folder = ""
        found = _probe(device) if device else {}
        self.kind = found.get("ID_FS_TYPE", "")
        self.label = found.get("ID_FS_LABEL", "")
        self.uuid = found.get("ID_FS_UUID", "")
        self.device_uuid = found.get("ID_FS_UUID_SUB", "")
        self.has_partitions = "ID_PART_TABLE_TYPE" in found
        self.problem = "" if self.kind in _OPTIONS else _UNREADABLE.get(self.kind, f"it is not supported; {_INSTEAD}")

    def writable_device(self) -> str:
        """Return a device with its content that takes writes. Raises ReadError."""
        if not self._is_writable:
            self._device = _overlay(self.name, self._device, self.size_bytes)
            self._is_writable = True
        return self._device

    def folder(self) -> str:
        """Return where it is mounted, and mount it if it is not. Raises ReadError."""
        if not self._folder and not self.problem:
            try:
                self._folder = self._mount()
            except ReadError as error:
                self.problem = f"it can't be mounted ({error}); {_INSTEAD}"
        if self.problem:
            raise ReadError(f"/{self.name}: {self.problem}")
        return self._folder

    def unmount(self) -> None:
        """Unmount it until its next use. Raises ReadError."""
        if self._folder:
            run("/busybox", "umount", self._folder)
            self._folder = ""

    def _mount(self) -> str:
        """Mount it read-only, which replays its journal, and return the folder."""
        folder = f"/mnt/{self.name}"
        os.makedirs(folder, exist_ok=True)
        device = self.writable_device()
        options = "ro,nodev,nosuid,noexec" + _OPTIONS[self.kind]
        if self.kind == "ntfs":
            run("modprobe", "fuse")
            if not _replay_ntfs_log(device):
                self.warning = f"the log of /{self.name} could not be replayed, so its latest changes may be missing"
            run("ntfs-3g", "-o", options, device, folder)
            return folder
        options += "".join(f",device={each.writable_device()}" for each in self.further)
        for twin in self.twins:
            twin.unmount()
        run("dmesg", "-c")
        if _try("mount", "-t", self.kind, "-o", options, device, folder).returncode:
            raise ReadError(_kernel_complaint())
        return folder


def _replay_ntfs_log(device: str) -> bool:
    """Apply an NTFS's log, which ntfs-3g itself ignores. Return False if that fails."""
    if _try("ntfs-3g.probe", "--readwrite", device).returncode not in _NTFS_UNCLEAN:
        return True
    return not _try("ntfsrecover", "--sync", "--kill-fast-restart", device).returncode


def _kernel_complaint() -> str:
    """Return the kernel's first warning since its log was cleared. `mount` only says that an argument is invalid."""
    found = re.search(r"^<[0-4]>(?:\[[ \d.]+\] )?(.+)$", run("dmesg", "-r"), re.MULTILINE)
    return found[1] if found else "it is damaged"


def _probe(device: str) -> dict[str, str]:
    """Return what `blkid` finds on a device."""
    lines = _try("blkid", "-p", "-o", "udev", device).stdout.splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line)


def _overlay(name: str, device: str, size_bytes: int) -> str:
    """Put a snapshot in memory over a read-only device, and return the snapshot's device."""
    with open(f"/overlays/{name}", "wb") as file:
        file.truncate(OVERLAY_BYTES)
    changes = run("losetup", "--find", "--show", f"/overlays/{name}").strip()
    table = f"0 {size_bytes // SECTOR_BYTES} snapshot {device} {changes} N 8"
    run("dmsetup", "create", f"overlay.{name}", "--table", table)
    return f"/dev/mapper/overlay.{name}"


def find_all() -> dict[str, FileSystem]:
    """Return the file systems of all disks by name, in the order of the disks. Logical volumes come last."""
    disks = [name for name in os.listdir("/sys/block") if name.startswith("vd")]
    numbers = {int(_read(f"/sys/block/{disk}/serial").removeprefix(SERIAL_PREFIX)): disk for disk in disks}
    found = [each for number, disk in sorted(numbers.items()) for each in _of_disk(disk, number)]
    physical = [each for each in found if each.kind == "LVM2_member"]
    logical = _logical_volumes(physical) if physical else []
    for each in physical:
        each.problem = "LVM has no logical volume on it that can be read"
    found = [each for each in found if not (logical and each in physical)] + logical
    return {each.name: each for each in _with_btrfs_joined(found)[:ENTRIES_MAX]}


def _of_disk(disk: str, number: int) -> list[FileSystem]:
    """Return the disk's partitions, or the disk itself if it has none."""

    def size_bytes(path: str) -> int:
        return int(_read(f"/sys/block/{path}/size")) * SECTOR_BYTES

    name = f"{SERIAL_PREFIX}{number}"
    whole = FileSystem(name, f"/dev/{disk}", size_bytes(disk), number)
    if whole.kind and not whole.has_partitions:  # the kernel can take a boot sector's code for partitions
        return [whole]
    places = sorted(int(each.removeprefix(disk)) for each in os.listdir(f"/sys/block/{disk}") if each.startswith(disk))
    sizes = {place: size_bytes(f"{disk}/{disk}{place}") for place in places}
    partitions = [
        FileSystem(f"{name}-part{place}", f"/dev/{disk}{place}", size, number)
        for place, size in sizes.items()
        if size > 2 * SECTOR_BYTES  # an extended partition appears as two sectors
    ]
    return partitions or [whole]


def _logical_volumes(physical: list[FileSystem]) -> list[FileSystem]:
    """Activate the volume groups on these devices, and return their logical volumes."""
    for each in physical:
        each.writable_device()
    options = ("--config", _LVM_SETTINGS)
    _try("lvm", "vgchange", "--activate", "y", "--ignoreactivationskip", *options)
    columns = "vg_name,lv_name,lv_dm_path,lv_size,lv_layout,lv_active,lv_health_status"
    report = _try("lvm", "lvs", "--reportformat", "json", "--units", "b", "--nosuffix", "-o", columns, *options)
    rows = json.loads(report.stdout)["report"][0]["lv"] if report.stdout.strip() else []
    found = []
    for row in (each for each in rows if "pool" not in each["lv_layout"]):
        device = row["lv_dm_path"] if row["lv_active"] == "active" else ""
        # As in /dev/mapper, a hyphen inside a name is doubled. So two volumes never get the same name.
        volume = FileSystem(f"lvm-{os.path.basename(row['lv_dm_path'])}", device, int(row["lv_size"]), 0)
        if not device and row["lv_health_status"] == "partial":
            volume.problem = "a part of it is on a disk that is not in this backup"
        elif not device:
            volume.problem = f"LVM can't activate it; {_INSTEAD}"
        found.append(volume)
    return found


def _with_btrfs_joined(found: list[FileSystem]) -> list[FileSystem]:
    """Return the list with only the first device of each Btrfs, which gets the others as `further`.

    Copies of one device stay separate, as `twins`.
    """
    by_uuid: dict[str, list[FileSystem]] = {}
    for each in found:
        if each.kind == "btrfs":
            by_uuid.setdefault(each.uuid, []).append(each)
    for devices in by_uuid.values():
        distinct_count = len({each.device_uuid for each in devices})
        if distinct_count == len(devices):
            devices[0].further = devices[1:]
        elif distinct_count == 1:
            for each in devices:
                each.twins = [other for other in devices if other is not each]
        else:  # nothing tells which of them belong together
            for each in devices:
                each.problem = f"it is a part of a Btrfs of which the backup has several copies; {_INSTEAD}"
    further = {other for each in found for other in each.further}
    return [each for each in found if each not in further]
