"""The recovery key, which an operator keeps on paper, and the site key that a cluster derives from it. Pure.

Problem: what a cluster encrypts for the day of its own loss must open without the cluster, and must be written without the
operator.

Idea: recovery key and salt give the site key. The keyring holds the site key, and each purpose derives its own key from
that. Whatever is encrypted names the salt, so the recovery key alone opens it.

Whoever has a copy of the keyring has the site key. So the recovery key also gives an X25519 key pair, and the site key
carries its public half. What is sealed for that, by HPKE (RFC 9180), nothing in the cluster opens. Anything that holds the
cluster's keys must be sealed so.

In the keyring a site key is a secret that no key points to. So no client can name it, and no rotation replaces it by random
bytes, also in earlier releases. The newest one is in force.

Rejected: a passphrase. Whoever has a backup could guess at it without limit.

Invariant: the recovery key is never stored, and can't be computed from the site key.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import struct
from dataclasses import dataclass, field
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from proxy.store.encryption.keyring import Keyring, Secret
from proxy.store.model import Undecryptable

KEY_BYTES: Final = 20
SALT_BYTES: Final = 16
ID_BYTES: Final = 4
SECRET_NAME: Final = "site key"
"""No key's name has a space."""
SEAL_BYTES: Final = 32 + 16
"""What HPKE adds to a text: an X25519 public key and a tag."""

_SUITE: Final = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_STORED: Final = struct.Struct(f"{SALT_BYTES}s{ID_BYTES}s32s32s")
"""A site key in the keyring: its salt, the recovery key's id, its value, and the public key."""
_PREFIX: Final = "RK1"
_CHECK_CHARS: Final = 4
"""One mistyped key in a million passes this check. It then opens nothing."""
_CHARS: Final = KEY_BYTES * 8 // 5 + _CHECK_CHARS
_GROUP_CHARS: Final = 4
_BASE32: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_CROCKFORD: Final = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Base 32 without letters that look like digits."""
_LOOK_ALIKES: Final = str.maketrans("OIL", "011")
_SEPARATORS: Final = re.compile("[\\s\\-\u2010-\u2015\u200b\ufeff]")
"""Also the dashes and invisible marks that editors put in."""


class BadRecoveryKey(ValueError):
    """The operator's fault: a text is no recovery key. The message does not repeat it."""


@dataclass(frozen=True, slots=True)
class SiteKey:
    """The root of all keys that a recovery key opens."""

    salt: bytes
    recovery_id: str
    value: bytes = field(repr=False)
    public_key: bytes
    """The recovery key's public half."""

    def seal_for_recovery(self, plain: bytes, purpose: bytes) -> bytes:
        """Encrypt a text so that only `RecoveryKey.unseal` opens it."""
        return _SUITE.encrypt(plain, X25519PublicKey.from_public_bytes(self.public_key), info=purpose)

    def derive(self, purpose: bytes) -> bytes:
        """The key for one purpose, 32 bytes."""
        return hmac.digest(self.value, purpose, "sha256")

    def as_secret(self, secret_id: bytes, created_us: int) -> Secret:
        """The form in which the keyring holds it."""
        stored = _STORED.pack(self.salt, bytes.fromhex(self.recovery_id), self.value, self.public_key)
        return Secret(secret_id, SECRET_NAME, created_us, stored)


@dataclass(frozen=True, slots=True)
class RecoveryKey:
    """`KEY_BYTES` random bytes."""

    value: bytes = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> RecoveryKey:
        """Read a key as a person has typed it. Raises BadRecoveryKey."""
        chars = _SEPARATORS.sub("", text).upper().translate(_LOOK_ALIKES)
        if len(chars) != _CHARS:
            chars = chars.removeprefix(_PREFIX)
        if len(chars) != _CHARS:
            raise BadRecoveryKey(f"a recovery key has {_CHARS} letters and digits after {_PREFIX}, not {len(chars)}")
        if set(chars) <= set(_CROCKFORD):
            key = cls(base64.b32decode(chars[:-_CHECK_CHARS].translate(str.maketrans(_CROCKFORD, _BASE32))))
            if key._chars() == chars:
                return key
        raise BadRecoveryKey("the recovery key has a typing error; compare it with the printed one")

    @property
    def text(self) -> str:
        """The key as it is printed."""
        chars = self._chars()
        groups = [chars[at : at + _GROUP_CHARS] for at in range(0, _CHARS, _GROUP_CHARS)]
        return "-".join((_PREFIX, *groups))

    @property
    def id(self) -> str:
        """A public name, which tells an operator which of several keys is needed."""
        return hmac.digest(self.value, b"ringstead recovery key id", "sha256")[:ID_BYTES].hex()

    def site_key(self, salt: bytes) -> SiteKey:
        """The site key for a salt of `SALT_BYTES`."""
        value = hmac.digest(self.value, b"ringstead site key 1" + salt, "sha256")
        return SiteKey(salt, self.id, value, self._private_key().public_key().public_bytes_raw())

    def unseal(self, sealed: bytes, purpose: bytes) -> bytes:
        """The reverse of `SiteKey.seal_for_recovery`. Raises Undecryptable."""
        try:
            return _SUITE.decrypt(sealed, self._private_key(), info=purpose)
        except (InvalidTag, ValueError):
            raise Undecryptable("the data is damaged, or was sealed for another recovery key") from None

    def _private_key(self) -> X25519PrivateKey:
        return X25519PrivateKey.from_private_bytes(hmac.digest(self.value, b"ringstead recovery key pair 1", "sha256"))

    def _chars(self) -> str:
        encoded = base64.b32encode(self.value + hashlib.sha256(self.value).digest()).decode()
        return encoded[:_CHARS].translate(str.maketrans(_BASE32, _CROCKFORD))


def site_secrets(keyring: Keyring) -> list[Secret]:
    """The secrets that are site keys, the oldest first."""
    found = [secret for secret in keyring.secrets.values() if secret.key_name == SECRET_NAME]
    return sorted(found, key=lambda secret: (secret.created_us, secret.id))


def current_site_key(keyring: Keyring) -> SiteKey | None:
    """The site key in force; None if the cluster has no recovery key with a public half."""
    secrets = site_secrets(keyring)
    return _site_key(secrets[-1]) if secrets else None


def site_keys(keyring: Keyring) -> list[SiteKey]:
    """Return all site keys, also those of recovery keys that were replaced."""
    return list(filter(None, map(_site_key, site_secrets(keyring))))


def _site_key(secret: Secret) -> SiteKey | None:
    if len(secret.value) != _STORED.size:
        return None
    salt, recovery_id, value, public_key = _STORED.unpack(secret.value)
    return SiteKey(salt, recovery_id.hex(), value, public_key)
