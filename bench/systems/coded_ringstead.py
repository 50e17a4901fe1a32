"""Ringstead on six devices in three zones, with 4+2 as its default policy.

It reads the devices' directories to see which fragments they hold, so that a benchmark need not take that on trust.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.systems.base import SystemFailed
from bench.systems.ringstead import Ringstead
from ringstead.processes.control import ask, control_path
from storage_node.device.device import Device
from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import LIST_ROWS_MAX, FoundEntries, ListEntries, ObjectEntry, Space, Status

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
        self.devices_dir = self.data / "devices"

    def start(self) -> None:
        """See System."""
        new = not self.data.exists()
        super().start()
        if new:
            self._ask("wait", within_s=55.0)
            self.command("storage-policy", "create", "coded", "--ec", "4+2", "--default")

    @property
    def devices(self) -> list[str]:
        """Their names. The first two are one zone."""
        return sorted(path.name for path in self.devices_dir.iterdir())

    def fragments(self, device: str) -> list[StoredFragment]:
        """All that a device holds; none while it can't be read."""
        found, start = [], b""
        with closing(LocalReader(self.devices_dir / device)) as reader:
            while True:
                page = reader.read(ListEntries(Space.FRAGMENT, start, None, LIST_ROWS_MAX))
                if not isinstance(page, FoundEntries) or page.status != Status.FOUND:
                    return []
                found += [
                    StoredFragment(key, entry.timestamp, hash_[-1], entry.size_bytes)
                    for hash_, key, entry in page.entries
                    if isinstance(entry, ObjectEntry) and hash_ != start
                ]
                if not page.truncated:
                    return found
                start = page.entries[-1].hash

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

    def wipe(self, device: str) -> None:
        """Replace a device's disk by an empty one."""
        self._ask("hold", name=self._process_of(device), signal="SIGKILL")
        shutil.rmtree(self.devices_dir / device)
        Device.create(self.devices_dir / device, device, replacement=True)
        self._ask("release", name=self._process_of(device))
        self._ask("wait", within_s=55.0)

    def rebuilder(self) -> dict[str, Any]:
        """The statistics of that daemon."""
        daemons = ask(control_path(self.data / "run", "daemons"), "status", timeout_s=60.0)["daemons"]
        return dict(daemons["rebuilder"]["statistics"])

    def _process_of(self, device: str) -> str:
        for service in self._ask("status")["services"]:
            if service["kind"] == "storage" and str(service["name"]).endswith(device):
                return str(service["name"])
        raise SystemFailed(f"{self.name}: no process serves {device}")
