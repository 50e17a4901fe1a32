"""Seals a VM's small files under a master key, so that a drive of its host reveals nothing of them. All methods block.

Each sealed value has a random key of its own for AES-256-GCM, and carries that key, wrapped. So it opens without any other
file of the host, and a value is known to be sealed by its first bytes.

Invariant: a sealed value never leaves its host. Reports, moves and backups carry what it holds.
"""

from __future__ import annotations

import secrets
import struct
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.files import Unreadable, write_file
from scheduler.libvirt.master_keys import (
    LoadMasterKeys,
    MasterKeys,
    WrappedKey,
    no_master_keys,
    unwrap,
    with_known,
    wrap,
)

_MAGIC: Final = b"RSSEAL1\n"
_HEADER: Final = struct.Struct("8s64p40s12s")
"""Magic number with version, the master key's id, the wrapped key, and the nonce. The tag covers it."""


def is_sealed(stored: bytes) -> bool:
    """Whether a value was sealed. Neither a packed `Nvram` nor UEFI variables begin like that."""
    return stored.startswith(_MAGIC)


def _with_mended_id(key: WrappedKey, masters: MasterKeys) -> WrappedKey:
    """Return the key with the id of a master key that unwraps it; unchanged if none does.

    That tells a damaged id from a missing master key, because AES key wrap checks its input.
    """
    for master_id in masters:
        candidate = WrappedKey(master_id, key.wrapped)
        with suppress(Refused):
            unwrap(candidate, masters)
            return candidate
    return key


class Keyring:
    """The host's master keys. Their files are read again only for a key that is not known yet."""

    def __init__(self, load: LoadMasterKeys = no_master_keys) -> None:
        self._load = load
        self._known: MasterKeys = {}

    def with_key(self, master_id: str) -> MasterKeys:
        """Return the master keys, with this one if the host has it. Raises Refused."""
        if master_id not in self._known:
            self._known = with_known(self._load(), self._known)
        return self._known


@dataclass(frozen=True)
class Sealer:
    """Seals one VM's values once `begin` was called, and passes them through before that."""

    marker: Path
    """The file with the id of the master key to seal under."""
    keyring: Keyring = field(default_factory=Keyring)

    def master_id(self) -> str:
        """Return the id of the master key that new values are sealed under; empty if they stay plain. Raises OSError."""
        try:
            return self.marker.read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def begin(self, master_id: str) -> None:
        """Seal new values under this master key from now on. Raises KeyMissing, Refused, OSError."""
        if master_id != self.master_id():
            self._seal(b"", master_id)  # a host without the key must not promise to use it
            write_file(self.marker, master_id.encode())

    def seal(self, content: bytes) -> bytes:
        """Return a value as it is to be stored. Raises KeyMissing, Refused, OSError."""
        if content and (master_id := self.master_id()):
            return self._seal(content, master_id)
        return content

    def _seal(self, content: bytes, master_id: str) -> bytes:
        key = AESGCM.generate_key(256)
        nonce = secrets.token_bytes(12)
        wrapped = wrap(key, master_id, self.keyring.with_key(master_id)).wrapped
        header = _HEADER.pack(_MAGIC, master_id.encode(), wrapped, nonce)
        return header + AESGCM(key).encrypt(nonce, content, header)

    def unseal(self, stored: bytes, where: Path) -> bytes:
        """Return the content of a stored value. Raises KeyMissing, Refused, and Unreadable, which names `where`."""
        if not is_sealed(stored):
            return stored
        damaged = Unreadable(f"{where} is damaged; restore a backup of its server, or revert to a snapshot")
        if len(stored) < _HEADER.size:
            raise damaged
        _, master_id, wrapped, nonce = _HEADER.unpack_from(stored)
        key = WrappedKey(master_id.decode(errors="replace"), wrapped)
        masters = self.keyring.with_key(key.master_id)
        header = stored[: _HEADER.size]
        if key.master_id not in masters:
            key = _with_mended_id(key, masters)
            header = _HEADER.pack(_MAGIC, key.master_id.encode(), wrapped, nonce)
        try:
            return AESGCM(unwrap(key, masters)).decrypt(nonce, stored[_HEADER.size :], header)
        except (InvalidTag, Refused):
            if key.master_id not in masters:
                raise
            raise damaged from None

    def is_current(self, stored: bytes) -> bool:
        """Whether a value is stored under the master key that `seal` would use now."""
        is_whole = is_sealed(stored) and len(stored) >= _HEADER.size
        master_id = _HEADER.unpack_from(stored)[1] if is_whole else b""
        return not stored or master_id == self.master_id().encode()

    def reseal(self, path: Path) -> None:
        """Bring a sealed file under the current master key, if it is there and intact. Raises Refused, OSError."""
        with suppress(FileNotFoundError, Unreadable):
            if is_sealed(stored := path.read_bytes()) and not self.is_current(stored):
                write_file(path, self.seal(self.unseal(stored, path)), 0o600)
