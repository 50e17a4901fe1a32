"""The VMs whose home this host is: a folder for each, with its record and the files that QEMU keeps for it."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import trio
import xxhash

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Gone, Refused
from scheduler.libvirt.agent.files import read_record, sync, write_file, write_record
from scheduler.libvirt.agent.sealer import Keyring, Sealer
from scheduler.libvirt.agent.tpm_files import TpmFiles
from scheduler.libvirt.agent.variable_files import VariableFiles
from scheduler.libvirt.agent.volatile import VolatileFolder
from scheduler.libvirt.master_keys import LoadMasterKeys, no_master_keys
from scheduler.libvirt.model import Vm
from scheduler.libvirt.nvram import Nvram

_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,127}")
FOLDER_MODE: Final = 0o755
"""QEMU opens files in a VM's folder, and must not replace its record."""
_REMOVED: Final = ".removed-"
_LOG: Final = "console.log"


def checked_id(text: str) -> str:
    """An id that is safe as a file name. Raises Refused."""
    if not _ID.fullmatch(text):
        raise Refused(f"{short(text)!r} is not an id")
    return text


@dataclass(frozen=True)
class VmFiles:
    folder: Path
    keyring: Keyring = field(default_factory=Keyring)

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
        """The log that libvirt writes. That of a sealed VM is in memory."""
        return self.volatile.link / _LOG if (self.folder / _LOG).is_symlink() else self.folder / _LOG

    @property
    def serial_socket(self) -> Path:
        """The socket of the VM's serial port, for hosts whose agent may not open QEMU's terminals."""
        return self.folder / "serial"

    @property
    def screen(self) -> Path:
        """The socket of its VNC server, on Xen."""
        return self.folder / "screen"

    @property
    def sealer(self) -> Sealer:
        return Sealer(self.folder / "master-id", self.keyring)

    @property
    def volatile(self) -> VolatileFolder:
        return VolatileFolder(self.folder / "volatile")

    @property
    def tpm(self) -> TpmFiles:
        return TpmFiles(self.folder / "tpm", self.sealer)

    @property
    def variables(self) -> VariableFiles:
        return VariableFiles(self.nvram, self.sealer, self.volatile)

    @property
    def rescue_variables(self) -> VariableFiles:
        return VariableFiles(self.rescue_nvram, self.sealer, self.volatile)

    def plain(self) -> tuple[str, ...]:
        """Name what the folder has of the guest unencrypted, apart from the record. Blocks. Raises OSError."""
        found = {
            "UEFI variables": self.variables.is_plain() or self.rescue_variables.is_plain(),
            "TPM state": self.tpm.is_plain(),
            "console log": bool(self._plain_logs()),
            "saved memory": self.memory.exists(),
        }
        return tuple(name for name, is_plain in found.items() if is_plain)

    def _plain_logs(self) -> list[Path]:
        return [path for path in self.folder.glob(f"{_LOG}*") if not path.is_symlink()]

    def seal(self, *, is_idle: bool) -> None:
        """Bring a sealed VM's files under its master key. Blocks. Raises Refused, OSError.

        Those that QEMU, swtpm and libvirt write are converted only if `is_idle`, which says that it has no domain.
        """
        if is_idle:
            self._move_logs()
        for files in (self.variables, self.rescue_variables, self.tpm):
            files.seal(is_idle=is_idle)
        if is_idle:  # a crash leaves these behind
            for pattern in (".nvram.????????.partial", ".vm.json.*.partial", "memory.used"):
                for path in self.folder.glob(pattern):
                    path.unlink(missing_ok=True)

    def _move_logs(self) -> None:
        self.volatile.create()
        for path in self._plain_logs():
            if os.access(path, os.R_OK):  # virtlogd rolls over to files of root's
                write_file(self.volatile.link / path.name, path.read_bytes(), 0o600)
            path.unlink()
        if not (link := self.folder / _LOG).is_symlink():
            link.symlink_to(Path(self.volatile.link.name, _LOG))

    def write_nvram(self, packed: bytes) -> None:
        """The reverse of `Vms.read_nvram`. A TPM is kept unless `packed` has one. Blocks. Raises Refused."""
        nvram = Nvram.unpack(packed)
        if nvram.tpm:
            self.tpm.write(nvram.tpm)
        self.variables.write(nvram.variables)

    def read_record(self) -> Vm | None:
        """Read the record, and unseal its snapshots' `nvram`. Blocks. Raises Refused, OSError."""
        if (vm := read_record(self.record, Vm)) is None:
            return None
        return _with_snapshots_nvram(vm, lambda stored: self.sealer.unseal(stored, self.record))

    def write_record(self, vm: Vm) -> None:
        """The reverse of `read_record`."""
        write_record(self.record, _with_snapshots_nvram(vm, self.sealer.seal))

    def is_record_current(self) -> bool:
        """Whether the record has its snapshots' `nvram` under the VM's master key. Blocks. Raises Refused, OSError."""
        vm = read_record(self.record, Vm)
        return vm is None or all(self.sealer.is_current(each.nvram) for each in vm.snapshots)


def _with_snapshots_nvram(vm: Vm, convert: Callable[[bytes], bytes]) -> Vm:
    return replace(vm, snapshots=tuple(replace(each, nvram=convert(each.nvram)) for each in vm.snapshots))


class Vms:
    """The records, in memory and on disk. Only this process writes them."""

    def __init__(self, folder: Path, load_master_keys: LoadMasterKeys = no_master_keys) -> None:
        """Read all VMs' records. Raises Refused, OSError: a host that hid a VM would let it be taken for lost."""
        self._folder = folder
        self._keyring = Keyring(load_master_keys)
        folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        for removed in folder.glob(f"{_REMOVED}*"):
            VmFiles(removed).volatile.remove()
            shutil.rmtree(removed)
        found = (VmFiles(each, self._keyring).read_record() for each in sorted(folder.iterdir()) if each.is_dir())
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
        return VmFiles(self._folder / checked_id(server_id), self._keyring)

    def read_nvram(self, server_id: str) -> bytes:
        """Return the server's packed `Nvram`, which is then durable here.

        Each report has it, and it seldom changes. Blocks. Raises Refused, OSError.
        """
        files, known = self.files(server_id), self._nvram.get(server_id)
        if (variables := files.variables.read()) is None:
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
            files.write_record(vm)

        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(write, self.files(vm.server_id))
            self._records[vm.server_id] = vm
        return vm

    async def seal(self, server_id: str, *, is_idle: bool) -> None:
        """Do `VmFiles.seal`, and the same for the record. The caller holds the server's lock."""
        files = self.files(server_id)
        await trio.to_thread.run_sync(lambda: files.seal(is_idle=is_idle))
        vm = self.find(server_id)
        if vm is not None and vm.snapshots and not await trio.to_thread.run_sync(files.is_record_current):
            await self.save(vm)

    async def remove(self, server_id: str) -> None:
        """Delete the record and the VM's files, in one step. Its disks are not among them."""

        def delete(folder: Path) -> None:
            removed = folder.with_name(_REMOVED + folder.name)
            shutil.rmtree(removed, ignore_errors=True)
            if folder.exists():
                folder.rename(removed)
                sync(self._folder)
                VmFiles(removed).volatile.remove()
                shutil.rmtree(removed, ignore_errors=True)

        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(delete, self.files(server_id).folder)
            self._records.pop(server_id, None)
            self._nvram.pop(server_id, None)
