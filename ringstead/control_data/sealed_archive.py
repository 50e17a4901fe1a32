"""An archive, encrypted so that the recovery key alone opens it. Everything here blocks.

    magic with version | the recovery key's id | the site key's salt | the sealed secret | chunks

The chunks are those of encrypted objects (`proxy.store.encryption.chunks`), so a file that was cut, extended or reordered is
refused. The file's key is derived from three things:

- A random secret, which is sealed for the recovery key's public half. So no key that the cluster keeps opens the file.
- The site key. So the public half is not enough to forge a file.
- The whole header, which is authenticated by that.

Invariant: `unseal` yields only authenticated bytes. They are the whole archive only if it ends without an error.
"""

from __future__ import annotations

import hmac
import io
import os
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING, Final

from proxy.store.encryption.chunks import STORED_CHUNK_BYTES, TAG_BYTES, Decryptor, Encryptor
from proxy.store.encryption.recovery_key import ID_BYTES, SALT_BYTES, SEAL_BYTES, RecoveryKey, SiteKey
from proxy.store.model import Undecryptable
from ringstead.control_data import archive
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_FAMILY: Final = b"ringstead encrypted backup "
_MAGIC: Final = _FAMILY + b"2\n"
_PURPOSE: Final = b"control data backup "
_SECRET_BYTES: Final = 32
_SECRET_START: Final = len(_MAGIC) + ID_BYTES + SALT_BYTES
_HEADER_BYTES: Final = _SECRET_START + _SECRET_BYTES + SEAL_BYTES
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

    def file_key(self, key: RecoveryKey) -> bytes:
        """Return the key of the chunks. Raises UsageError."""
        try:
            secret = key.unseal(self.data[_SECRET_START:], _PURPOSE)
        except Undecryptable:
            raise UsageError(_DAMAGED) from None
        return _file_key(self, key.site_key(self.salt), secret)


def write(backup: archive.Backup, file: IO[bytes], site_key: SiteKey) -> bytes:
    """Write the backup as an encrypted archive. Return its key, for reading it back. Raises as `archive.write`."""
    secret = os.urandom(_SECRET_BYTES)
    sealed_secret = site_key.seal_for_recovery(secret, _PURPOSE)
    header = Header(_MAGIC + bytes.fromhex(site_key.recovery_id) + site_key.salt + sealed_secret)
    file_key = _file_key(header, site_key, secret)
    encryptor = Encryptor(file_key)
    file.write(header.data)
    archive.write(backup, _Encrypting(file, encryptor))
    file.write(encryptor.finish())
    return file_key


def read_header(file: IO[bytes]) -> Header | None:
    """The header; None if the file is no encrypted backup. Raises UsageError and OSError."""
    file.seek(0)
    data = file.read(_HEADER_BYTES)
    if not data.startswith(_FAMILY):
        return None
    if len(data) < _HEADER_BYTES:
        raise UsageError(_DAMAGED)
    if not data.startswith(_MAGIC):
        raise UsageError("the backup was written by another version of Ringstead; restore it with that one")
    return Header(data)


def unseal(file: IO[bytes], file_key: bytes) -> Iterator[bytes]:
    """Decrypt the archive, chunk by chunk. Raises UsageError and OSError."""
    stored_bytes = file.seek(0, os.SEEK_END) - _HEADER_BYTES
    count = max(1, -(-stored_bytes // STORED_CHUNK_BYTES))
    if stored_bytes - (count - 1) * STORED_CHUNK_BYTES < TAG_BYTES:
        raise UsageError(_DAMAGED)
    decryptor = Decryptor(file_key, stored_bytes - count * TAG_BYTES)
    file.seek(_HEADER_BYTES)
    for index in range(count):
        if not (stored := file.read(STORED_CHUNK_BYTES)):
            raise UsageError(_DAMAGED)
        try:
            yield decryptor.chunks(index, memoryview(stored))
        except Undecryptable:
            raise UsageError(_DAMAGED) from None


def _file_key(header: Header, site_key: SiteKey, secret: bytes) -> bytes:
    return hmac.digest(secret, site_key.derive(_PURPOSE + header.data), "sha256")


class _Encrypting(io.RawIOBase):
    """Encrypts what is written to it."""

    def __init__(self, file: IO[bytes], encryptor: Encryptor) -> None:
        self._file = file
        self._encryptor = encryptor

    def write(self, data: ReadableBuffer, /) -> int:
        plain = bytes(data)
        self._file.write(self._encryptor.update([plain]))
        return len(plain)
