"""One set of a VM's UEFI variables on its host. All methods block.

Problem: QEMU writes the variables in place, and libvirt 9.0 cannot have it encrypt them.

Idea: for a sealed VM, the path that QEMU opens is a link to a working file in memory. The agent seals each change that it
finds there into a durable copy. Domains look the same either way, so they move between hosts as before.

Invariants:
- A working file that the path leads to is never older than the sealed copy. Without one, the copy counts.
- A working file goes only after its content is sealed, or when it is replaced on purpose.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Final

import structlog

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.files import Unreadable, sync, write_file
from scheduler.libvirt.agent.sealer import Sealer, is_sealed
from scheduler.libvirt.agent.volatile import MEMORY, VolatileFolder

_READS_MAX: Final = 100
_LOCK: Final = threading.RLock()
"""Reports read without the server's lock, and must not seal variables that are being replaced."""
_UNSEALED: Final[dict[Path, str]] = {}
"""By the path of a sealed copy: why the last read could not bring it up to date."""

log = structlog.get_logger("scheduler.agent")


@dataclass(frozen=True)
class VariableFiles:
    path: Path
    """What QEMU opens."""
    sealer: Sealer
    volatile: VolatileFolder

    @property
    def copy(self) -> Path:
        """The sealed copy."""
        return self.path.with_name(f"{self.path.name}.sealed")

    def exist(self) -> bool:
        """Whether the VM has these variables. They are made at its first start."""
        return self.is_plain() or self._is_in_memory() or self.copy.exists()

    def is_plain(self) -> bool:
        """Whether the variables lie unencrypted on the host's drive."""
        return self.path.exists() and not self.path.is_symlink()

    def _is_in_memory(self) -> bool:
        return self.path.is_symlink() and self.volatile.exists() and self.path.exists()

    def read(self) -> bytes | None:
        """Return the variables at one instant, and seal them if they are new. Raises Refused, OSError.

        Empty if there are none, and None if QEMU keeps changing them.
        """
        with _LOCK:
            if self.is_plain():
                return self._read_working()
            if not self._is_in_memory():
                return self._read_copy()
            if found := self._read_working():
                try:
                    self._keep(found)
                except (OSError, Refused) as error:  # the next read tries again
                    if self.copy not in _UNSEALED:
                        log.warning("changed UEFI variables are only in memory", file=str(self.copy), reason=str(error))
                    _UNSEALED[self.copy] = str(error)
                else:
                    _UNSEALED.pop(self.copy, None)
            return found

    def problem(self, *, is_in_use: bool) -> str:
        """Say why the guest's changes are not durable, as of the last `read`; empty if they are. Raises OSError.

        `is_in_use` says that a domain has these variables open.
        """
        with _LOCK:
            if self._is_in_memory():
                reason = _UNSEALED.get(self.copy)
                return f"changes are only in memory, because they can't be sealed: {reason}" if reason else ""
            if is_in_use and self.path.is_symlink():
                return f"changes are lost, because their file in {MEMORY} was deleted; stop and start the server"
            return ""

    def _read_working(self) -> bytes | None:
        """Read until two reads agree. The firmware recovers from any instant, as after a power cut."""
        reads = (self.path.read_bytes() for _ in range(_READS_MAX))
        return next((first for first, second in pairwise(reads) if first == second), None)

    def _read_copy(self) -> bytes:
        try:
            stored = self.copy.read_bytes()
        except FileNotFoundError:
            return b""
        if not is_sealed(stored):
            raise Unreadable(f"{self.copy} is damaged; restore a backup of its server, or revert to a snapshot")
        return self.sealer.unseal(stored, self.copy)

    def _keep(self, variables: bytes) -> None:
        with suppress(OSError, Refused):
            if variables == self._read_copy():
                return
        self._write_copy(variables)

    def _write_copy(self, variables: bytes) -> None:
        if not is_sealed(stored := self.sealer.seal(variables)):
            raise Refused(f"{self.sealer.marker} is missing, so UEFI variables cannot be sealed")
        write_file(self.copy, stored, 0o600)

    def write(self, variables: bytes) -> None:
        """Replace the variables, or remove them, while the VM has no domain. Raises Refused, OSError."""
        with _LOCK:
            if not variables:
                self.copy.unlink(missing_ok=True)
                self._drop_working()
            elif self.sealer.master_id():
                self._write_copy(variables)
                self._drop_working()  # until here, the old variables count
            else:
                write_file(self.path, variables, 0o660)

    def _drop_working(self) -> None:
        is_in_memory = self._is_in_memory()
        if is_in_memory or os.path.lexists(self.path):
            self.path.unlink()
            sync(self.path.parent)
        if is_in_memory:
            (self.volatile.link / self.path.name).unlink()

    def seal(self, *, is_idle: bool) -> None:
        """Bring the copy under the current master key. Without a domain, a plain file becomes that copy."""
        with _LOCK:
            if is_idle and self.is_plain():
                self.write(self.path.read_bytes())
            self.sealer.reseal(self.copy)

    def open(self, group: int | None) -> None:
        """Give a sealed VM's next domain its working file, if it has variables. Raises Refused, OSError.

        `group` may use the file besides the agent; see `variables_group`. The volatile folder must exist.
        """
        with _LOCK:
            self.seal(is_idle=True)
            if self._is_in_memory():
                return
            self.path.unlink(missing_ok=True)
            if not (variables := self._read_copy()):
                return
            working = self.volatile.link / self.path.name
            write_file(working, variables, 0o600)
            if group is not None:
                with suppress(PermissionError):  # a QEMU that runs as root needs no group
                    os.chown(working, -1, group)
                    working.chmod(0o660)
            self.path.symlink_to(working.relative_to(self.path.parent))
