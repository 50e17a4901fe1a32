"""Who is asking: users found by access key, by password, by token; and users made and removed.

Problem: every request names a user, by an access key (S3), a name and password (Swift's v1 auth) or a token. The answer
must cost next to nothing on the hot path, must not depend on a database beside the store, and must change within seconds
at every proxy when a user is removed or a password is changed.

Idea: users are objects of the store itself (see user_store), so they are replicated and repaired like all else. A proxy
keeps what it read for a few seconds (`KNOWN_S`), and while the store can't be read at all, for longer
(see `proxy.store.cache`): a cluster that has lost a user's replicas still serves those whom it knew. What is derived from a
record (`_tokens`, `_keys`) is cached as long as the record, not longer: a removal would take twice the time.

A token is stateless: version, expiry, the user's name and the user's *stamp*, under an HMAC with a key derived from the
cluster's. The stamp is random and changes when the user is made anew or the password is set, so old tokens end as soon as
the record is read again. Verified tokens are remembered, so the hot path is one dictionary look-up and one comparison.

Secrets at rest: secret keys must be known to verify S3 signatures, so they are encrypted (AES-256-GCM under a derived key,
bound to the access key); passwords are scrypt hashes, computed in a thread, one at a time, a success remembered for some
seconds, so that a client that authenticates before each request costs one hash in that time. Too many who wait for a
hash are turned away (`IdentityBusy`).

Rejected: tokens kept in the store (a replicated write at each log-in, a read at each request), bcrypt and argon2 (a
dependency more; scrypt is in the standard library), secrets in clear (whoever reads a disk could sign).

Invariants:
- A password, a secret key or a token is compared in constant time and never logged; `repr` shows none.
- Unknown user and wrong password are the same error and take the same time.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import hashlib
import hmac
import os
import struct
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from proxy.identity.access_keys import AccessKey, KeyLimits
from proxy.identity.directory import Directory, IamUser
from proxy.identity.directory_store import read_directory
from proxy.identity.principals import role_session
from proxy.identity.sessions import TEMPORARY_KEY_PREFIX, Origin, SessionTokens
from proxy.identity.user_store import UserStore, key_holder
from proxy.identity.users import (
    STAMP_BYTES,
    AccessKeyTaken,
    BadCredentials,
    CorruptRecord,
    ExpiredSession,
    IdentityBusy,
    IdentityError,
    InvalidUser,
    NewUser,
    UnknownAccessKey,
    UnknownUser,
    User,
    UserExists,
    UserRecord,
    check_key_pair,
    check_new_user,
    check_password,
    is_access_key,
    with_description,
    with_keys,
    without_key,
)
from proxy.store.cache import Cache, remember
from proxy.store.sealing import Sealer, SecretUnreadable

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

__all__ = [
    "AccessKeyTaken",
    "BadCredentials",
    "CorruptRecord",
    "Identity",
    "IdentityBusy",
    "IdentityError",
    "InvalidUser",
    "NewUser",
    "UnknownAccessKey",
    "UnknownUser",
    "User",
    "UserExists",
]

KNOWN_S = 5.0
"""How long a proxy believes what it read of a user: the time that a removal takes to be felt everywhere."""
TOKEN_LIFE_S = 24 * 3600
PASSWORD_WAITERS_MAX = 64

_SCRYPT_N, _SCRYPT_R, _SCRYPT_P = 1 << 14, 8, 1
"""16 MiB and some 40 ms a hash: dear to guess, bearable to check."""
_SCRYPT_MEMORY_BYTES_MAX = 64 * 1024 * 1024
_TOKEN_PREFIX = b"AUTH_tk"
_TOKEN_VERSION = 1
_TOKEN_HEAD = struct.Struct(f">BQ{STAMP_BYTES}s")
_TOKEN_BYTES_MAX = 1024
_SIGNATURE_BYTES = 16


class Identity:
    """Users of one cluster, as one process knows them.

    `store` is the object store that holds them, `cluster_key` the secret that all nodes share, `clock` gives seconds since
    1970, `monotonic` seconds that never go back. Of `random_bytes` come keys, salts and stamps.
    """

    def __init__(
        self,
        store: ObjectStore,
        cluster_key: bytes,
        clock: Callable[[], float] = time.time,
        *,
        monotonic: Callable[[], float] = time.monotonic,
        random_bytes: Callable[[int], bytes] = os.urandom,
        token_life_s: int = TOKEN_LIFE_S,
        known_s: float = KNOWN_S,
    ) -> None:
        self._users = UserStore(store)
        self._clock = clock
        self._monotonic = monotonic
        self._random_bytes = random_bytes
        self._token_life_s = token_life_s
        self._known_s = known_s
        self._token_key = _derive(cluster_key, b"tokens")
        self._secrets = Sealer(cluster_key, b"ringstead identity 1\x00secret keys", random_bytes)
        self._password_key = random_bytes(32)
        self._hashing = trio.CapacityLimiter(1)
        self._records: Cache[UserRecord] = Cache(monotonic, known_s)
        self._owners: Cache[str] = Cache(monotonic, known_s)
        self._tokens: dict[bytes, tuple[float, User]] = {}
        self._keys: dict[str, tuple[float, User, str]] = {}
        self._passwords: dict[bytes, float] = {}
        self.session_tokens = SessionTokens(_derive(cluster_key, b"sessions"), random_bytes)
        self._read_directory = partial(read_directory, store)
        self._directories: Cache[Directory] = Cache(monotonic, known_s)
        self._sessions: dict[tuple[str, bytes], tuple[float, User, str]] = {}

    # ------------------------------------------------------------------------------------------------- who is asking

    def known_token(self, token: bytes) -> User | None:
        """The user of a token that was verified some seconds ago at most, else None: then ask `by_token`."""
        known = self._tokens.get(token)
        if known is not None and known[0] > self._monotonic():
            return known[1]
        return None

    async def by_token(self, token: str | bytes) -> User:
        """The user of a token. Raises BadCredentials, Unavailable."""
        raw = token if isinstance(token, bytes) else token.encode("utf-8", "surrogateescape")
        user = self.known_token(raw)
        if user is not None:
            return user
        full_name, stamp, expires_s = self._open_token(raw)
        try:
            record = await self._records.get(full_name, self._users.read)
        except UnknownUser:
            raise BadCredentials("the token is not valid") from None
        left_s = expires_s - self._clock()
        if not hmac.compare_digest(record.user.stamp, stamp) or left_s <= 0:
            raise BadCredentials("the token is not valid")
        until_s = min(self._records.fresh_until_s(full_name), self._monotonic() + left_s)
        remember(self._tokens, raw, (until_s, record.user))
        return record.user

    async def by_access_key(self, access_key: str, token: bytes | None = None) -> tuple[User, str]:
        """The user of an access key, with the key's limits, and the secret key.

        A key that is disabled or has expired is as unknown as one that never was. Raises UnknownAccessKey, Unavailable,
        CorruptRecord; for a temporary key with its session's `token` also BadCredentials and ExpiredSession.
        """
        if token and access_key.startswith(TEMPORARY_KEY_PREFIX):
            known = self._sessions.get((access_key, token))
            if known is None or known[0] <= self._monotonic():
                known = await self._open_session(access_key, token)
                remember(self._sessions, (access_key, token), known)
            return known[1], known[2]
        known = self._keys.get(access_key)
        if known is not None and known[0] > self._monotonic():
            return known[1], known[2]
        if not is_access_key(access_key):
            raise UnknownAccessKey("no user has this access key")
        record = await self._record_of_key(access_key)
        owner = record.user.full_name
        key = record.access_key(access_key)
        now_s = self._clock()
        for name, encrypted in record.secret_keys:
            if name == access_key and key.works(now_s * 1_000_000):
                secret = self._decrypt(access_key, encrypted)
                user = replace(record.user, limits=key.limits, key_expires_us=key.expires_us)
                until_s = self._records.fresh_until_s(owner)
                if key.expires_us:
                    until_s = min(until_s, self._monotonic() + key.expires_us / 1_000_000 - now_s)
                remember(self._keys, access_key, (until_s, user, secret))
                return user, secret
        raise UnknownAccessKey("no user has this access key")

    async def _record_of_key(self, access_key: str) -> UserRecord:
        """The record that lists an access key. Raises UnknownAccessKey."""
        for _ in range(2):
            owner = await self._owners.get(access_key, self._users.owner_of)
            with contextlib.suppress(UnknownUser):
                record = await self._records.get(owner, self._users.read)
                if access_key in record.user.access_keys:
                    return record
            # The key may be newer than the cached record, or its user renamed.
            self._owners.expire(access_key)
            self._records.expire(owner)
        raise UnknownAccessKey("no user has this access key")

    async def _open_session(self, access_key: str, token: bytes) -> tuple[float, User, str]:
        """Until when the answer may be cached, who has this session, and its secret key."""
        opened = self.session_tokens.open(access_key, token)
        if opened is None:
            raise BadCredentials("the session token is not valid")
        session, secret = opened
        origin = session.origin
        left_s = session.expires_s - self._clock()
        if left_s <= 0:
            raise ExpiredSession("the session has expired")
        ends_s = [self._monotonic() + left_s]
        user: User | None = None
        if origin.access_key:
            user, origin_secret = await self.by_access_key(origin.access_key)
            if origin_of(user, origin.access_key, origin_secret).fingerprint != origin.fingerprint:
                raise UnknownAccessKey("the session's access key was removed")
            ends_s.append(self._records.fresh_until_s(user.full_name))
        else:
            await self._directory_with(origin.project, origin.fingerprint)
            ends_s.append(self._directories.fresh_until_s(origin.project))
        key_expires_us = user.key_expires_us if user else 0
        if session.role_id:
            user = role_session(await self._directory_with(session.project, session.role_id), session)
            ends_s.append(self._directories.fresh_until_s(session.project))
        if user is None:
            raise BadCredentials("the session token is not valid")
        return min(ends_s), replace(user, session=session, key_expires_us=key_expires_us), secret

    async def _directory_with(self, project: str, entity_id: str) -> Directory:
        """A project's directory, which must have a session's role or provider. Raises UnknownAccessKey."""
        directory = await self._directories.get(project, self._read_directory)
        if entity_id not in directory.entities:
            self._directories.expire(project)
            directory = await self._directories.get(project, self._read_directory)
        if entity_id not in directory.entities:
            raise UnknownAccessKey("the session's role or identity provider was deleted")
        return directory

    async def by_password(self, full_name: str, password: str) -> User:
        """The user of PROJECT:NAME and a password. Raises BadCredentials, IdentityBusy, Unavailable."""
        try:
            record: UserRecord | None = await self._records.get(full_name, self._users.read)
        except UnknownUser:
            record = None
        salt, expected = (record.salt, record.password_hash) if record else (b"\x00" * 16, b"")
        clear = _clear(password)
        proof = hmac.digest(self._password_key, b"\x00".join((expected, _clear(full_name), clear)), "sha256")
        if record is not None and self._passwords.get(proof, 0.0) > self._monotonic():
            return record.user
        if self._hashing.statistics().tasks_waiting >= PASSWORD_WAITERS_MAX:
            raise IdentityBusy("too many passwords are being checked; try again in a second")
        actual = await self._hash(clear, salt)
        if record is None or not hmac.compare_digest(actual, expected):
            raise BadCredentials("wrong user or password")
        remember(self._passwords, proof, self._monotonic() + self._known_s)
        return record.user

    def issue_token(self, user: User) -> tuple[str, int]:
        """A token for `user`, and for how many seconds it is good."""
        expires_s = int(self._clock()) + self._token_life_s
        body = _TOKEN_HEAD.pack(_TOKEN_VERSION, expires_s, user.stamp) + user.full_name.encode()
        text = _TOKEN_PREFIX + base64.urlsafe_b64encode(self._sign(body) + body).rstrip(b"=")
        return text.decode(), self._token_life_s

    # -------------------------------------------------------------------------------------------------- for operators

    async def add_user(
        self,
        project: str,
        name: str,
        *,
        display_name: str = "",
        email: str = "",
        admin: bool = False,
        access_key: str | None = None,
        secret_key: str | None = None,
        password: str | None = None,
    ) -> NewUser:
        """Make a user; what is None is made up. Raises UserExists, AccessKeyTaken, InvalidUser, Unavailable."""
        check_new_user(project, name, display_name, email)
        access_key, secret_key = self._key_pair(access_key, secret_key)
        password = password if password is not None else self._made_up(24)
        check_password(password)
        user = User(
            project,
            name,
            display_name or name,
            email,
            admin,
            (access_key,),
            int(self._clock() * 1_000_000),
            self._random_bytes(STAMP_BYTES),
        )
        salt = self._random_bytes(16)
        hashed = await self._hash(_clear(password), salt)
        keys = ((access_key, self._encrypt(access_key, secret_key)),)
        described = (AccessKey(access_key, created_us=user.created_us),)
        await self._users.create(UserRecord(user, keys, salt, hashed, described=described))
        self._forget(user.full_name, access_key)
        return NewUser(user, access_key, secret_key, password)

    async def list_users(self) -> list[User]:
        """All users, by project and name. Raises Unavailable, CorruptRecord."""
        return [record.user for record in await self._all_records()]

    async def _all_records(self) -> list[UserRecord]:
        return sorted(await self._users.all() + await self._users.iam_users(), key=lambda one: one.user.full_name)

    async def show_user(self, full_name: str) -> User:
        """The user PROJECT:NAME, read afresh. Raises UnknownUser."""
        return (await self._users.read(full_name)).user

    async def remove_user(self, full_name: str) -> None:
        """Remove a user and free the access keys. What the project's account holds stays. Raises UnknownUser."""
        record = await self._users.remove(full_name)
        self._forget(full_name, *record.user.access_keys)

    async def set_password(self, full_name: str, password: str) -> User:
        """Set a password, and so end the user's tokens. Raises UnknownUser, InvalidUser."""
        salt, hashed = await self.hash_password(password)
        stamp = self._random_bytes(STAMP_BYTES)
        record = await self._users.change(
            full_name,
            lambda record: replace(record, user=replace(record.user, stamp=stamp), salt=salt, password_hash=hashed),
        )
        self._forget(full_name)
        return record.user

    async def add_access_key(
        self,
        full_name: str,
        access_key: str | None = None,
        secret_key: str | None = None,
        *,
        note: str = "",
        expires_us: int = 0,
        limits: KeyLimits | None = None,
    ) -> tuple[str, str]:
        """Give a user one more access key; -> the key and its secret. Raises UnknownUser, AccessKeyTaken, InvalidUser."""
        key, secret = self._key_pair(access_key, secret_key)
        now_us = int(self._clock() * 1_000_000)
        try:
            described = AccessKey(key, note, now_us, expires_us=expires_us, limits=limits)
        except ValueError as error:
            raise InvalidUser(str(error)) from error
        if described.has_expired(now_us):
            raise InvalidUser("the key would have expired already")
        await self._users.claim_key(key, key_holder(await self.show_user(full_name)))
        pair = (key, self._encrypt(key, secret))
        await self._users.change(
            full_name,
            lambda record: with_description(with_keys(record, (*without_key(record, key), pair)), described),
        )
        self._forget(full_name, key)
        return key, secret

    async def list_access_keys(self, full_name: str | None = None) -> list[tuple[User, AccessKey]]:
        """The access keys of one user, or of all, with what is known of them. Raises UnknownUser, Unavailable."""
        records = await self._all_records() if full_name is None else [await self._users.read(full_name)]
        return [(record.user, record.access_key(key)) for record in records for key in record.user.access_keys]

    async def owner_of_access_key(self, access_key: str) -> str:
        """PROJECT:NAME of the user who has an access key, in whatever state. Raises UnknownAccessKey, Unavailable."""
        record = None
        if is_access_key(access_key):
            with contextlib.suppress(UnknownAccessKey):
                record = await self._users.find(await self._users.owner_of(access_key))
        if record is None or access_key not in record.user.access_keys:
            raise UnknownAccessKey(f"no user has the access key {access_key}")
        return record.user.full_name

    async def switch_access_key(self, full_name: str, access_key: str, *, disabled: bool) -> None:
        """Let an access key work no more, or again. Raises UnknownUser, UnknownAccessKey."""

        def switch(record: UserRecord) -> UserRecord:
            if access_key not in record.user.access_keys:
                raise UnknownAccessKey(f"{full_name} has no access key {access_key}")
            return with_description(record, replace(record.access_key(access_key), disabled=disabled))

        await self._users.change(full_name, switch)
        self._forget(full_name, access_key)

    async def remove_access_key(self, full_name: str, access_key: str) -> None:
        """Take an access key from a user. Raises UnknownUser, UnknownAccessKey."""
        if access_key not in (await self._users.read(full_name)).user.access_keys:
            raise UnknownAccessKey(f"{full_name} has no access key {access_key}")
        left = await self._users.change(full_name, lambda record: with_keys(record, without_key(record, access_key)))
        await self._users.release_key(access_key, key_holder(left.user))
        self._forget(full_name, access_key)

    def _forget(self, full_name: str, *access_keys: str) -> None:
        """Drop what this process remembers of a user (others do within `known_s`)."""
        self._records.forget(full_name)
        for access_key in access_keys:
            self._owners.forget(access_key)
        self._tokens.clear()
        self._keys.clear()
        self._sessions.clear()

    def forget_directory(self, directory: Directory) -> None:
        """Drop what this process remembers of a directory that it has replaced (others do within `known_s`)."""
        self._directories.forget(directory.project)
        self._sessions.clear()
        for user in directory.all(IamUser):
            self._forget(f"{directory.project}:{user.name}")

    # ------------------------------------------------------------------------------------------------------- secrets

    def new_key(self) -> tuple[str, str, bytes]:
        """An access key that nobody has yet, its secret, and the secret as it is stored."""
        access_key, secret = self._key_pair(None, None)
        return access_key, secret, self._encrypt(access_key, secret)

    async def hash_password(self, password: str) -> tuple[bytes, bytes]:
        """A new salt and the password's hash. Raises InvalidUser."""
        check_password(password)
        salt = self._random_bytes(16)
        return salt, await self._hash(_clear(password), salt)

    def _sign(self, body: bytes) -> bytes:
        return hmac.digest(self._token_key, body, "sha256")[:_SIGNATURE_BYTES]

    def _open_token(self, token: bytes) -> tuple[str, bytes, int]:
        """Name, stamp and expiry of a token that we signed. Raises BadCredentials."""
        raw = b""
        if token.startswith(_TOKEN_PREFIX) and len(token) <= _TOKEN_BYTES_MAX:
            text = token[len(_TOKEN_PREFIX) :]
            try:
                raw = base64.b64decode(text + b"=" * (-len(text) % 4), b"-_", validate=True)
            except (binascii.Error, ValueError):
                raise BadCredentials("the token is not valid") from None
        signature, body = raw[:_SIGNATURE_BYTES], raw[_SIGNATURE_BYTES:]
        if len(body) <= _TOKEN_HEAD.size or not hmac.compare_digest(signature, self._sign(body)):
            raise BadCredentials("the token is not valid")
        version, expires_s, stamp = _TOKEN_HEAD.unpack_from(body)
        if version != _TOKEN_VERSION or expires_s <= self._clock():
            raise BadCredentials("the token is not valid")
        return body[_TOKEN_HEAD.size :].decode(), stamp, expires_s

    async def _hash(self, clear: bytes, salt: bytes) -> bytes:
        """A password's hash, computed beside everything else, one at a time."""
        return await trio.to_thread.run_sync(_scrypt, clear, salt, limiter=self._hashing)

    def _encrypt(self, access_key: str, secret: str) -> bytes:
        return self._secrets.seal(secret.encode(), access_key.encode())

    def _decrypt(self, access_key: str, encrypted: bytes) -> str:
        try:
            return self._secrets.open(encrypted, access_key.encode()).decode()
        except SecretUnreadable:
            raise CorruptRecord(
                f"the secret of access key {access_key} can't be decrypted with this cluster's key"
            ) from None

    def _key_pair(self, access_key: str | None, secret_key: str | None) -> tuple[str, str]:
        """The pair as given, or one that is made up."""
        if (access_key is None) != (secret_key is None):
            raise InvalidUser("give both an access key and a secret key, or neither")
        if access_key is None or secret_key is None:
            return base64.b32encode(self._random_bytes(13)).decode()[:20], self._made_up(40)
        check_key_pair(access_key, secret_key)
        return access_key, secret_key

    def _made_up(self, length: int) -> str:
        """A secret of letters and digits, about 5.9 random bits in each."""
        return base64.b64encode(self._random_bytes(length), b"Zz").decode()[:length]


def origin_of(user: User, access_key: str, secret: str) -> Origin:
    """What a session depends on if this caller asks for it with this key."""
    if user.session is not None:
        return user.session.origin
    return Origin(access_key, hashlib.sha256(f"{user.unique_id} {secret}".encode()).hexdigest()[:32])


def _derive(cluster_key: bytes, purpose: bytes) -> bytes:
    """A key of its own for each purpose, so that none tells of another."""
    return hmac.digest(cluster_key, b"ringstead identity 1\x00" + purpose, "sha256")


def _scrypt(password: bytes, salt: bytes) -> bytes:
    return hashlib.scrypt(
        password, salt=salt, n=_SCRYPT_N, r=_SCRYPT_R, p=_SCRYPT_P, maxmem=_SCRYPT_MEMORY_BYTES_MAX, dklen=32
    )


def _clear(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
