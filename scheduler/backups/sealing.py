"""Compresses, encrypts and authenticates the objects of a backup. Everything here blocks.

    nonce | a Zstandard frame under AES-256-GCM | tag

Each object has a key of its own, which derives from the backup key and the object's name. So an object opens under no other
name, and the limit on random nonces for one key is never near.

A cluster that does not encrypt uses PLAIN, which is public. The tag is then only a checksum.

Invariant: nothing is expanded before it is authenticated, and never beyond the caller's limit.
"""

from __future__ import annotations

import hmac
import os
from dataclasses import dataclass, field
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from scheduler.backups.errors import Damaged
from scheduler.formats.zstd import zstd

KEY_BYTES: Final = 32
KEY_ID_BYTES: Final = 8
TAG_BYTES: Final = 16
"""The length of the HMAC in an object's name."""
_LEVEL: Final = 2
"""Compressing takes most of a host's time for a backup. For programs, level 3 stores 5 % less in nearly twice the time."""
_NONCE_BYTES: Final = 12
_GCM_TAG_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class BackupKey:
    """The root of the keys of some backups. `id` is KEY_ID_BYTES in hex."""

    id: str
    value: bytes = field(repr=False)

    @property
    def is_secret(self) -> bool:
        return self.id != PLAIN.id

    def tag(self, description: bytes) -> bytes:
        """Return the part of an object's name that stands for its place and content, and reveals neither."""
        return hmac.digest(self.value, b"tag " + description, "sha256")[:TAG_BYTES]

    def seal(self, name: str, plain: bytes) -> bytes:
        """Return what is stored under this name."""
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + self._cipher(name).encrypt(nonce, zstd.compress(plain, _LEVEL), None)

    def unseal(self, name: str, sealed: bytes, bytes_max: int) -> bytes:
        """Return the content of the object that is stored under this name. Raises Damaged."""
        wrong = Damaged(f"object {name} does not match its checksum: it was damaged, altered or swapped")
        if len(sealed) < _NONCE_BYTES + _GCM_TAG_BYTES:
            raise wrong
        view = memoryview(sealed)
        frame = zstd.ZstdDecompressor()
        try:
            packed = self._cipher(name).decrypt(view[:_NONCE_BYTES], view[_NONCE_BYTES:], None)
            size_bytes = zstd.get_frame_info(packed).decompressed_size
            if size_bytes is None or size_bytes > bytes_max:
                raise wrong
            plain = frame.decompress(packed, size_bytes + 1)
        except (InvalidTag, zstd.ZstdError):
            raise wrong from None
        if not frame.eof or frame.unused_data:
            raise wrong
        return plain

    def _cipher(self, name: str) -> AESGCM:
        return AESGCM(hmac.digest(self.value, b"object " + name.encode(), "sha256"))


PLAIN: Final = BackupKey("00" * KEY_ID_BYTES, bytes(KEY_BYTES))


def sealed_bytes_max(plain_bytes: int) -> int:
    """Return a size that no sealed object of that content exceeds. Zstandard adds under one part in 256."""
    return plain_bytes + plain_bytes // 128 + 256
