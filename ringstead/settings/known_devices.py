"""The record of the devices that have existed on this machine.

Problem: an empty folder looks the same for a device that never existed and for one whose disk was replaced, or is not
mounted. Only the first is known to lack nothing that was acknowledged.

Idea: `known-devices/` beside the ring has an empty file for each device that was ever made or opened. It is not on the
device's disk, so it stays when that goes. A later device of a recorded name is a replacement (ring/lost.py).

Rejected: recording the device's uuid. The former disk must be able to come back in the place of its replacement.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ring.durable import sync_directory

FOLDER_NAME: Final = "known-devices"


class KnownDevices:
    """The record of one node. Several nodes on one machine can share a ring file. Methods raise OSError."""

    def __init__(self, ring_file: Path, node: str) -> None:
        self.folder = ring_file.with_name(FOLDER_NAME)
        self._node = node

    def __contains__(self, name: str) -> bool:
        return self._file(name).exists()

    def add(self, name: str) -> None:
        """Record a device durably."""
        if name not in self:
            self.folder.mkdir(exist_ok=True)
            self._file(name).touch()
            sync_directory(self.folder)
            sync_directory(self.folder.parent)

    def remove(self, name: str) -> None:
        """Forget a device that has left the ring."""
        self._file(name).unlink(missing_ok=True)

    def _file(self, name: str) -> Path:
        return self.folder / f"{name}@{self._node}"
