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
"""In ext4's superblock."""
SERIAL_LENGTH: Final = 20
SAMPLE_COUNT, SAMPLE_BYTES = 64, 64 << 10
FULL_BELOW_BYTES: Final = 32 * MIB
"""Two segments of the write-ahead log."""


def examine(device: Path, serial: str) -> Literal["blank", "ours", "foreign"]:
    """Reading a whole volume takes too long. Blank are zeros at both ends, where signatures are, and in samples between."""
    with device.open("rb", buffering=0) as file:
        size_bytes, mark = file.seek(0, os.SEEK_END), _mark(serial)
        if os.pread(file.fileno(), len(mark), size_bytes - len(mark)) == mark:
            return "blank"
        if _has_label(device):
            return "ours"
        samples = [(SAMPLE_BYTES, size_bytes // SAMPLE_COUNT * index) for index in range(1, SAMPLE_COUNT)]
        for length, at in ((2 * MIB, 0), (MIB, size_bytes - MIB), *samples):
            if os.pread(file.fileno(), length, at) != bytes(length):
                return "foreign"
    return "blank"


def _has_label(device: Path) -> bool:
    with device.open("rb", buffering=0) as file:
        return os.pread(file.fileno(), 16, LABEL_AT).rstrip(b"\0") == LABEL.encode()


def _mark(serial: str) -> bytes:
    return f"Ringstead is formatting {serial}".encode().ljust(512, b"\0")


def _write_end(device: Path, content: bytes) -> None:
    with device.open("r+b", buffering=0) as file:
        file.seek(-len(content), os.SEEK_END)
        file.write(content)
        os.fsync(file.fileno())


def _serial(device: Path) -> str:
    return Path("/sys/block", device.name, "serial").read_text().strip()


def _size_bytes(device: Path) -> int:
    return int(Path("/sys/block", device.name, "size").read_text()) * 512


def _file_system_size(size_bytes: int) -> str:
    return f"{size_bytes // MIB - 1}M"


class Volume:
    """`size_bytes` is the volume's size that the file system has grown to."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._reserve = machine.volume / "reserve"
        self._device: Path | None = None
        self.size_bytes = 0

    def find(self, volume_id: str) -> Path | None:
        """The volume's device. Without an id, the only one that has our file system."""
        devices = [Path("/dev", each.name) for each in Path("/sys/block").glob("vd*")]
        if volume_id:
            found = [each for each in devices if _serial(each) == volume_id[:SERIAL_LENGTH]]
        else:
            found = [each for each in devices if _has_label(each)]
        return found[0] if len(found) == 1 else None

    def mount(self, device: Path, *, may_format: bool) -> bool:
        """Returns False for a blank volume that stays blank."""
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
        size_bytes, mark = _size_bytes(device), _mark(_serial(device))
        _write_end(device, mark)
        # What is kept for root lets the daemon write its configuration and the log on a full disk.
        layout = ("-b", "4096", "-m", "0.5", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1")
        self._machine.run("mkfs.ext4", "-qF", "-L", LABEL, *layout, device, _file_system_size(size_bytes), as_root=True)
        _write_end(device, bytes(len(mark)))
        self.size_bytes = size_bytes

    def _check(self, device: Path) -> None:
        try:
            self._machine.run("e2fsck", "-p", device, as_root=True)
        except ProgramError as error:
            if error.code not in (1, 2, 3):  # these say that it has repaired something
                raise

    def grow(self) -> None:
        if self._device and (size_bytes := _size_bytes(self._device)) > self.size_bytes:
            self._machine.run("resize2fs", self._device, _file_system_size(size_bytes), as_root=True)
            self.size_bytes = size_bytes

    def usage(self) -> tuple[int, int]:
        """The capacity and the used bytes. The reserve counts as used also while it is released."""
        capacity, available = self._space()
        return capacity, min(capacity, capacity - available + max(0, _reserve_bytes(capacity) - self._reserved_bytes()))

    def keep_reserve(self, *, is_starting: bool = False) -> None:
        """Releases half of the reserve when the disk is full, so that archiving goes on, and takes it back later.

        Clients can fill that half too, and crash the engine. The other half is for its recovery.
        """
        capacity, available = self._space()
        whole, held = _reserve_bytes(capacity), self._reserved_bytes()
        if available < FULL_BELOW_BYTES and held:
            os.truncate(self._reserve, 0 if is_starting else min(held, whole // 2))
        elif available > 3 * whole and held < whole:
            with self._reserve.open("ab") as file:
                os.posix_fallocate(file.fileno(), 0, whole)

    def _reserved_bytes(self) -> int:
        return self._reserve.stat().st_size if self._reserve.exists() else 0

    def _space(self) -> tuple[int, int]:
        found = os.statvfs(self._machine.volume)
        return found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize


def _reserve_bytes(capacity_bytes: int) -> int:
    return min(max(capacity_bytes // 50, 2 * FULL_BELOW_BYTES), 256 * MIB)
