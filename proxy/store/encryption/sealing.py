"""Encrypts the secrets in the store's own records, so that a device or its backup does not give them away.

AES-256-GCM under a key that is derived from the cluster key for one purpose. The record's name is authenticated along, so a
secret can't be moved to another record.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Callable
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proxy.store.model import StoreError

NONCE_BYTES: Final = 12


class SecretUnreadable(StoreError):
    """The operator's fault: the secret was encrypted under another cluster key."""


class Sealer:
    """Secrets of one purpose."""

    def __init__(self, cluster_key: bytes, purpose: bytes, random_bytes: Callable[[int], bytes] = os.urandom) -> None:
        self._cipher = AESGCM(hmac.digest(cluster_key, purpose, "sha256"))
        self._random_bytes = random_bytes

    def seal(self, secret: bytes, name: bytes) -> bytes:
        """The secret, encrypted for the record of that name."""
        nonce = self._random_bytes(NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, secret, name)

    def open(self, sealed: bytes, name: bytes) -> bytes:
        """The reverse of `seal`. Raises SecretUnreadable."""
        try:
            return self._cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], name)
        except (InvalidTag, ValueError):
            raise SecretUnreadable("a stored secret can't be decrypted with this cluster's key") from None
