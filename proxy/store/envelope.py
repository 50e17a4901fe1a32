"""How an object is to be encrypted, and what is stored with it to decrypt it.

Problem: metadata is replaced by clients and carried over to copies. What describes the stored bytes must do neither.

Idea: the `Envelope` is a field of its own beside the metadata. Only the store sets it, together with the bytes.

Invariants: pure; an envelope holds no key; a damaged bucket default encrypts rather than not.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

import msgpack

ENCRYPTION: Final = "sys:encryption"
"""The item of a container's metadata that holds its `BucketEncryption`."""


class Mode(StrEnum):
    """Whose key it is. The values are stored; the first two are also S3's names."""

    S3 = "AES256"
    KMS = "aws:kms"
    CUSTOMER = "SSE-C"


@dataclass(frozen=True, slots=True)
class Encryption:
    """What a writer asks for."""

    mode: Mode
    key_id: str = ""
    """KMS: the key's name, alias or ARN as the client wrote it."""
    context: str = ""
    """KMS: the encryption context, base64. The data key depends on it."""
    bucket_key: bool = False
    """KMS: S3's flag that saves calls to the key service. It is only shown again: proxies always cache keys."""
    customer_key: bytes | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Envelope:
    """What is stored with an encrypted object."""

    encryption: Encryption
    secret_id: bytes
    """The version of the key in the keyring; empty with a customer's key."""
    salt: bytes
    """Random. The object's data key is derived from it."""
    key_check: bytes
    """Tells the right key from a wrong one without reading data."""
    checksum_algorithm: str = ""
    checksums: bytes = b""
    """With a customer's key the object's checksums are here, encrypted, instead of in its metadata."""

    def __post_init__(self) -> None:
        assert self.encryption.customer_key is None


@dataclass(frozen=True, slots=True)
class Ciphertext:
    """Describes a body that another site has encrypted with a customer's key."""

    envelope: Envelope
    etag: str
    size_bytes: int
    """The size of the plaintext."""

    def __post_init__(self) -> None:
        assert self.envelope.encryption.mode is Mode.CUSTOMER


def pack_envelope(envelope: Envelope) -> bytes:
    how = envelope.encryption
    key = (how.mode.value, how.key_id, how.context, how.bucket_key, envelope.secret_id)
    packed: bytes = msgpack.packb(
        (*key, envelope.salt, envelope.key_check, envelope.checksum_algorithm, envelope.checksums)
    )
    return packed


def unpack_envelope(packed: bytes) -> Envelope:
    """The reverse of `pack_envelope`. Raises ValueError, TypeError."""
    mode, key_id, context, bucket_key, *rest = msgpack.unpackb(packed)
    return Envelope(Encryption(Mode(mode), key_id, context, bucket_key), *rest)


@dataclass(frozen=True, slots=True)
class BucketEncryption:
    """A bucket's encryption configuration."""

    default: Encryption
    """The encryption for writes that ask for nothing."""
    blocks_customer_keys: bool | None = None
    """None: the configuration does not say, and they are allowed."""


def pack_bucket_encryption(configuration: BucketEncryption) -> str:
    """The configuration as an item of a container's metadata."""
    default = configuration.default
    return json.dumps([default.mode.value, default.key_id, default.bucket_key, configuration.blocks_customer_keys])


def unpack_bucket_encryption(text: str) -> BucketEncryption:
    """The reverse of `pack_bucket_encryption`."""
    try:
        mode, key_id, bucket_key, blocks = json.loads(text)
        return BucketEncryption(Encryption(Mode(mode), key_id, bucket_key=bucket_key), blocks)
    except (ValueError, TypeError):
        return BucketEncryption(Encryption(Mode.S3))
