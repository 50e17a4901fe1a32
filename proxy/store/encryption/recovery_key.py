"""The recovery key, which an operator keeps on paper, and the site key that a cluster derives from it. Pure.

Problem: what a cluster encrypts for the day of its own loss must open without the cluster, and must be written without the
operator.

Idea: recovery key and salt give the site key. The keyring holds the site key, and each purpose derives its own key from
that. Whatever is encrypted names the salt, so the recovery key alone opens it.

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
from dataclasses import dataclass, field
from typing import Final

from proxy.store.encryption.keyring import Keyring, Secret

KEY_BYTES: Final = 20
SALT_BYTES: Final = 16
ID_BYTES: Final = 4
SECRET_NAME: Final = "site key"
"""No key's name has a space."""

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

    def derive(self, purpose: bytes) -> bytes:
        """The key for one purpose, 32 bytes."""
        return hmac.digest(self.value, purpose, "sha256")

    def as_secret(self, secret_id: bytes, created_us: int) -> Secret:
        """The form in which the keyring holds it."""
        return Secret(secret_id, SECRET_NAME, created_us, self.salt + bytes.fromhex(self.recovery_id) + self.value)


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
        return SiteKey(salt, self.id, hmac.digest(self.value, b"ringstead site key 1" + salt, "sha256"))

    def _chars(self) -> str:
        encoded = base64.b32encode(self.value + hashlib.sha256(self.value).digest()).decode()
        return encoded[:_CHARS].translate(str.maketrans(_BASE32, _CROCKFORD))


def site_secrets(keyring: Keyring) -> list[Secret]:
    """The secrets that are site keys, the oldest first."""
    found = [secret for secret in keyring.secrets.values() if secret.key_name == SECRET_NAME]
    return sorted(found, key=lambda secret: (secret.created_us, secret.id))


def current_site_key(keyring: Keyring) -> SiteKey | None:
    """The site key in force; None if the cluster has no recovery key."""
    if not (secrets := site_secrets(keyring)):
        return None
    stored, id_end = secrets[-1].value, SALT_BYTES + ID_BYTES
    return SiteKey(stored[:SALT_BYTES], stored[SALT_BYTES:id_end].hex(), stored[id_end:])
