"""AES-256-XTS for the sectors of a disk. Pure. docs/decisions/disks-are-encrypted-by-layer.md has the design.

Problem: guests write single sectors, but a cipher object for each 512 bytes costs many times the encryption.

Idea: a data unit is 4 KiB, and its tweak is its number on the disk. XTS treats each 16 bytes by themselves. So the sectors
in the middle of a unit are encrypted by padding its front, and dropping that again.

Invariants:
- A sector's stored bytes depend on its own content, its offset and the key alone.
- A stored sector of zeros reads as zeros.

Source: IEEE 1619-2018.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import XTS

from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from scheduler.libvirt.ring_disks.spans import Buffer

KEY_BYTES: Final = 64
UNIT_BYTES: Final = 4 << 10
_TWEAK_BYTES: Final = 16
_ZEROS: Final = bytes(SECTOR_BYTES)


class SectorCipher:
    """Encrypts and decrypts with one key. Offsets and lengths are whole sectors. One thread at a time may use it."""

    def __init__(self, key: bytes) -> None:
        self._cipher = Cipher(AES(key), XTS(bytes(_TWEAK_BYTES)))

    def encrypt(self, offset: int, data: Buffer) -> bytes:
        """Return the bytes to store for data at that offset of the disk."""
        return self._apply(self._cipher.encryptor, offset, data)

    def decrypt(self, offset: int, stored: Buffer) -> Buffer:
        """Return the data that these stored bytes stand for. Sectors of zeros stay zeros."""
        stored = bytes(stored)
        first_bytes = stored[::SECTOR_BYTES]
        if 0 not in first_bytes:
            return self._apply(self._cipher.decryptor, offset, stored)
        holes = [index * SECTOR_BYTES for index, byte in enumerate(first_bytes) if not byte]
        holes = [at for at in holes if stored.startswith(_ZEROS, at)]
        if len(holes) == len(first_bytes):
            return stored
        data = bytearray(self._apply(self._cipher.decryptor, offset, stored))
        for at in holes:
            data[at : at + SECTOR_BYTES] = _ZEROS
        return data

    def _apply(self, begin: Callable[[], CipherContext], offset: int, data: Buffer) -> bytes:
        """Pass each data unit through a context that `begin` makes with the unit's tweak."""
        unit, skipped = divmod(offset, UNIT_BYTES)
        if skipped:
            padded = bytes(skipped) + data
            return self._apply(begin, offset - skipped, padded)[skipped:]
        cipher = self._cipher
        if len(data) <= UNIT_BYTES:
            cipher.mode = XTS(unit.to_bytes(_TWEAK_BYTES, "little"))
            return begin().update(data)
        view = memoryview(data)
        units = []
        for number, at in enumerate(range(0, len(view), UNIT_BYTES), unit):
            cipher.mode = XTS(number.to_bytes(_TWEAK_BYTES, "little"))
            units.append(begin().update(view[at : at + UNIT_BYTES]))
        return b"".join(units)
