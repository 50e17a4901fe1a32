"""The state of one VM's TPM on its host. All methods block.

Problem: swtpm runs as another user and replaces its file without a sync, so a power cut can tear it. Without a file it
makes a new TPM.

Idea: swtpm gets a working folder that anybody may write to, inside one that only the agent may enter. Each whole state that
the agent finds there goes into a synced copy with a checksum. For a sealed VM that copy is sealed, and swtpm encrypts
the working file with a key that is new at each start.

Invariants:
- A whole working file is never older than the copy, also after a power cut.
- Each swtpm has a new working folder, so one that is slow to end cannot overwrite a later state.
- A key is durable before its working folder exists, and goes after it. A missing key is an error, never a torn file.
- Files under a master key that the host lacks are never overwritten, unless the working file has a whole state.
"""

from __future__ import annotations

import os
import secrets
import shutil
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent import tpm_cipher
from scheduler.libvirt.agent.files import Unreadable, sync, write_file
from scheduler.libvirt.agent.sealer import Sealer, is_sealed
from scheduler.libvirt.agent.tpm_launcher import INITIAL_NAME, STATE_NAME
from scheduler.libvirt.master_keys import KeyMissing
from scheduler.libvirt.nvram import TPM_BYTES_MAX, Nvram, is_whole_tpm

_LOCK: Final = threading.RLock()
"""Reports read without the server's lock, and must not copy a state that is being replaced."""

log = structlog.get_logger("scheduler.agent")


@dataclass(frozen=True)
class TpmFiles:
    folder: Path
    sealer: Sealer

    @property
    def working(self) -> Path:
        """The file that swtpm writes."""
        return self.folder / "working" / STATE_NAME

    @property
    def copy(self) -> Path:
        """The last whole state, as a packed `Nvram`."""
        return self.folder / "state"

    @property
    def key_file(self) -> Path:
        """The key of the working file, sealed."""
        return self.folder / "key"

    def key(self) -> bytes:
        """Return the key of the working file; empty if swtpm is to get none. Raises Refused, OSError."""
        if not self.key_file.exists():
            return b""
        key = self.sealer.unseal(self.key_file.read_bytes(), self.key_file)
        if len(key) != tpm_cipher.KEY_BYTES:
            raise Unreadable(f"{self.key_file} is damaged; restore a backup of its server, or revert to a snapshot")
        return key

    def is_plain(self) -> bool:
        """Whether the state lies unencrypted on the host's drive. Raises OSError."""
        with _LOCK:
            if self.working.parent.exists() and not self.key_file.exists():
                return True
            return self.copy.exists() and not is_sealed(self.copy.read_bytes())

    def read(self) -> bytes:
        """Return the newest whole state; empty if there is none.

        Raises OSError or Refused if the working file or a key cannot be read.
        """
        if not self.folder.exists():
            return b""
        with _LOCK:
            return self._read_newest()

    def _read_newest(self) -> bytes:
        # A guest may have broken into its swtpm, and left a link or a pipe.
        if self.working.is_symlink() or not self.working.is_file():
            return self._read_copy()
        flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(self.working, "rb", opener=lambda path, _: os.open(path, flags)) as file:
            found = self._decrypted(file.read(TPM_BYTES_MAX + 1) or b"")
            if not is_whole_tpm(found):
                return self._read_copy()
            with suppress(KeyMissing):  # the copy is not newer, so it is not needed
                if found == self._read_copy():
                    return found
            with suppress(OSError):  # the disk may be too full for the copy
                os.fsync(file.fileno())
                sync(self.working.parent)
                self._write_copy(found)
            return found

    def _decrypted(self, found: bytes) -> bytes:
        if not tpm_cipher.is_encrypted(found):
            return found
        if key := self.key():
            return tpm_cipher.decrypt(found, key)
        if self.sealer.master_id():
            raise Unreadable(f"{self.key_file} is missing; restore a backup of its server, or revert to a snapshot")
        return b""

    def _read_copy(self) -> bytes:
        """Return the copy's state; empty if it is missing or damaged. Raises Refused without the master key."""
        try:
            packed = self.sealer.unseal(self.copy.read_bytes(), self.copy)
        except (OSError, Unreadable):
            return b""
        try:
            return Nvram.unpack(packed).tpm
        except Refused:
            return b""

    def _write_copy(self, state: bytes) -> None:
        write_file(self.copy, self.sealer.seal(Nvram(tpm=state).pack()), 0o600)

    def write(self, state: bytes) -> None:
        """Replace the state, while the VM has no domain. Raises Refused, OSError.

        Files under a master key that the host lacks are moved aside, because that key may come back.
        """
        assert is_whole_tpm(state)
        with _LOCK:
            try:
                present = self._read_despite_damage()
            except KeyMissing:
                self.sealer.seal(state)  # nothing moves if the new state can't be sealed either
                self.folder.rename(self.folder.with_name(f"{self.folder.name}.unreadable-{secrets.token_hex(4)}"))
                present = b""
            self.folder.mkdir(0o700, exist_ok=True)
            sync(self.folder.parent)
            if present:  # a crash or a full disk below must not lose it
                self._write_copy(present)
            with suppress(FileNotFoundError):
                shutil.rmtree(self.working.parent)
            sync(self.folder)
            self.key_file.unlink(missing_ok=True)
            if state != present:
                self._write_copy(state)

    def _read_despite_damage(self) -> bytes:
        try:
            return self.read()
        except (OSError, Unreadable):  # a restore is the remedy for that
            return self._read_copy()

    def prepare(self) -> bool:
        """Make a new working folder with the state, and its `key`. False if there is no state. Raises Refused, OSError."""
        with _LOCK:
            if not (state := self.read()):
                return False
            key = secrets.token_bytes(tpm_cipher.KEY_BYTES) if self.sealer.master_id() else b""
            content = tpm_cipher.encrypt(state, key) if key else state
            if self.working.is_file() and self.working.stat().st_size not in (len(state), len(content)):
                log.warning("a TPM's file is torn, so its last whole state is used", file=str(self.working))
            self.write(state)
            if key:
                write_file(self.key_file, self.sealer.seal(key), 0o600)
            self.working.parent.mkdir()
            (initial := self.working.with_name(INITIAL_NAME)).write_bytes(content)
            initial.chmod(0o644)
            self.working.parent.chmod(0o777)
            return True

    def seal(self, *, is_idle: bool) -> None:
        """Bring the files under the current master key. A plain working folder goes only if the VM has no domain."""
        with _LOCK:
            if self.is_plain() and (state := self.read()):
                if is_idle:
                    self.write(state)
                else:
                    self._write_copy(state)
            try:
                self.sealer.reseal(self.copy)
            except KeyMissing:
                self.read()  # it replaces a damaged copy, if the working file is whole
                self.sealer.reseal(self.copy)
            self.sealer.reseal(self.key_file)

    def remove(self) -> None:
        """Delete the state. Raises OSError."""
        with _LOCK, suppress(FileNotFoundError):
            shutil.rmtree(self.folder)
