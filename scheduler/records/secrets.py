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
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from sqlalchemy import Connection, delete, insert, select

from ringstead_common.cluster_keys import ClusterKeys, Derived, as_keys
from scheduler.errors import SchedulerError
from scheduler.records.key_marks import present_mark
from scheduler.records.tables import POOL_SECRETS

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

_NONCE_BYTES: Final = 12
_HOSTS: Final = "/hosts"
"""After a pool's id, the key of the row with its hosts."""
_BMC: Final = "/bmc"
"""After a host's id, the key of the row with its BMC's password."""
_TLS: Final = "/tls"
"""After a certificate's id, the key of the row with its PEM text."""
_KEPT: Final = b" kept"
"""Authenticated with a password that an earlier cluster key had sealed too, so that it does not pass for a new one."""
_GUEST: Final = b"/guest"
"""Authenticated with a guest's password, so that no other secret can be passed off as one."""


class SecretUnreadable(SchedulerError):
    """The operator's: the cluster key is not the one that the pool's password was sealed with. Set it again."""


@dataclass(frozen=True, slots=True)
class EarlierRows:
    """Whose secrets an earlier cluster key has sealed. A BMC belongs to a host or a machine."""

    pool_ids: set[str]
    bmc_owner_ids: set[str]
    certificate_ids: set[str]


def login_stamp(connection: Connection, pool_id: str) -> bytes:
    """A value that changes whenever a pool's password is sealed, and says nothing about the password."""
    return bytes(_read_row(connection, pool_id) or b"")[:_NONCE_BYTES]


def _read_row(connection: Connection, name: str) -> bytes | None:
    sealed: bytes | None = connection.scalar(select(POOL_SECRETS.c.sealed).where(POOL_SECRETS.c.pool_id == name))
    return sealed


def _derive(cluster_key: bytes, purpose: bytes) -> bytes:
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), 32, None, purpose).derive(cluster_key)


def _cipher(cluster_key: bytes) -> AESGCM:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM(_derive(cluster_key, b"ringstead pool passwords"))


def _decrypt(ciphers: Sequence[AESGCM], sealed: bytes, label: bytes) -> bytes | None:
    """Return what one of these ciphers has sealed under the label; None if none has."""
    from cryptography.exceptions import InvalidTag

    for cipher in ciphers:
        with suppress(InvalidTag):
            return cipher.decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], label)
    return None


def _digest(key: bytes, content: bytes) -> str:
    return hmac.digest(key, content, "sha256").hex()[:40]


