"""Pools' passwords at rest: sealed, in the database, under a key that all controllers share.

Problem: controllers must log in to pools after a restart without an operator, several of them share a database, and a
database is backed up, copied and looked into.

Idea: AES-256-GCM under a key derived (HKDF) from the cluster key, which every node has in a file of its own that only its
owner can read. The pool's id is authenticated along, so a sealed password cannot be moved to another pool's row.
The hosts that a pool has reported are sealed the same way, in a row of their own: they decide who gets the password.
So are the passwords of hosts' BMCs, and load balancers' certificates with their private keys. Guests' passwords are sealed
into their first-boot records, and so end with them.

Invariant: no password is in any record type, log line or answer; `open` is the only way to one.
"""

from __future__ import annotations

import base64
import hmac
import json
import os
from collections.abc import Sequence
from typing import Any, Final

from sqlalchemy import Connection, delete, insert, select

from scheduler.errors import SchedulerError
from scheduler.records.tables import POOL_SECRETS
from storage_node.wire.store_relay import relay_seed

_NONCE_BYTES: Final = 12
_HOSTS: Final = "/hosts"
"""After a pool's id, the key of the row with its hosts."""
_BMC: Final = "/bmc"
"""After a host's id, the key of the row with its BMC's password."""
_TLS: Final = "/tls"
"""After a certificate's id, the key of the row with its PEM text."""
_GUEST: Final = b"/guest"
"""Authenticated with a guest's password, so that no other secret can be passed off as one."""


class SecretUnreadable(SchedulerError):
    """The operator's: the cluster key is not the one that the pool's password was sealed with. Set it again."""


def login_stamp(connection: Connection, pool_id: str) -> bytes:
    """A value that changes whenever a pool's password is sealed, and says nothing about the password."""
    sealed = connection.scalar(select(POOL_SECRETS.c.sealed).where(POOL_SECRETS.c.pool_id == pool_id))
    return bytes(sealed or b"")[:_NONCE_BYTES]


class PoolSecrets:
    def __init__(self, cluster_key: bytes) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        derived = HKDF(SHA256(), 32, None, b"ringstead pool passwords").derive(cluster_key)
        self._cipher = AESGCM(derived)
        self._digest_key = HKDF(SHA256(), 32, None, b"ringstead keyed digests").derive(cluster_key)
        self.relay_seed = relay_seed(cluster_key)

    def seal(self, connection: Connection, pool_id: str, password: str) -> None:
        """Keep the password of a pool, in place of an earlier one."""
        nonce = os.urandom(_NONCE_BYTES)
        sealed = nonce + self._cipher.encrypt(nonce, password.encode(), pool_id.encode())
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id == pool_id))
        connection.execute(insert(POOL_SECRETS).values(pool_id=pool_id, sealed=sealed))

    def open(self, connection: Connection, pool_id: str) -> str:
        """The password of a pool. SecretUnreadable where there is none that this key opens."""
        from cryptography.exceptions import InvalidTag

        query = select(POOL_SECRETS.c.sealed).where(POOL_SECRETS.c.pool_id == pool_id)
        sealed = connection.execute(query).scalar_one_or_none()
        if sealed is None:
            raise SecretUnreadable(
                f"pool {pool_id} has no password here; run `ringstead pool set --password`, or add it again"
            )
        try:
            clear = self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], pool_id.encode())
        except InvalidTag:
            raise SecretUnreadable(f"the password of pool {pool_id} was encrypted with another cluster key") from None
        return clear.decode()

    def seal_hosts(self, connection: Connection, pool_id: str, text: str) -> None:
        """Keep what a pool has reported about its hosts."""
        self.seal(connection, pool_id + _HOSTS, text)

    def open_hosts(self, connection: Connection, pool_id: str) -> str:
        """What `seal_hosts` kept; empty where there is nothing that this key opens."""
        try:
            return self.open(connection, pool_id + _HOSTS)
        except SecretUnreadable:
            return ""

    def seal_bmc(self, connection: Connection, host_id: str, password: str) -> None:
        self.seal(connection, host_id + _BMC, password)

    def open_bmc(self, connection: Connection, host_id: str, host_name: str) -> str:
        """What `seal_bmc` kept. Raises SecretUnreadable."""
        try:
            return self.open(connection, host_id + _BMC)
        except SecretUnreadable:
            raise SecretUnreadable(
                f"the BMC's password cannot be read; run `ringstead host set {host_name} --bmc-password`"
            ) from None

    def forget_bmc(self, connection: Connection, host_id: str) -> None:
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id == host_id + _BMC))

    def seal_certificate(self, connection: Connection, certificate_id: str, pem: str) -> None:
        """Keep a certificate with its chain and private key."""
        self.seal(connection, certificate_id + _TLS, pem)

    def open_certificate(self, connection: Connection, certificate_id: str) -> str:
        """What `seal_certificate` kept. Raises SecretUnreadable."""
        return self.open(connection, certificate_id + _TLS)

    def forget_certificate(self, connection: Connection, certificate_id: str) -> None:
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id == certificate_id + _TLS))

    def seal_guest_password(self, password: str) -> str:
        nonce = os.urandom(_NONCE_BYTES)
        return base64.b64encode(nonce + self._cipher.encrypt(nonce, password.encode(), _GUEST)).decode()

    def open_guest_password(self, text: str) -> str:
        """What `seal_guest_password` sealed; empty where there is nothing that this key opens."""
        from cryptography.exceptions import InvalidTag

        sealed = base64.b64decode(text)
        try:
            return self._cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], _GUEST).decode() if text else ""
        except InvalidTag:
            return ""

    def seal_json(self, place: str, value: object) -> bytes:
        """Encrypt a value for a column of the caller's. `place` names the column and the row, and is needed to open it."""
        return self.seal_bytes(place, json.dumps(value).encode())

    def open_json(self, place: str, sealed: bytes) -> Any:
        """What `seal_json` sealed. Raises SecretUnreadable."""
        return json.loads(self.open_bytes(place, sealed))

    def seal_bytes(self, place: str, clear: bytes, parts: Sequence[str] = ()) -> bytes:
        """Seal bytes for a column. `place`, and the names of any `parts` that it refers to, are needed to open it."""
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, clear, " ".join([place, *parts]).encode())

    def open_bytes(self, place: str, sealed: bytes, parts: Sequence[str] = ()) -> bytes:
        """Open what `seal_bytes` sealed. Raises SecretUnreadable."""
        from cryptography.exceptions import InvalidTag

        try:
            return self._cipher.decrypt(
                sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], " ".join([place, *parts]).encode()
            )
        except InvalidTag:
            raise SecretUnreadable(f"the {place} is damaged, or was encrypted with another cluster key") from None

    def digest(self, text: str) -> str:
        """160 bits in hexadecimal that only the cluster's key can derive from the text."""
        return self.digest_bytes(text.encode(errors="replace"))

    def digest_bytes(self, content: bytes) -> str:
        return hmac.digest(self._digest_key, content, "sha256").hex()[:40]

    def forget(self, connection: Connection, pool_id: str) -> None:
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id.in_((pool_id, pool_id + _HOSTS))))
