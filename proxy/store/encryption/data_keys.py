"""The keys of one object, derived from a secret of the keyring or from a customer's key.

Idea: HKDF-SHA256 of that secret and 32 random bytes gives a key for the data, one for the checksums, one for the ETag, and
a value that recognizes the secret. Each write has its own, also each attempt at a part.

A digest lets its reader test guesses at the content. With a customer's key the ETag is therefore a MAC and the checksums
are encrypted. With the cluster's keys they stay as they are: Swift's clients compare the ETag with their own MD5, and
daemons without keys write it into listings.

Invariant: pure.
"""

from __future__ import annotations

import hmac
import re
from contextlib import suppress
from dataclasses import replace
from typing import Final

import msgpack
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from proxy.store.encryption.chunks import TAG_BYTES, Decryptor, Encryptor
from proxy.store.entry import checksum_algorithm
from proxy.store.envelope import Encryption, Envelope, Mode
from proxy.store.model import CustomerKeyRequired, EncryptionRefused, Metadata, ObjectInfo, Undecryptable

SALT_BYTES: Final = 32
_CHECKSUM_NAME: Final = re.compile(r"checksum:[a-z0-9]+")
_CHECKSUM_VALUE: Final = re.compile(r"[A-Za-z0-9+/=_-]*")


class DataKey:
    """The keys of one write of one object."""

    def __init__(self, secret: bytes, secret_id: bytes, salt: bytes, encryption: Encryption) -> None:
        keys = HKDF(SHA256(), 112, salt, b"ringstead object 1\x00" + encryption.context.encode()).derive(secret)
        self._data = keys[:32]
        self._checksums = keys[32:64]
        self._etag = keys[64:96]
        self._of_customer = encryption.mode is Mode.CUSTOMER
        stored = replace(encryption, customer_key=None) if self._of_customer else encryption
        self.envelope = Envelope(stored, secret_id, salt, keys[96:])

    @classmethod
    def of(cls, envelope: Envelope, secret: bytes) -> DataKey:
        """The keys of a stored object. Raises EncryptionRefused for a customer's wrong key, else Undecryptable."""
        key = cls(secret, envelope.secret_id, envelope.salt, envelope.encryption)
        if hmac.compare_digest(key.envelope.key_check, envelope.key_check):
            return key
        if envelope.encryption.mode is Mode.CUSTOMER:
            raise EncryptionRefused("The customer-provided key is not the one that the object was stored with.")
        raise Undecryptable("the envelope of the encrypted object was altered")

    def encryptor(self) -> Encryptor:
        """An encryptor for the body. Use it for one body only."""
        return Encryptor(self._data)

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt a body that is at hand."""
        return _encrypt(self._data, data)

    def decryptor(self, size_bytes: int) -> Decryptor:
        """A decryptor for a body with so much plaintext."""
        return Decryptor(self._data, size_bytes)

    def etag(self, md5: bytes) -> str:
        """The ETag of a body whose plaintext has this MD5."""
        return (hmac.digest(self._etag, md5, "sha256")[:16] if self._of_customer else md5).hex()

    def seal(self, metadata: Metadata) -> tuple[Metadata, Envelope]:
        """The metadata and the envelope to store."""
        checksums = {name: value for name, value in metadata.items() if name.startswith("checksum:")}
        if not (self._of_customer and checksums):
            return metadata, self.envelope
        sealed = _encrypt(self._checksums, msgpack.packb(checksums))
        envelope = replace(self.envelope, checksum_algorithm=checksum_algorithm(checksums), checksums=sealed)
        return {name: value for name, value in metadata.items() if name not in checksums}, envelope

    def reveal(self, info: ObjectInfo) -> ObjectInfo:
        """The object with the checksums that `seal` took out of its metadata. Raises Undecryptable."""
        if info.envelope is None or not info.envelope.checksums:
            return info
        sealed = info.envelope.checksums
        checksums = _unpack_checksums(Decryptor(self._checksums, len(sealed) - TAG_BYTES).whole(sealed))
        return replace(info, metadata={**info.metadata, **checksums})


def _unpack_checksums(packed: bytes) -> Metadata:
    """Another site may have sealed them, so nothing else gets into the metadata this way. Raises Undecryptable."""
    with suppress(ValueError, TypeError):
        items = dict(msgpack.unpackb(packed))
        if all(_CHECKSUM_NAME.fullmatch(name) and _CHECKSUM_VALUE.fullmatch(value) for name, value in items.items()):
            return items
    raise Undecryptable("the checksums of the encrypted object were altered")


def _encrypt(key: bytes, data: bytes) -> bytes:
    encryptor = Encryptor(key)
    return encryptor.update((data,)) + encryptor.finish()


def customer_data_key(info: ObjectInfo, customer_key: bytes | None) -> DataKey | None:
    """The keys of an object that has a customer's key; None for any other.

    Raises EncryptionRefused if the key is missing, wrong, or given for an object that has none.
    """
    envelope = info.envelope
    if envelope is None or envelope.encryption.mode is not Mode.CUSTOMER:
        if customer_key is not None:
            raise EncryptionRefused("The object was not stored with a customer-provided key: send none.")
        return None
    if customer_key is None:
        raise CustomerKeyRequired(info)
    return DataKey.of(envelope, customer_key)


def unlocked(info: ObjectInfo, customer_key: bytes | None) -> ObjectInfo:
    """The object as the holder of its key sees it, with its checksums. Raises as `customer_data_key`."""
    key = customer_data_key(info, customer_key)
    return info if key is None else key.reveal(info)
