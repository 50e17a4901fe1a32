"""What the web console keeps about a user: second factors, and which sessions have been ended.

A profile is one encrypted object, replaced by compare-and-swap, so a one-time code works once however many machines serve
the console. It is not part of the user's record, because earlier versions drop unknown fields when they rewrite that.

Invariant: a profile that can't be read is an error, never an empty profile. That would switch the second factor off.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import orjson

from proxy.identity.users import CorruptRecord, IdentityBusy, User
from proxy.store.cache import Cache
from proxy.store.model import Conditions, NoSuchContainer, NoSuchObject, PreconditionFailed, PutObjectRequest
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.sealing import Sealer
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody

PROFILES: Final = b"\x00console-profiles"
CACHE_S: Final = 5.0
_FORMAT: Final = 1
_ATTEMPTS: Final = 10


@dataclass(frozen=True, slots=True)
class Passkey:
    """`credential` is WebAuthn's attested credential data in hexadecimal. It works at the host name `site` only."""

    name: str
    site: str
    credential: str
    created_s: float


@dataclass(frozen=True, slots=True)
class ConsoleProfile:
    """One user's."""

    totp_secret: str = field(default="", repr=False)
    """In base32; empty without an authenticator app."""
    totp_step: int = 0
    """The time step of the last code that was accepted. Only later ones are."""
    wrong_codes: int = 0
    """Since the last sign-in."""
    passkeys: Sequence[Passkey] = ()
    challenge_s: float = 0.0
    """When the last challenge was issued that a passkey has answered. Only later ones are accepted."""
    recovery_codes: Sequence[str] = field(default=(), repr=False)
    """Digests of those that are unused."""
    generation: int = 0
    """Sessions of earlier generations have ended."""
    ended_sessions: Mapping[str, float] = field(default_factory=dict)
    """Ids, and when each session would have expired."""

    @property
    def has_second_factor(self) -> bool:
        """Whether the password is not enough."""
        return bool(self.totp_secret or self.passkeys)

    def signed_out(self) -> ConsoleProfile:
        """With all sessions ended."""
        return replace(self, generation=self.generation + 1, ended_sessions={})

    def reset(self) -> ConsoleProfile:
        """Without second factors, and with all sessions ended."""
        return ConsoleProfile(generation=self.generation + 1)


class ConsoleProfiles:
    """Those of one cluster. Methods raise StoreError and CorruptRecord."""

    def __init__(self, store: ObjectStore, cluster_key: bytes, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._store = store
        self._sealer = Sealer(cluster_key, b"ringstead console profiles 1")
        self._cache: Cache[tuple[ConsoleProfile, str]] = Cache(monotonic, CACHE_S)

    async def get(self, user: User, *, fresh: bool = False) -> ConsoleProfile:
        """As it was at most CACHE_S ago, or as it was last seen while the store does not answer."""
        if fresh:
            self._cache.expire(_name(user))
        return (await self._cache.get(_name(user), self._read))[0]

    async def change(self, user: User, change: Callable[[ConsoleProfile], ConsoleProfile]) -> ConsoleProfile:
        """Replace it by what `change` makes of it, which is asked again if somebody else was quicker."""
        name = _name(user)
        for _ in range(_ATTEMPTS):
            before, etag = await self._read(name)
            after = change(before)
            if not etag:
                await self._store.create_container(RESERVED_ACCOUNT, PROFILES, {})
            body = BytesBody(self._sealer.seal(orjson.dumps([_FORMAT, after]), name.encode()))
            request = PutObjectRequest(conditions=Conditions((etag,)) if etag else Conditions(if_none_match=("*",)))
            try:
                await self._store.put_object(RESERVED_ACCOUNT, PROFILES, name.encode(), body, request)
            except PreconditionFailed:
                continue
            self._cache.forget(name)
            return after
        raise IdentityBusy(f"others are changing the sign-in settings of {user.full_name}; try again")

    async def _read(self, name: str) -> tuple[ConsoleProfile, str]:
        try:
            info, sealed = await self._store.read_object(RESERVED_ACCOUNT, PROFILES, name.encode())
        except (NoSuchObject, NoSuchContainer):
            return ConsoleProfile(), ""
        version, fields = orjson.loads(self._sealer.open(sealed, name.encode()))
        if version != _FORMAT:
            raise CorruptRecord(f"the sign-in settings of {name} were written by a later version")
        return ConsoleProfile(**fields | {"passkeys": [Passkey(**one) for one in fields["passkeys"]]}), info.etag


def _name(user: User) -> str:
    """A new user of the same name has a new profile."""
    return f"{user.full_name}/{user.created_us}"
