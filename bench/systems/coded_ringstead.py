"""Ringstead on six devices in three zones, with 4+2 as its default policy.

It reads the devices' directories to see which fragments they hold, so that a benchmark need not take that on trust.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from bench.systems.ringstead import Ringstead
from storage_node.wire.operations import Space

DATA_COUNT: Final = 4
WIDTH: Final = 6


class StoredFragment(NamedTuple):
    """A fragment on a device."""

    key: bytes
    """Ends with the names of its object's container and of its object."""
    timestamp: int
    number: int
    """Its index in the body. Those below DATA_COUNT hold data, the others parity."""
    size_bytes: int


class CodedRingstead(Ringstead):
    """A cluster of ours whose buckets are erasure-coded."""

    name = "ringstead-4+2"
    answers_when = "6 of 6 fragments, 2 of 3 records and 2 of 3 listing rows are fdatasynced"
    coded = True

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, "--zones", "3", "--devices-per-zone", "2", "--workers", "2")

    def start(self) -> None:
        """See System."""
        new = not self.data.exists()
        super().start()
        if new:
            self._ask("wait", within_s=55.0)
            self.command("storage-policy", "create", "coded", "--ec", "4+2", "--default")

    def fragments(self, device: str) -> list[StoredFragment]:
        """All that a device holds; none while it can't be read."""
        entries = self.entries(device, Space.FRAGMENT)
        return [StoredFragment(key, entry.timestamp, hash_[-1], entry.size_bytes) for hash_, key, entry in entries]

    @contextmanager
    def without(self, devices: Sequence[str]) -> Iterator[None]:
        """These devices are gone within the block. Their directories go too, because proxies read those directly."""
        for device in devices:
            self._ask("hold", name=self._process_of(device), signal="SIGTERM")
            (self.devices_dir / device).rename(self.folder / device)
        try:
            yield
        finally:
            for device in devices:
                (self.folder / device).rename(self.devices_dir / device)
                self._ask("release", name=self._process_of(device))
            self._ask("wait", within_s=55.0)
