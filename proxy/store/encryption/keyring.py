"""The keyring: all keys of a cluster with all their versions, as one value that a master key encrypts.

Idea: a key is a name that points to its current secret. Rotation adds a secret and moves the pointer. Objects name the
secret that they were written with, by a random id, so keyrings with different histories merge without conflict.

Stored form, also of a backup: magic with version, the master key's id, a nonce, and msgpack under AES-256-GCM.

Rejected: only a record for each key (a change of the master key could stop half way, and a backup would be no snapshot).

Invariants: pure; no operation removes a secret.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass, field, replace
from typing import Final

import msgpack
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proxy.store.model import EncryptionRefused, KeyDisabled, KeyNotFound, KeysUnavailable
from ringstead_common.master_ids import MASTER_ID_BYTES
from ringstead_common.master_ids import master_id as master_id

S3_KEY: Final = "sse-s3"
"""The key of SSE-S3. It is created when it is first needed, and no client can name it."""
DEFAULT_KEY: Final = "default"
"""The key for SSE-KMS where neither request nor bucket names one, if the operator has created it."""
KEYS_MAX: Final = 1000
SECRETS_MAX: Final = 50_000
"""Versions of all keys together. Every proxy holds them in memory."""
SEALED_BYTES_MAX: Final = 16 * 1024**2
"""More than a keyring within these limits takes."""
NONCE_BYTES: Final = 12

_MAGIC: Final = b"ringstead keyring 1\n"
_HEAD_BYTES: Final = len(_MAGIC) + MASTER_ID_BYTES
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_BEFORE_NAME: Final = re.compile(r"\A(?:arn:[a-z-]+:kms:(?:[^:]*:[^:]*:(?:key|alias)/)?|alias/)")


@dataclass(frozen=True, slots=True)
class Secret:
    """One version of a key."""

    id: bytes
    key_name: str
    created_us: int
    value: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Key:
    name: str
    secret_id: bytes
    """The version that encrypts new objects."""
    account: str = ""
    """Only this account's buckets may use it; empty: all."""
    enabled: bool = True


@dataclass(frozen=True, slots=True)
class Keyring:
    """Keys by name, and secrets by id."""

    keys: Mapping[str, Key] = field(default_factory=dict)
    secrets: Mapping[bytes, Secret] = field(default_factory=dict)

    def __post_init__(self) -> None:
        assert all(key.secret_id in self.secrets for key in self.keys.values())
        if len(self.keys.keys() - {S3_KEY}) > KEYS_MAX or len(self.secrets) > SECRETS_MAX:
            raise EncryptionRefused(f"a cluster has at most {KEYS_MAX} keys, with {SECRETS_MAX} versions in all")

    def key(self, name: str) -> Key:
        """Return the key of this name. Raises KeyNotFound."""
        if name not in self.keys:
            raise KeyNotFound(name)
        return self.keys[name]

    def current_secret(self, name: str, account: str) -> Secret:
        """What encrypts a new object of this account. Raises KeyNotFound, KeyDisabled."""
        key = self.key(name)
        if key.account not in ("", account):
            raise KeyNotFound(name)
        return self.secret(key.secret_id)

    def secret(self, secret_id: bytes) -> Secret:
        """What decrypts an object. Raises KeyDisabled, KeysUnavailable."""
        secret = self.secrets.get(secret_id)
        if secret is None:
            raise KeysUnavailable("the keyring lacks this object's key; `ringstead key restore` adds it from a backup")
        key = self.keys.get(secret.key_name)
        if key is not None and not key.enabled:
            raise KeyDisabled(f"The key {key.name!r} is disabled.")
        return secret

    def with_secrets(self, secrets: Sequence[Secret]) -> Keyring:
        """Return the keyring with more secrets, which nothing uses yet."""
        return replace(self, secrets={**self.secrets, **{secret.id: secret for secret in secrets}})

    def with_keys(self, *keys: Key) -> Keyring:
        """The keyring with these keys, added or changed."""
        return replace(self, keys={**self.keys, **{key.name: key for key in keys}})

    def rotated(self, secrets: Sequence[Secret]) -> Keyring:
        """Return the keyring with these secrets as the current ones of their keys. Raises KeyNotFound."""
        return self.with_keys(*(replace(self.key(secret.key_name), secret_id=secret.id) for secret in secrets))


def check_name(name: str) -> None:
    """Check that a new key may be called so. Raises EncryptionRefused."""
    if name == S3_KEY:
        raise EncryptionRefused(f"{S3_KEY} is the cluster's own key; choose another name")
    if not _NAME.fullmatch(name):
        raise EncryptionRefused("a key's name has 1 to 64 letters, digits and . _ -, and begins with a letter or digit")


def name_of(key_id: str) -> str:
    """The key that a client means by a name, an alias or an ARN. Raises KeyNotFound."""
    name = _BEFORE_NAME.sub("", key_id)
    if name == S3_KEY:
        raise KeyNotFound(name)
    return DEFAULT_KEY if name == "aws/s3" else name


def seal(keyring: Keyring, master_key: bytes, nonce: bytes) -> bytes:
    head = _MAGIC + bytes.fromhex(master_id(master_key))
    plain = msgpack.packb((list(map(astuple, keyring.keys.values())), list(map(astuple, keyring.secrets.values()))))
    return head + nonce + _cipher(master_key).encrypt(nonce, plain, head)


def unseal(sealed: bytes, master_keys: Sequence[bytes]) -> tuple[Keyring, bytes]:
    """The keyring, and the master key that opened it. Raises KeysUnavailable."""
    head, rest = sealed[:_HEAD_BYTES], sealed[_HEAD_BYTES:]
    if not head.startswith(_MAGIC) or len(rest) < NONCE_BYTES:
        raise KeysUnavailable("this is not a keyring, or a later release wrote it")
    wanted = head[len(_MAGIC) :].hex()
    master_key = next((key for key in master_keys if master_id(key) == wanted), None)
    if master_key is None:
        raise KeysUnavailable(f"the keyring needs master key {wanted}; copy the master key file to this machine")
    try:
        keys, secrets = msgpack.unpackb(_cipher(master_key).decrypt(rest[:NONCE_BYTES], rest[NONCE_BYTES:], head))
    except InvalidTag:
        raise KeysUnavailable("the keyring is damaged") from None
    return Keyring({row[0]: Key(*row) for row in keys}, {row[0]: Secret(*row) for row in secrets}), master_key


def _cipher(master_key: bytes) -> AESGCM:
    return AESGCM(hmac.digest(master_key, b"ringstead keyring", "sha256"))
