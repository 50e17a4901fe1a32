"""The file that swtpm writes when it is given a key, to and from the one that it writes without. Pure.

swtpm encrypts its own file, so no change waits for the agent. But it opens no plain file with a key, and the state travels
plain. So the agent converts in both directions.

The format is swtpm's: AES-256-CBC, then HMAC-SHA256 of the ciphertext and the IV under the same key.

Source: swtpm 0.7, `src/swtpm/swtpm_nvstore.c` and `tlv.h`.
"""

from __future__ import annotations

import hmac
import secrets
import struct
from typing import Final

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.padding import PKCS7

KEY_BYTES: Final = 32
"""Also the length of the stored IV, and what the content is padded to."""
_HEADER: Final = struct.Struct(">BBHHI")
"""Version, the least version that can read it, the header's length, flags, and the file's length."""
_FIELD: Final = struct.Struct(">HI")
"""Tag and length."""
_VERSION: Final = 2
_ENCRYPTED: Final = 0x1
_WITH_256_BITS: Final = 0x8
_PLAIN, _CIPHERTEXT, _HMAC, _IV = 1, 2, 3, 6
_PADDING: Final = PKCS7(8 * KEY_BYTES)


def is_encrypted(file: bytes) -> bool:
    """Whether the header of swtpm's file says so."""
    return len(file) >= _HEADER.size and bool(_HEADER.unpack_from(file)[3] & _ENCRYPTED)


def encrypt(state: bytes, key: bytes) -> bytes:
    """Return the encrypted file for a whole plain one."""
    iv = secrets.token_bytes(KEY_BYTES)
    padder = _PADDING.padder()
    padded = padder.update(state[_HEADER.size + _FIELD.size :]) + padder.finalize()
    encryptor = _cipher(key, iv).encryptor()
    ciphertext = encryptor.update(padded) + encryptor.finalize()
    fields = {_CIPHERTEXT: ciphertext, _HMAC: hmac.digest(key, ciphertext + iv, "sha256"), _IV: iv}
    return _file(_ENCRYPTED | _WITH_256_BITS, fields)


def decrypt(file: bytes, key: bytes) -> bytes:
    """Return the plain file for an encrypted one; empty if that is torn, or has another key."""
    fields = _fields(file)
    ciphertext = fields.get(_CIPHERTEXT, b"")
    iv = fields.get(_IV, b"")
    if not hmac.compare_digest(fields.get(_HMAC, b""), hmac.digest(key, ciphertext + iv, "sha256")):
        return b""
    unpadder = _PADDING.unpadder()
    try:
        decryptor = _cipher(key, iv).decryptor()
        padded = decryptor.update(ciphertext) + decryptor.finalize()
        return _file(0, {_PLAIN: unpadder.update(padded) + unpadder.finalize()})
    except ValueError:  # a guest that has broken into its swtpm has the key
        return b""


def _cipher(key: bytes, iv: bytes) -> Cipher[modes.CBC]:
    return Cipher(algorithms.AES(key), modes.CBC(iv[:16]))


def _file(flags: int, fields: dict[int, bytes]) -> bytes:
    body = b"".join(_FIELD.pack(tag, len(value)) + value for tag, value in fields.items())
    return _HEADER.pack(_VERSION, 1, _HEADER.size, flags, _HEADER.size + len(body)) + body


def _fields(file: bytes) -> dict[int, bytes]:
    """Return a file's fields by their tags. The last one may be cut short."""
    fields = {}
    offset = _HEADER.size
    while offset + _FIELD.size <= len(file):
        tag, length = _FIELD.unpack_from(file, offset)
        offset += _FIELD.size
        fields[tag] = file[offset : offset + length]
        offset += length
    return fields
