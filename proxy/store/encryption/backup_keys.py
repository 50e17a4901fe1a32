"""The keys of servers' backups: their form in the keyring, and their copies for a recovery key. Pure.

Problem: the bucket at another site and the printed recovery key must be enough to open the backups, and whoever can write
to that bucket must not be able to slip in a key of their own.

Idea: each backup key is sealed under a key that derives from a site key, and is stored as `keys/KEY/SALT` beside the
backups. The salt and the recovery key give the site key again.

    magic with version | the recovery key's id | origin | the backup key under AES-256-GCM

The origin says whether the cluster has made the key itself. Another cluster knows a recovered key, so that signs nothing.

In the keyring a backup key is a secret that no key points to, like a site key. So no client can name it, and release 0.4
reads and keeps it. The cluster's newest own one is in force. Those that a recovery has brought only open backups.

Rejected: sealing for the recovery key's public half. Anybody who knows that half could make such a copy.

Invariants:
- A copy opens only under its own name.
- A name and an origin always have the same bytes. Their cipher key seals nothing else, so the nonce can be fixed.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proxy.store.encryption.keyring import NONCE_BYTES, Keyring, Secret
from proxy.store.encryption.recovery_key import ID_BYTES, SiteKey
from proxy.store.model import Undecryptable

OWN: Final = "backup key"
REGAINED: Final = "regained backup key"
RECOVERED: Final = "recovered backup key"
"""The names of their secrets. No key's name has a space. A regained key is an own one that the keyring had lost."""
PREFIX: Final = "keys/"

_MAGIC: Final = b"ringstead backup key 1\n"
_ORIGIN_AT: Final = len(_MAGIC) + ID_BYTES
_HEAD_BYTES: Final = _ORIGIN_AT + 1
_OWN_ORIGIN: Final = b"o"
_OTHER_ORIGIN: Final = b"r"
COPY_BYTES: Final = _HEAD_BYTES + 32 + 16
_NAME: Final = re.compile(rf"{PREFIX}([0-9a-f]{{16}})/([0-9a-f]{{32}})")


@dataclass(frozen=True, slots=True, order=True)
class KeyCopy:
    """Names the copy of one backup key for one site key."""

    key_id: str
    salt: bytes

    @classmethod
    def parse(cls, name: str) -> KeyCopy | None:
        """Return the copy with this object name; None for any other name."""
        match = _NAME.fullmatch(name)
        return cls(match[1], bytes.fromhex(match[2])) if match else None

    @property
    def name(self) -> str:
        return f"{PREFIX}{self.key_id}/{self.salt.hex()}"

    def seal(self, secret: Secret, site_key: SiteKey) -> bytes:
        """Return the copy's content."""
        origin = _OWN_ORIGIN if is_own(secret) else _OTHER_ORIGIN
        head = _MAGIC + bytes.fromhex(site_key.recovery_id) + origin
        return head + self._cipher(site_key, head).encrypt(bytes(NONCE_BYTES), secret.value, head)

    def unseal(self, sealed: bytes, site_key: SiteKey) -> bytes:
        """Return the backup key. Raises Undecryptable."""
        head = sealed[:_HEAD_BYTES]
        try:
            return self._cipher(site_key, head).decrypt(bytes(NONCE_BYTES), sealed[_HEAD_BYTES:], head)
        except InvalidTag:
            raise Undecryptable(f"object {self.name} was damaged, altered or swapped") from None

    def _cipher(self, site_key: SiteKey, head: bytes) -> AESGCM:
        return AESGCM(site_key.derive(_MAGIC + self.name.encode() + head))


def claimed_recovery_id(sealed: bytes) -> str:
    """Return the id of the recovery key that a copy says it needs, or nothing. It is only good for a message."""
    is_copy = sealed.startswith(_MAGIC) and len(sealed) == COPY_BYTES
    return sealed[len(_MAGIC) : _ORIGIN_AT].hex() if is_copy else ""


def claims_own(sealed: bytes) -> bool:
    """Tell whether the cluster that has sealed a key has also made it. That is certain once the copy has opened."""
    return sealed[_ORIGIN_AT:_HEAD_BYTES] == _OWN_ORIGIN


def is_own(secret: Secret) -> bool:
    """Tell whether a secret is a backup key that this cluster has made."""
    return secret.key_name in (OWN, REGAINED)


def is_backup_secret(secret: Secret) -> bool:
    return secret.key_name in (OWN, REGAINED, RECOVERED)


def backup_secrets(keyring: Keyring) -> list[Secret]:
    """Return the secrets that open backups, the oldest first."""
    return sorted(filter(is_backup_secret, keyring.secrets.values()), key=lambda secret: (secret.created_us, secret.id))


def current_backup_secret(keyring: Keyring) -> Secret | None:
    """Return the secret for new backups; None if the cluster has made none."""
    own = [secret for secret in backup_secrets(keyring) if secret.key_name == OWN]
    return own[-1] if own else None
