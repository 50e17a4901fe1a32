"""Temporary credentials of STS: what a session is, and the token that carries it.

Problem: programs ask for sessions all day, and any proxy must accept one at once.

Idea: nothing is stored. The token is the session, encrypted under a key of the cluster and bound to the temporary access
key; the secret key is derived from that access key. A session names its role and its origin (an access key or an identity
provider) but holds none of their rights. These are looked up for each request, which is how a session is revoked.

Rejected: sessions as records in the store. Each would cost a replicated write, and a daemon to remove it.

Invariant: a token with a field that this version does not know is invalid, because the field may be a restriction.
"""

from __future__ import annotations

import base64
import hmac
import json
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ringstead_common.cluster_keys import Derived

TEMPORARY_KEY_PREFIX: Final = "ASIA"
TOKEN_BYTES_MAX: Final = 6 * 1024
"""It must fit into a header or a presigned URL, and reverse proxies commonly allow 8 KiB for either."""
_NONCE: Final = bytes(12)
"""Each token has a key of its own, so there is no limit to how many a cluster may issue."""
_LATER_FIELDS: Final = ("tags", "transitive_keys", "narrows_user")
"""Left out while empty, so that version 0.2 accepts the sessions that it understands."""


@dataclass(frozen=True, slots=True, eq=False)
class Origin:
    """What a session was obtained with. The session ends when this stops working."""

    access_key: str = ""
    fingerprint: str = ""
    """Of the key's user and secret, or the provider's id: a later one of the same name revives no session."""
    project: str = ""
    """The provider's."""
    login: str = field(default="", repr=False)
    """A user's token, for the sessions of the web console: its users need no access key."""


@dataclass(frozen=True, slots=True, eq=False)
class Session:
    """A user's session or, with `role_id`, a role's. Times are seconds since 1970."""

    origin: Origin
    issued_s: int
    expires_s: int
    project: str = ""
    role_id: str = ""
    name: str = ""
    policy: str = ""
    policy_arns: Sequence[str] = ()
    claims: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Of a web identity, by condition key in lower case."""
    page_origin: str = ""
    """The web console's, for CORS (`proxy.s3.console_origin`)."""
    tags: Mapping[str, str] = field(default_factory=dict)
    transitive_keys: Sequence[str] = ()
    """Of the tags that pass to the next role's session."""
    narrows_user: bool = False
    """It has no role, and may do only what both its user and its session policies allow. With a `name` it is a federated
    user's. Version 0.2 would ignore such policies, so this field makes it refuse the token."""
    cluster_key: bytes = field(default=b"", repr=False)
    """The key that opened it, or the session that it was obtained with. Empty: the present one. It is not in the token."""

    @property
    def is_narrowed(self) -> bool:
        """Whether it has session policies."""
        return bool(self.policy or self.policy_arns or self.narrows_user)


@dataclass(frozen=True, slots=True)
class TemporaryCredentials:
    """What a client signs with during a session."""

    access_key: str
    secret_key: str = field(repr=False)
    token: str = field(repr=False)


class SessionTokens:
    """Turns sessions into credentials and back. A session counts until the key that sealed it has ended."""

    def __init__(self, key: bytes | Derived[bytes], random_bytes: Callable[[int], bytes]) -> None:
        self._keys = key if isinstance(key, Derived) else Derived(key, bytes)
        self._random_bytes = random_bytes

    def issue(self, session: Session) -> TemporaryCredentials:
        """New credentials. The caller checks the token against TOKEN_BYTES_MAX."""
        access_key = TEMPORARY_KEY_PREFIX + base64.b32encode(self._random_bytes(10)).decode()
        salt = self._random_bytes(16)
        key = self._keys.of(session.cluster_key) if session.cluster_key else self._keys.present()
        cipher, secret = _derive(key, access_key, salt)
        fields = {name: value for name, value in asdict(session).items() if value or name not in _LATER_FIELDS}
        del fields["cluster_key"]
        sealed = cipher.encrypt(_NONCE, zlib.compress(json.dumps(fields).encode()), None)
        return TemporaryCredentials(access_key, secret, base64.urlsafe_b64encode(salt + sealed).rstrip(b"=").decode())

    def open(self, access_key: str, token: bytes) -> tuple[Session, str] | None:
        """The session and its secret key; None unless this cluster issued the token for this access key."""
        for cluster_key in self._keys.keys().accepted:
            with suppress(InvalidTag, ValueError, TypeError):
                raw = base64.b64decode(token + b"=" * (-len(token) % 4), b"-_", validate=True)
                cipher, secret = _derive(self._keys.of(cluster_key), access_key, raw[:16])
                fields = json.loads(zlib.decompress(cipher.decrypt(_NONCE, raw[16:], None)))
                return Session(Origin(**fields.pop("origin")), **fields, cluster_key=cluster_key), secret
        return None


def _derive(key: bytes, access_key: str, salt: bytes) -> tuple[AESGCM, str]:
    """Return the cipher of one token, and its secret key."""
    derived = hmac.digest(key, salt + access_key.encode(), "sha512")
    return AESGCM(derived[:32]), base64.b64encode(derived[32:62], b"Zz").decode()
