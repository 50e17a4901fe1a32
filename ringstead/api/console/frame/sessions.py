"""Sessions: an encrypted cookie that holds a login token.

The token ends with a new password, a removed user or a withdrawn role, like any other. Signing out is recorded in the
user's profile, so a copy of the cookie ends too.

Rejected: a stored record for each session. Nobody could sign in while the disks are full, which is when they need to.

Invariants:
- The CSRF token depends on session and project. A tab that still shows one project can't act on another.
- A renewed cookie is sealed with the cluster key that opened the earlier one, so a forged one ends with that key.
"""

from __future__ import annotations

import base64
import hmac
import secrets
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Final

import orjson

from proxy.identity.console_profiles import ConsoleProfile, ConsoleProfiles
from proxy.identity.users import BadCredentials, User
from proxy.store.encryption.sealing import Sealer, SecretUnreadable
from ringstead.api.core.backend import Backend
from ringstead_common.cluster_keys import Derived

LIFE_S: Final = 12 * 3600
IDLE_S: Final = 3600
RENEW_S: Final = 60
"""The cookie's time of last activity is updated at most this often."""
ENDED_MAX: Final = 200
"""A user who has signed out more often within LIFE_S is signed out everywhere."""
_SEALING_PURPOSE: Final = b"ringstead console sessions 1"
_COOKIE: Final = "session"


@dataclass(frozen=True, slots=True)
class Session:
    """What the cookie holds."""

    id: str
    token: str = field(repr=False)
    generation: int
    began_s: float
    active_s: float
    cluster_key: bytes = field(default=b"", repr=False)
    """The key that opened the cookie. Empty: the present one. It is not in the cookie."""

    def has_ended(self, profile: ConsoleProfile) -> bool:
        """Whether its user has signed it out."""
        return self.generation < profile.generation or self.id in profile.ended_sessions


class Sessions:
    """Begins, checks and ends sessions."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._sealer = Sealer(backend.key, _SEALING_PURPOSE, for_clients=True)
        self._cookie_sealers = Derived(backend.key, lambda key: Sealer(key, _SEALING_PURPOSE))
        self._csrf_keys = Derived(backend.key, lambda key: hmac.digest(key, b"ringstead console csrf 1", "sha256"))
        self.profiles = ConsoleProfiles(backend.store, backend.key)
        mark = hmac.digest(backend.keys().first, b"ringstead console cookie", "sha256")
        self.cookie_name = "ringstead-" + mark[:4].hex()
        """Browsers share cookies between the ports of a host, so each cluster has its own name."""

    def begin(self, user: User, profile: ConsoleProfile) -> Session:
        """Begin a session for a user who has proved who they are."""
        now_s = self._backend.clock()
        token, _ = self._backend.identity.issue_token(user)
        return Session(secrets.token_urlsafe(16), token, profile.generation, now_s, now_s)

    async def resume(self, cookie: str) -> tuple[Session, User] | None:
        """The session of a cookie; None if it is none of ours or has ended. Raises StoreError."""
        session = self._open(cookie)
        if session is None:
            return None
        if self._backend.clock() >= min(session.began_s + LIFE_S, session.active_s + IDLE_S):
            return None
        try:
            user = await self._backend.identity.by_token(session.token)
        except BadCredentials:
            return None
        return None if session.has_ended(await self.profiles.get(user)) else (session, user)

    def cookie(self, session: Session) -> str:
        """Return the cookie that holds a session."""
        fields = asdict(session)
        cluster_key = fields.pop("cluster_key") or self._backend.keys().present
        return _seal(self._cookie_sealers.of(cluster_key), fields, _COOKIE)

    def _open(self, cookie: str) -> Session | None:
        for cluster_key in self._backend.keys().accepted:
            if fields := _unseal(self._cookie_sealers.of(cluster_key), cookie, _COOKIE):
                return Session(**fields | {"cluster_key": cluster_key})
        return None

    async def end(self, session: Session, user: User) -> None:
        """End a session on every machine, within seconds. Raises StoreError."""

        def ended(profile: ConsoleProfile) -> ConsoleProfile:
            kept = {id_: end_s for id_, end_s in profile.ended_sessions.items() if end_s > self._backend.clock()}
            if len(kept) >= ENDED_MAX:
                return profile.signed_out()
            return replace(profile, ended_sessions={**kept, session.id: session.began_s + LIFE_S})

        await self.profiles.change(user, ended)

    def csrf_token(self, session: Session, project: str) -> str:
        """What pages send with every POST."""
        return _csrf_token(self._csrf_keys.present(), session, project)

    def accepted_csrf_tokens(self, session: Session, project: str) -> list[str]:
        """Return the tokens that a POST may have. A page may have been loaded before the cluster key was rotated."""
        return [_csrf_token(key, session, project) for key in self._csrf_keys.accepted()]

    def seal(self, value: object, purpose: str) -> str:
        """A value that the browser keeps for us, and can neither read nor change."""
        return _seal(self._sealer, value, purpose)

    def unseal(self, text: str, purpose: str) -> Any:
        """The reverse; None for anything that was not sealed for this purpose."""
        return _unseal(self._sealer, text, purpose)


def _seal(sealer: Sealer, value: object, purpose: str) -> str:
    return base64.urlsafe_b64encode(sealer.seal(orjson.dumps(value), purpose.encode())).decode().rstrip("=")


def _unseal(sealer: Sealer, text: str, purpose: str) -> Any:
    try:
        return orjson.loads(sealer.open(base64.urlsafe_b64decode(text + "=="), purpose.encode()))
    except (ValueError, SecretUnreadable):
        return None


def _csrf_token(key: bytes, session: Session, project: str) -> str:
    return hmac.digest(key, f"{session.id} {project}".encode(), "sha256").hex()
