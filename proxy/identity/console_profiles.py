"""What the web console keeps about a user: second factors, and which sessions have been ended.

A profile is one encrypted stored record, so a one-time code works once however many machines serve
the console. It is not part of the user's record, because earlier versions drop unknown fields when they rewrite that.

Invariant: a profile that can't be read is an error, never an empty profile. That would switch the second factor off.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Final

import orjson

from proxy.identity.key_marks import is_old_mark, mark_of
from proxy.identity.profiles import without_empty
from proxy.identity.users import CorruptRecord, User
from proxy.store.cache import Cache
from proxy.store.encryption.sealing import Sealer
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.store import ObjectStore
from ringstead_common.cluster_keys import ClusterKeys, KeySet, as_keys

PROFILES: Final = b"\x00console-profiles"
CACHE_S: Final = 5.0
_FORMAT: Final = 1


@dataclass(frozen=True, slots=True)
class Passkey:
    """`credential` is WebAuthn's attested credential data in hexadecimal. It works at the host name `site` only."""

    name: str
    site: str
    credential: str
    created_s: float


@dataclass(frozen=True, slots=True)
class ConsoleProfile:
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
    totp_mark: str = ""
    """Tells under which cluster key the app was set up (see `key_marks`). It is stored only after a rotation."""

    @property
    def has_second_factor(self) -> bool:
        """Whether the password is not enough."""
        return bool(self.totp_secret or self.passkeys)

    def has_old_app(self, keys: KeySet) -> bool:
        """Whether it has an authenticator app that was set up before the present generation of the cluster key."""
        return bool(self.totp_secret) and is_old_mark(keys, self.totp_secret.encode(), bytes.fromhex(self.totp_mark))

    def signed_out(self) -> ConsoleProfile:
        """The profile with all sessions ended."""
        return replace(self, generation=self.generation + 1, ended_sessions={})

    def reset(self) -> ConsoleProfile:
        """Return the profile without second factors, and with all sessions ended."""
        return ConsoleProfile(generation=self.generation + 1)


class ConsoleProfiles:
    """The console profiles of one cluster. Methods raise StoreError and CorruptRecord."""

    def __init__(
        self, store: ObjectStore, cluster_key: bytes | ClusterKeys, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._records = store.records
        self._keys = as_keys(cluster_key)
        self._sealer = Sealer(cluster_key, b"ringstead console profiles 1")
        self._cache: Cache[ConsoleProfile] = Cache(monotonic, CACHE_S)

    async def get(self, user: User, *, fresh: bool = False) -> ConsoleProfile:
        """Return the user's profile, as it is now if `fresh`.

        Else it is at most CACHE_S old, or `STALE_S` while no majority answers.
        """
        return await (self._cache.reload if fresh else self._cache.get)(_name(user), self._read)

    async def change(self, user: User, change: Callable[[ConsoleProfile], ConsoleProfile]) -> ConsoleProfile:
        """Replace it by what `change` makes of it, which is asked again if somebody else was quicker."""
        name, results = _name(user), list[ConsoleProfile]()

        def change_data(sealed: bytes | None) -> bytes:
            old = self._open(name, sealed)
            new = change(old)
            if new.totp_secret != old.totp_secret:
                new = replace(new, totp_mark=_totp_mark(self._keys(), new.totp_secret))
            results.append(new)
            fields = without_empty(asdict(new), "totp_mark")
            return self._sealer.seal(orjson.dumps([_FORMAT, fields]), name.encode())

        await self._records.change(_record(name), change_data)
        self._cache.forget(name)
        return results[-1]

    async def _read(self, name: str) -> ConsoleProfile:
        return self._open(name, (await self._records.read(_record(name))).data)

    def _open(self, name: str, sealed: bytes | None) -> ConsoleProfile:
        if sealed is None:
            return ConsoleProfile()
        version, fields = orjson.loads(self._sealer.open(sealed, name.encode()))
        if version != _FORMAT:
            raise CorruptRecord(f"the sign-in settings of {name} were written by a later version")
        return ConsoleProfile(**fields | {"passkeys": [Passkey(**one) for one in fields["passkeys"]]})


def _totp_mark(keys: KeySet, totp_secret: str) -> str:
    return mark_of(keys, totp_secret.encode()).hex() if totp_secret else ""


def _record(name: str) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, PROFILES, name.encode())


def _name(user: User) -> str:
    """A new user of the same name has a new profile."""
    return f"{user.full_name}/{user.created_us}"
