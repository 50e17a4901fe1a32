"""An archive, encrypted so that the recovery key alone opens it. Everything here blocks.

    magic with version | the recovery key's id | the site key's salt | 32 random bytes | chunks

The chunks are those of encrypted objects (`proxy.store.encryption.chunks`), so a file that was cut, extended or reordered is
refused. The file's key is derived from the site key and the whole header. That authenticates the header, and gives each
file a key of its own.

Invariant: `unseal` yields only authenticated bytes. They are the whole archive only if it ends without an error.
"""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING, Final

from proxy.store.encryption.chunks import STORED_CHUNK_BYTES, TAG_BYTES, Decryptor, Encryptor
from proxy.store.encryption.recovery_key import ID_BYTES, SALT_BYTES, SiteKey
from proxy.store.model import Undecryptable
from ringstead.control_data import archive
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_FAMILY: Final = b"ringstead encrypted backup "
_MAGIC: Final = _FAMILY + b"1\n"
_RANDOM_BYTES: Final = 32
_HEADER_BYTES: Final = len(_MAGIC) + ID_BYTES + SALT_BYTES + _RANDOM_BYTES
_DAMAGED: Final = "the backup is damaged or cut off; use an earlier one"


@dataclass(frozen=True, slots=True)
class Header:
    """What precedes the chunks. Nothing in it is authenticated until a chunk is."""

    data: bytes

    @property
    def recovery_id(self) -> str:
        return self.data[len(_MAGIC) :][:ID_BYTES].hex()

    @property
    def salt(self) -> bytes:
        return self.data[len(_MAGIC) + ID_BYTES :][:SALT_BYTES]

    def file_key(self, site_key: SiteKey) -> bytes:
        return site_key.derive(b"control data backup " + self.data)


def write(backup: archive.Backup, file: IO[bytes], site_key: SiteKey) -> None:
    """Write the backup as an encrypted archive. Raises as `archive.write`."""
    header = Header(_MAGIC + bytes.fromhex(site_key.recovery_id) + site_key.salt + os.urandom(_RANDOM_BYTES))
    encryptor = Encryptor(header.file_key(site_key))
    file.write(header.data)
    archive.write(backup, _Encrypting(file, encryptor))
    file.write(encryptor.finish())


def read_header(file: IO[bytes]) -> Header | None:
    """The header; None if the file is no encrypted backup. Raises UsageError and OSError."""
    file.seek(0)
    data = file.read(_HEADER_BYTES)
    if not data.startswith(_FAMILY):
        return None
    if len(data) < _HEADER_BYTES:
        raise UsageError(_DAMAGED)
    if not data.startswith(_MAGIC):
        raise UsageError("the backup was written by a later version of Ringstead; restore it with that one")
    return Header(data)


def unseal(file: IO[bytes], header: Header, site_key: SiteKey) -> Iterator[bytes]:
    """Decrypt the archive, chunk by chunk. Raises UsageError and OSError."""
    stored_bytes = file.seek(0, os.SEEK_END) - _HEADER_BYTES
    count = max(1, -(-stored_bytes // STORED_CHUNK_BYTES))
    if stored_bytes - (count - 1) * STORED_CHUNK_BYTES < TAG_BYTES:
        raise UsageError(_DAMAGED)
    decryptor = Decryptor(header.file_key(site_key), stored_bytes - count * TAG_BYTES)
    file.seek(_HEADER_BYTES)
    for index in range(count):
        if not (stored := file.read(STORED_CHUNK_BYTES)):
            raise UsageError(_DAMAGED)
        try:
            yield decryptor.chunks(index, memoryview(stored))
        except Undecryptable:
            raise UsageError(_DAMAGED) from None


class _Encrypting(io.RawIOBase):
    """Encrypts what is written to it."""

    def __init__(self, file: IO[bytes], encryptor: Encryptor) -> None:
        self._file = file
        self._encryptor = encryptor

    def write(self, data: ReadableBuffer, /) -> int:
        plain = bytes(data)
        self._file.write(self._encryptor.update([plain]))
        return len(plain)