class PoolSecrets:
    """Seals and makes digests under the present cluster key, and opens under all that the cluster has had."""

    def __init__(self, cluster_key: bytes | ClusterKeys) -> None:
        self.keys = as_keys(cluster_key)
        self._ciphers = Derived(cluster_key, _cipher)
        self._digest_keys = Derived(cluster_key, lambda key: _derive(key, b"ringstead keyed digests"))

    def _encrypt(self, clear: bytes, label: bytes) -> bytes:
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + self._ciphers.present().encrypt(nonce, clear, label)

    def seal(self, connection: Connection, pool_id: str, password: str) -> None:
        """Keep the password of a pool, in place of an earlier one."""
        self._store(connection, pool_id, password, self._is_earlier(connection, pool_id, password))

    def _store(self, connection: Connection, name: str, password: str, is_earlier: bool) -> None:
        label = name.encode() + _KEPT if is_earlier else name.encode()
        sealed = self._encrypt(password.encode(), label)
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id == name))
        connection.execute(insert(POOL_SECRETS).values(pool_id=name, sealed=sealed))

    def _is_earlier(self, connection: Connection, name: str, password: str) -> bool:
        """Tell whether a row has this password, and had it before the present cluster key."""
        if not present_mark(self.keys()):
            return False
        sealed = _read_row(connection, name)
        if sealed is None or self._is_new(name, sealed):
            return False
        return self._open_row(name, sealed) == password.encode()

    def _is_new(self, name: str, sealed: bytes) -> bool:
        return _decrypt([self._ciphers.present()], sealed, name.encode()) is not None

    def _open_row(self, name: str, sealed: bytes) -> bytes | None:
        ciphers = self._ciphers.known()
        clear = _decrypt(ciphers, sealed, name.encode())
        return _decrypt(ciphers, sealed, name.encode() + _KEPT) if clear is None else clear

    def open(self, connection: Connection, pool_id: str) -> str:
        """The password of a pool. SecretUnreadable where there is none that this key opens."""
        sealed = _read_row(connection, pool_id)
        if sealed is None:
            raise SecretUnreadable(
                f"pool {pool_id} has no password here; run `ringstead pool set --password`, or add it again"
            )
        clear = self._open_row(pool_id, sealed)
        if clear is None:
            raise SecretUnreadable(f"the password of pool {pool_id} was encrypted with another cluster key")
        return clear.decode()

    def sealed_earlier(self, connection: Connection) -> EarlierRows:
        """Return the owners of the passwords and certificates that are older than the present cluster key."""
        rows = connection.execute(select(POOL_SECRETS.c.pool_id, POOL_SECRETS.c.sealed))
        names = [name for name, sealed in rows if not self._is_new(name, sealed)]
        return EarlierRows(
            pool_ids={name for name in names if "/" not in name},
            bmc_owner_ids={name.removesuffix(_BMC) for name in names if name.endswith(_BMC)},
            certificate_ids={name.removesuffix(_TLS) for name in names if name.endswith(_TLS)},
        )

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

    def copy_bmc(self, connection: Connection, from_id: str, to_id: str, host_name: str) -> None:
        """Keep a BMC's password for another holder too. Raises SecretUnreadable."""
        password = self.open_bmc(connection, from_id, host_name)
        self._store(connection, to_id + _BMC, password, self._is_earlier(connection, from_id + _BMC, password))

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
        return base64.b64encode(self._encrypt(password.encode(), _GUEST)).decode()

    def open_guest_password(self, text: str) -> str:
        """What `seal_guest_password` sealed; empty where there is nothing that this key opens."""
        clear = _decrypt(self._ciphers.known(), base64.b64decode(text), _GUEST) if text else None
        return "" if clear is None else clear.decode()

    def seal_json(self, place: str, value: object) -> bytes:
        """Encrypt a value for a column of the caller's. `place` names the column and the row, and is needed to open it."""
        return self.seal_bytes(place, json.dumps(value).encode())

    def open_json(self, place: str, sealed: bytes) -> Any:
        """What `seal_json` sealed. Raises SecretUnreadable."""
        return json.loads(self.open_bytes(place, sealed))

    def seal_bytes(self, place: str, clear: bytes, parts: Sequence[str] = ()) -> bytes:
        """Seal bytes for a column. `place`, and the names of any `parts` that it refers to, are needed to open it."""
        return self._encrypt(clear, " ".join([place, *parts]).encode())

    def open_bytes(self, place: str, sealed: bytes, parts: Sequence[str] = ()) -> bytes:
        """Open what `seal_bytes` sealed. Raises SecretUnreadable."""
        clear = _decrypt(self._ciphers.known(), sealed, " ".join([place, *parts]).encode())
        if clear is None:
            raise SecretUnreadable(f"the {place} is damaged, or was encrypted with another cluster key")
        return clear

    def digest(self, text: str) -> str:
        """160 bits in hexadecimal that only the present cluster key can derive from the text."""
        return self.digest_bytes(text.encode(errors="replace"))

    def known_digests(self, text: str) -> list[str]:
        """Return what `digest` gives under each key that the cluster has had, the present one first."""
        content = text.encode(errors="replace")
        return [_digest(key, content) for key in self._digest_keys.known()]

    def first_digest(self, text: str) -> str:
        """Return what `digest` gave before any rotation."""
        return _digest(self._digest_keys.of(self.keys().first), text.encode(errors="replace"))

    def digest_bytes(self, content: bytes) -> str:
        return _digest(self._digest_keys.present(), content)

    def forget(self, connection: Connection, pool_id: str) -> None:
        connection.execute(delete(POOL_SECRETS).where(POOL_SECRETS.c.pool_id.in_((pool_id, pool_id + _HOSTS))))
