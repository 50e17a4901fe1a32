"""The data volume: finding, formatting, mounting and growing it.

Problem: formatting can be interrupted, and its remains look like a damaged file system that once held data.

Idea: the file system leaves out the volume's last MiB. A mark is written there before formatting, and erased before the
first mount. So a volume with the mark has never held data.

Invariant: only a volume that is blank or has its own mark is formatted.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, Literal

from scheduler.managed_databases.daemon.errors import GuestError, ProgramError
from scheduler.managed_databases.daemon.machine import Machine

MIB: Final = 1 << 20
LABEL: Final = "ringstead-data"
LABEL_AT: Final = 1144
"""The offset of the label in ext4's superblock, from the start of the device."""
SERIAL_LENGTH: Final = 20
SAMPLE_COUNT: Final = 64
SAMPLE_BYTES: Final = 64 << 10
FULL_BELOW_BYTES: Final = 32 * MIB
"""Two segments of the write-ahead log."""


def examine(device: Path, serial: str) -> Literal["blank", "ours", "foreign"]:
    """Tell whether a device is blank, has our file system, or holds something else.

    Reading a whole volume takes too long. So it is blank if it has zeros at both ends, where signatures are, and in samples
    between. A volume whose formatting was interrupted is blank too.
    """
    with device.open("rb", buffering=0) as file:
        size_bytes = file.seek(0, os.SEEK_END)
        mark = _mark(serial)
        if os.pread(file.fileno(), len(mark), size_bytes - len(mark)) == mark:
            return "blank"
        if _has_label(device):
            return "ours"
        samples = [(SAMPLE_BYTES, size_bytes // SAMPLE_COUNT * index) for index in range(1, SAMPLE_COUNT)]
        ends = [(2 * MIB, 0), (MIB, size_bytes - MIB)]
        for length, at in ends + samples:
            if os.pread(file.fileno(), length, at) != bytes(length):
                return "foreign"
    return "blank"


def _has_label(device: Path) -> bool:
    """Tell whether the device has an ext4 file system with our label."""
    with device.open("rb", buffering=0) as file:
        return os.pread(file.fileno(), 16, LABEL_AT).rstrip(b"\0") == LABEL.encode()


def _mark(serial: str) -> bytes:
    """Return the sector that stands at the end of this volume while it is being formatted."""
    return f"Ringstead is formatting {serial}".encode().ljust(512, b"\0")


def _write_end(device: Path, content: bytes) -> None:
    """Overwrite the last bytes of the device, and sync them."""
    with device.open("r+b", buffering=0) as file:
        file.seek(-len(content), os.SEEK_END)
        file.write(content)
        os.fsync(file.fileno())


def _serial(device: Path) -> str:
    """Return a virtual disk's serial number, which is the beginning of its volume's id."""
    return Path("/sys/block", device.name, "serial").read_text().strip()


def _size_bytes(device: Path) -> int:
    return int(Path("/sys/block", device.name, "size").read_text()) * 512


def _file_system_size(size_bytes: int) -> str:
    """Return the size argument for mkfs and resize2fs: the volume without its last MiB."""
    return f"{size_bytes // MIB - 1}M"


class Volume:
    """The data volume and its file system. `size_bytes` is the volume's size that the file system has grown to."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._reserve = machine.volume / "reserve"
        self._device: Path | None = None
        self.size_bytes = 0

    def find(self, volume_id: str) -> Path | None:
        """Return the volume's device, or None. Without an id, return the only one that has our file system."""
        devices = [Path("/dev", each.name) for each in Path("/sys/block").glob("vd*")]
        if volume_id:
            found = [each for each in devices if _serial(each) == volume_id[:SERIAL_LENGTH]]
        else:
            found = [each for each in devices if _has_label(each)]
        return found[0] if len(found) == 1 else None

    def mount(self, device: Path, *, may_format: bool) -> bool:
        """Check or format the device, and mount it. Returns False for a blank volume that may not be formatted.

        Raises GuestError if it holds something else.
        """
        machine = self._machine
        if not machine.volume.is_mount():
            content = examine(device, _serial(device))
            if content == "foreign":
                raise GuestError("the volume holds something other than a database's file system, and is left as it is")
            if content == "blank" and not may_format:
                return False
            if content == "blank":
                self._format(device)
            else:
                self._check(device)
            # After an error of the file system, the guest reboots and checks it.
            options = "noatime,nodev,nosuid,noinit_itable,errors=panic"
            machine.run("mount", "-t", "ext4", "-o", options, device, machine.volume, as_root=True)
        self._device = device
        return True

    def _format(self, device: Path) -> None:
        """Create the file system. The mark at the volume's end is there until that is complete."""
        size_bytes = _size_bytes(device)
        mark = _mark(_serial(device))
        _write_end(device, mark)
        # What is kept for root lets the daemon write its configuration and the log on a full disk.
        layout = ("-b", "4096", "-m", "0.5", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1")
        self._machine.run("mkfs.ext4", "-qF", "-L", LABEL, *layout, device, _file_system_size(size_bytes), as_root=True)
        _write_end(device, bytes(len(mark)))
        self.size_bytes = size_bytes

    def _check(self, device: Path) -> None:
        """Check the file system, and repair what is safe to repair. Raises ProgramError if damage remains."""
        try:
            self._machine.run("e2fsck", "-p", device, as_root=True)
        except ProgramError as error:
            if error.code not in (1, 2, 3):  # these say that it has repaired something
                raise

    def grow(self) -> None:
        """Grow the mounted file system if the volume has become larger."""
        if self._device is None:
            return
        size_bytes = _size_bytes(self._device)
        if size_bytes > self.size_bytes:
            self._machine.run("resize2fs", self._device, _file_system_size(size_bytes), as_root=True)
            self.size_bytes = size_bytes

    def usage(self) -> tuple[int, int]:
        """Return the capacity and the used bytes. The reserve counts as used also while it is released."""
        capacity, available = self._space()
        released = max(0, _reserve_bytes(capacity) - self._reserved_bytes())
        used = capacity - available + released
        return capacity, min(capacity, used)

    def keep_reserve(self, *, is_starting: bool = False) -> None:
        """Keep a file that reserves space. Release half of it when the disk is full, and take that back later.

        The first half lets archiving go on. Clients can fill it too, and crash the engine. So the other half is released
        only with `is_starting`, for the engine's recovery.
        """
        capacity, available = self._space()
        whole = _reserve_bytes(capacity)
        held = self._reserved_bytes()
        if available < FULL_BELOW_BYTES and held:
            os.truncate(self._reserve, 0 if is_starting else min(held, whole // 2))
        elif available > 3 * whole and held < whole:
            with self._reserve.open("ab") as file:
                os.posix_fallocate(file.fileno(), 0, whole)

    def _reserved_bytes(self) -> int:
        """Return how much the reserve's file holds now."""
        return self._reserve.stat().st_size if self._reserve.exists() else 0

    def _space(self) -> tuple[int, int]:
        """Return the file system's capacity, and the bytes that are available to the engine."""
        found = os.statvfs(self._machine.volume)
        return found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize


def _reserve_bytes(capacity_bytes: int) -> int:
    """Return the size of a whole reserve: 2 % of the capacity, but between 64 and 256 MiB."""
    return min(max(capacity_bytes // 50, 2 * FULL_BELOW_BYTES), 256 * MIB)
