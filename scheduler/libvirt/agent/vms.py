"""The VMs whose home this host is: a folder for each, with its record and the files that QEMU keeps for it."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final

import trio
import xxhash

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Gone, Refused
from scheduler.libvirt.agent.files import read_record, sync, write_file, write_record
from scheduler.libvirt.agent.tpm_files import TpmFiles
from scheduler.libvirt.model import Vm
from scheduler.libvirt.nvram import Nvram

_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,127}")
FOLDER_MODE: Final = 0o755
"""QEMU opens files in a VM's folder, and must not replace its record."""
_REMOVED: Final = ".removed-"
_READS_MAX: Final = 100


def checked_id(text: str) -> str:
    """An id that is safe as a file name. Raises Refused."""
    if not _ID.fullmatch(text):
        raise Refused(f"{short(text)!r} is not an id")
    return text


@dataclass(frozen=True)
class VmFiles:
    folder: Path

    @property
    def record(self) -> Path:
        """The file of the `Vm` record."""
        return self.folder / "vm.json"

    @property
    def run(self) -> Path:
        """How its guest's last run has ended."""
        return self.folder / "run.json"

    @property
    def memory(self) -> Path:
        return self.folder / "memory"

    @property
    def nvram(self) -> Path:
        """The file of UEFI variables."""
        return self.folder / "nvram"

    @property
    def rescue_nvram(self) -> Path:
        """The UEFI variables that it uses during a rescue."""
        return self.folder / "rescue-nvram"

    @property
    def console_log(self) -> Path:
        return self.folder / "console.log"

    @property
    def serial_socket(self) -> Path:
        """The socket of the VM's serial port, for hosts whose agent may not open QEMU's terminals."""
        return self.folder / "serial"

    @property
    def screen(self) -> Path:
        """The socket of its VNC server, on Xen."""
        return self.folder / "screen"

    @property
    def tpm(self) -> TpmFiles:
        return TpmFiles(self.folder / "tpm")

    def read_variables(self) -> bytes | None:
        """Read the VM's UEFI variables at one instant; None if QEMU keeps changing them. Blocks.

        QEMU writes in place, so two reads must agree. The firmware recovers from any instant, as after a power cut.
        """
        try:
            reads = (self.nvram.read_bytes() for _ in range(_READS_MAX))
            return next((first for first, second in pairwise(reads) if first == second), None)
        except FileNotFoundError:
            return b""

    def write_nvram(self, packed: bytes) -> None:
        """The reverse of `Vms.read_nvram`. A TPM is kept unless `packed` has one. Blocks. Raises Refused."""
        nvram = Nvram.unpack(packed)
        if nvram.tpm:
            self.tpm.write(nvram.tpm)
        if nvram.variables:
            write_file(self.nvram, nvram.variables, 0o660)
        else:
            self.nvram.unlink(missing_ok=True)


class Vms:
    """The records, in memory and on disk. Only this process writes them."""

    def __init__(self, folder: Path) -> None:
        """Read all VMs' records. Raises Unreadable, OSError: a host that hid a VM would let it be taken for lost."""
        self._folder = folder
        folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        for removed in folder.glob(f"{_REMOVED}*"):
            shutil.rmtree(removed)
        found = (read_record(VmFiles(each).record, Vm) for each in sorted(folder.iterdir()) if each.is_dir())
        self._records = {vm.server_id: vm for vm in found if vm is not None}
        self._nvram: dict[str, tuple[bytes, bytes]] = {}
        """By server id: the digest of its `Nvram` as last read, and that packed."""

    def __iter__(self) -> Iterator[Vm]:
        return iter(list(self._records.values()))

    def find(self, server_id: str) -> Vm | None:
        return self._records.get(server_id)

    def get(self, server_id: str) -> Vm:
        """Return a server's record. Raises Gone if it is not on this host."""
        if (vm := self.find(server_id)) is None:
            raise Gone(f"server {server_id} is not on this host")
        return vm

    def files(self, server_id: str) -> VmFiles:
        return VmFiles(self._folder / checked_id(server_id))

    def read_nvram(self, server_id: str) -> bytes:
        """Return the server's packed `Nvram`, which is then durable here.

        Each report has it, and it seldom changes. Blocks.
        """
        files, known = self.files(server_id), self._nvram.get(server_id)
        if (variables := files.read_variables()) is None:
            variables = Nvram.unpack(known[1]).variables if known else files.nvram.read_bytes()
        if not (tpm := files.tpm.read()) and known and (vm := self.find(server_id)) and vm.hardware.has_tpm:
            tpm = Nvram.unpack(known[1]).tpm  # a failed read must not erase the controller's copy
        nvram = Nvram(variables, tpm)
        digest = xxhash.xxh3_128_digest(nvram.variables) + xxhash.xxh3_128_digest(nvram.tpm)
        if known is None or known[0] != digest:
            with suppress(OSError):
                sync(files.nvram)
            known = self._nvram[server_id] = digest, nvram.pack()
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
