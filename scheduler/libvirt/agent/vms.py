"""The VMs whose home this host is: a folder for each, with its record and the files that QEMU keeps for it."""

from __future__ import annotations

import re
import shutil
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio
import xxhash

from ring.messages import short
from scheduler.drivers.hypervisor import Gone, Refused
from scheduler.libvirt.agent.files import read_record, sync, write_file, write_record
from scheduler.libvirt.model import Vm

_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,127}")
FOLDER_MODE: Final = 0o755
"""QEMU opens files in a VM's folder, and must not replace its record."""
_REMOVED: Final = ".removed-"


def checked_id(text: str) -> str:
    """An id that is safe as a file name. Raises Refused."""
    if not _ID.fullmatch(text):
        raise Refused(f"{short(text)!r} is not an id")
    return text


@dataclass(frozen=True)
class VmFiles:
    """The files of one VM."""

    folder: Path

    @property
    def record(self) -> Path:
        """Its `Vm`."""
        return self.folder / "vm.json"

    @property
    def run(self) -> Path:
        """How its guest's last run has ended."""
        return self.folder / "run.json"

    @property
    def memory(self) -> Path:
        """Its memory, while it is suspended."""
        return self.folder / "memory"

    @property
    def nvram(self) -> Path:
        """Its UEFI variables."""
        return self.folder / "nvram"

    @property
    def rescue_nvram(self) -> Path:
        """Those that it uses during a rescue."""
        return self.folder / "rescue-nvram"

    @property
    def console_log(self) -> Path:
        """What it wrote to its serial port."""
        return self.folder / "console.log"

    @property
    def serial_socket(self) -> Path:
        """Its serial port, where the agent may not open QEMU's terminals."""
        return self.folder / "serial"

    @property
    def screen(self) -> Path:
        """The socket of its VNC server, on Xen."""
        return self.folder / "screen"

    def write_nvram(self, compressed: bytes) -> None:
        """The reverse of `Vms.read_nvram`. Blocks."""
        if compressed:
            write_file(self.nvram, zlib.decompress(compressed), 0o660)
        else:
            self.nvram.unlink(missing_ok=True)


class Vms:
    """The records, in memory and on disk. Only this process writes them."""

    def __init__(self, folder: Path) -> None:
        """Reads them. Raises Unreadable, OSError: a host that hid a VM would let it be taken for lost."""
        self._folder = folder
        folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        for removed in folder.glob(f"{_REMOVED}*"):
            shutil.rmtree(removed)
        found = (read_record(VmFiles(each).record, Vm) for each in sorted(folder.iterdir()) if each.is_dir())
        self._records = {vm.server_id: vm for vm in found if vm is not None}
        self._nvram: dict[str, tuple[bytes, bytes]] = {}
        """By server id: the digest of its UEFI variables as last read, and those compressed."""

    def __iter__(self) -> Iterator[Vm]:
        return iter(list(self._records.values()))

    def find(self, server_id: str) -> Vm | None:
        """That server's VM."""
        return self._records.get(server_id)

    def get(self, server_id: str) -> Vm:
        """Raises Gone."""
        if (vm := self.find(server_id)) is None:
            raise Gone(f"server {server_id} is not on this host")
        return vm

    def files(self, server_id: str) -> VmFiles:
        """Where that server's files are, or would be."""
        return VmFiles(self._folder / checked_id(server_id))

    def read_nvram(self, server_id: str) -> bytes:
        """Its UEFI variables, compressed; empty if it has none yet. Each report has them, and they seldom change. Blocks."""
        try:
            content = self.files(server_id).nvram.read_bytes()
        except FileNotFoundError:
            return b""
        digest, known = xxhash.xxh3_128_digest(content), self._nvram.get(server_id)
        if known is None or known[0] != digest:
            known = self._nvram[server_id] = digest, zlib.compress(content, 1)
        return known[1]

    async def save(self, vm: Vm) -> Vm:
        """Write the record durably."""

        def write(files: VmFiles) -> None:
            if vm.server_id not in self._records:
                files.folder.mkdir(FOLDER_MODE, exist_ok=True)
                sync(self._folder)
            write_record(files.record, vm)

        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(write, self.files(vm.server_id))
            self._records[vm.server_id] = vm
        return vm

    async def remove(self, server_id: str) -> None:
        """Delete the record and the VM's files, in one step. Its disks are not among them."""

        def delete(folder: Path) -> None:
            removed = folder.with_name(_REMOVED + folder.name)
            shutil.rmtree(removed, ignore_errors=True)
            if folder.exists():
                folder.rename(removed)
                sync(self._folder)
                shutil.rmtree(removed, ignore_errors=True)

        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(delete, self.files(server_id).folder)
            self._records.pop(server_id, None)
            self._nvram.pop(server_id, None)
