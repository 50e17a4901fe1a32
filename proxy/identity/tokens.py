"""Tokens: signed, not stored. See docs/decisions/tokens-without-a-table.md.

There are three formats. The first has the expiry, the user and the user's stamp, and is for the home project. Swift's v1
auth issues it, so that proxies of version 0.1 accept its tokens. The second adds the project, an ID by which it can be
revoked, and how it was obtained. The third is only for tokens of the system scope and of trusts.

Invariant: a release rejects the formats whose limits it does not know: 0.1 the second, and 0.2 the third.
"""

from __future__ import annotations

import base64
import hmac
import struct
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgpack

from proxy.identity.profiles import ProjectRole
from proxy.identity.users import STAMP_BYTES, BadCredentials
from ringstead_common.cluster_keys import Derived

_PREFIX: Final = b"AUTH_tk"
_HEAD: Final = struct.Struct(f">BQ{STAMP_BYTES}s")
_BYTES_MAX: Final = 2048
_SIGNATURE_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class Token:
    """What a token says. Times are seconds since 1970."""

    user_id: str
    stamp: bytes = field(repr=False)
    expires_s: int
    project: str = ""
    """Empty: unscoped."""
    id: str = ""
    """Empty in the first format, which has none of the fields below either."""
    issued_s: int = 0
    methods: tuple[str, ...] = ("password",)
    first_id: str = ""
    """If it was obtained with another token: the ID of the first in that chain."""
    credential_id: str = ""
    role: ProjectRole | None = None
    """None: the strongest that the user has."""
    system: bool = False
    """It is for the whole cluster, and has no project."""
    trust_id: str = ""
    """If it is for a trust. The user and the stamp above are the trustee's."""
    trustor_stamp: bytes = field(default=b"", repr=False)
    cluster_key: bytes = field(default=b"", repr=False, compare=False)
    """The key that verified it, or the token that it was obtained with. Empty: the present one. It is not in the text."""


class TokenSigner:
    """Turns tokens into text and back. A token counts until the key that signed it has ended.

    One that was obtained with another is signed with that one's key. So a forged token can't outlive the key of its forger.
    """

    def __init__(self, key: bytes | Derived[bytes]) -> None:
        self._keys = key if isinstance(key, Derived) else Derived(key, bytes)

    def sign(self, token: Token) -> str:
        """The text that a client sends."""
        version, rest = 1, token.user_id.encode()
        if token.id:
            origin = (token.issued_s, token.methods, token.first_id, token.credential_id)
            scope = (token.system, token.trust_id, token.trustor_stamp) if token.system or token.trust_id else ()
            version = 3 if scope else 2
            rest = msgpack.packb((token.user_id, token.role, token.project, token.id, *origin, *scope))
        body = _HEAD.pack(version, token.expires_s, token.stamp) + rest
        key = self._keys.of(token.cluster_key) if token.cluster_key else self._keys.present()
        signature = _signature(key, body)
        return (_PREFIX + base64.urlsafe_b64encode(signature + body).rstrip(b"=")).decode()

    def open(self, text: bytes, now_s: float) -> Token:
        """A token that this cluster signed and that has not expired. Raises BadCredentials."""
        raw = _decoded(text)
        signature, body = raw[:_SIGNATURE_BYTES], raw[_SIGNATURE_BYTES:]
        if len(body) > _HEAD.size and (cluster_key := self._key_of(body, signature)) is not None:
            version, expires_s, stamp = _HEAD.unpack_from(body)
            if version == 1 and expires_s > now_s:
                user_id = body[_HEAD.size :].decode()
                return Token(user_id, stamp, expires_s, user_id.partition(":")[0], cluster_key=cluster_key)
            if version in (2, 3) and expires_s > now_s:
                user_id, role, *rest = msgpack.unpackb(body[_HEAD.size :], use_list=False)
                fields: list[Any] = [*rest[:6], role and ProjectRole(role), *rest[6:]]
                return replace(Token(user_id, stamp, expires_s, *fields), cluster_key=cluster_key)
        raise BadCredentials("the token is not valid")

    def _key_of(self, body: bytes, signature: bytes) -> bytes | None:
        """Return the accepted cluster key that made a signature, if one did."""
        for cluster_key in self._keys.keys().accepted:
            if hmac.compare_digest(signature, _signature(self._keys.of(cluster_key), body)):
                return cluster_key
        return None


def _signature(key: bytes, body: bytes) -> bytes:
    return hmac.digest(key, body, "sha256")[:_SIGNATURE_BYTES]


def _decoded(text: bytes) -> bytes:
    if not text.startswith(_PREFIX) or len(text) > _BYTES_MAX:
        return b""
    text = text.removeprefix(_PREFIX)
    try:
        return base64.b64decode(text + b"=" * (-len(text) % 4), b"-_", validate=True)
    except ValueError:
        return b""
