"""Encrypts the secrets in the store's own records, so that a device or its backup does not give them away.

AES-256-GCM under a key that is derived from the cluster key for one purpose. The record's name is authenticated along, so a
secret can't be moved to another record.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from proxy.store.model import StoreError
from ringstead_common.cluster_keys import ClusterKeys, Derived

NONCE_BYTES: Final = 12


class SecretUnreadable(StoreError):
    """The operator's fault: the secret was encrypted under another cluster key."""


class Sealer:
    """Secrets of one purpose. It seals under the present cluster key, and opens under all that the cluster has had.

    With `for_clients` it opens only under keys that have not ended. That is for what clients hold, such as cookies.
    """

    def __init__(
        self,
        cluster_key: bytes | ClusterKeys,
        purpose: bytes,
        random_bytes: Callable[[int], bytes] = os.urandom,
        *,
        for_clients: bool = False,
    ) -> None:
        self._ciphers = Derived(cluster_key, lambda key: AESGCM(hmac.digest(key, purpose, "sha256")))
        self._openers = self._ciphers.accepted if for_clients else self._ciphers.known
        self._random_bytes = random_bytes

    def seal(self, secret: bytes, name: bytes) -> bytes:
        """The secret, encrypted for the record of that name."""
        nonce = self._random_bytes(NONCE_BYTES)
        return nonce + self._ciphers.present().encrypt(nonce, secret, name)

    def open(self, sealed: bytes, name: bytes) -> bytes:
        """The reverse of `seal`. Raises SecretUnreadable."""
        for cipher in self._openers():
            with suppress(InvalidTag, ValueError):
                return cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], name)
        raise SecretUnreadable("a stored secret can't be decrypted with this cluster's key")

    def is_present(self, sealed: bytes, name: bytes) -> bool:
        """Whether the present key has sealed it."""
        try:
            self._ciphers.present().decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], name)
        except (InvalidTag, ValueError):
            return False
        return True
