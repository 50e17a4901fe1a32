"""The state of one VM's TPM on its host. All methods block.

Problem: swtpm runs as another user and replaces its file without a sync, so a power cut can tear it. Without a file it
makes a new TPM.

Idea: swtpm gets a working folder that anybody may write to, inside one that only the agent may enter. Each whole state that
the agent finds there goes into a synced copy with a checksum.

Invariants:
- A whole working file is never older than the copy, also after a power cut.
- Each swtpm has a new working folder, so one that is slow to end cannot overwrite a later state.
"""

from __future__ import annotations

import os
import shutil
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.files import sync, write_file
from scheduler.libvirt.agent.tpm_launcher import INITIAL_NAME, STATE_NAME
from scheduler.libvirt.nvram import TPM_BYTES_MAX, Nvram, is_whole_tpm

_LOCK: Final = threading.RLock()
"""Reports read without the server's lock, and must not copy a state that is being replaced."""

log = structlog.get_logger("scheduler.agent")


@dataclass(frozen=True)
class TpmFiles:
    folder: Path

    @property
    def working(self) -> Path:
        """The file that swtpm writes."""
        return self.folder / "working" / STATE_NAME

    @property
    def copy(self) -> Path:
        """The last whole state, as a packed `Nvram`."""
        return self.folder / "state"

    def read(self) -> bytes:
        """The newest whole state; empty if there is none. Raises OSError if the working file cannot be read."""
        if not self.folder.exists():
            return b""
        with _LOCK:
            return self._read_newest()

    def _read_newest(self) -> bytes:
        copied = self._read_copy()
        # A guest may have broken into its swtpm, and left a link or a pipe.
        if self.working.is_symlink() or not self.working.is_file():
            return copied
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(self.working, "rb", opener=lambda path, _: os.open(path, flags)) as file:
            if (found := file.read(TPM_BYTES_MAX + 1) or b"") == copied or not is_whole_tpm(found):
                return copied
            with suppress(OSError):  # the disk may be too full for the copy
                os.fsync(file.fileno())
                sync(self.working.parent)
                write_file(self.copy, Nvram(tpm=found).pack(), 0o600)
            return found

    def _read_copy(self) -> bytes:
        try:
            return Nvram.unpack(self.copy.read_bytes()).tpm
        except (OSError, Refused):
            return b""

    def write(self, state: bytes) -> None:
        """Replace the state, while the VM has no domain. Raises OSError."""
        assert is_whole_tpm(state)
        with _LOCK:
            self.folder.mkdir(0o700, exist_ok=True)
            sync(self.folder.parent)
            try:
                present = self.read()
            except OSError:  # a restore is the remedy for that
                present = self._read_copy()
            if present:  # a crash or a full disk below must not lose it
                write_file(self.copy, Nvram(tpm=present).pack(), 0o600)
            with suppress(FileNotFoundError):
                shutil.rmtree(self.working.parent)
            sync(self.folder)
            if state != present:
                write_file(self.copy, Nvram(tpm=state).pack(), 0o600)

    def prepare(self) -> bool:
        """Make a new working folder with the state. False if there is no state. Raises OSError."""
        with _LOCK:
            if not (state := self.read()):
                return False
            if self.working.is_file() and self.working.stat().st_size != len(state):
                log.warning("a TPM's file is torn, so its last whole state is used", file=str(self.working))
            self.write(state)
            self.working.parent.mkdir()
            (initial := self.working.with_name(INITIAL_NAME)).write_bytes(state)
            initial.chmod(0o644)
            self.working.parent.chmod(0o777)
            return True

    def remove(self) -> None:
        """Delete the state. Raises OSError."""
        with _LOCK, suppress(FileNotFoundError):
            shutil.rmtree(self.folder)
