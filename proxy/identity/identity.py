"""Who is asking: users found by access key, by password, by token; and users made and removed.

Problem: every request names a user, by an access key (S3), a name and password (Swift's v1 auth) or a token. The answer
must cost next to nothing on the hot path, must not depend on a database beside the store, and must change within seconds
at every proxy when a user is removed or a password is changed.

Idea: users are objects of the store itself (see user_store), so they are replicated and repaired like all else. A proxy
keeps what a majority has confirmed for a few seconds (`KNOWN_S`), and while no majority answers for `STALE_S` in all
(see `proxy.store.cache`). A minority's answer never grants a right. What is derived from a record (`_tokens`, `_keys`)
is cached as long as the record, not longer: a removal would take twice the time.

A token is stateless (see `tokens`) and carries the user's *stamp*. The stamp is random and changes when the user is made
anew, disabled or given a new password, so old tokens end as soon as the record is read again. Verified tokens are
remembered with the user's role worked out (see `scopes`), so the hot path is one dictionary look-up and one comparison.

Secrets at rest: secret keys must be known to verify S3 signatures, so they are encrypted (AES-256-GCM under a derived key,
bound to the access key); passwords are hashed (see `passwords`).

Rejected: tokens kept in the store (a replicated write at each log-in, a read at each request), secrets in clear (whoever
reads a disk could sign).

Invariants:
- A password, a secret key or a token is compared in constant time and never logged; `repr` shows none.
- Unknown user and wrong password are the same error and take the same time.
- A token or a session ends at most `KNOWN_S` after the generation of the cluster key that signed it.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import hmac
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from proxy.identity.access_keys import AccessKey, KeyLimits
from proxy.identity.directory import Directory, IamUser
from proxy.identity.directory_store import read_directory
from proxy.identity.indexes import Indexes
from proxy.identity.key_marks import SALT_BYTES, marked_salt
from proxy.identity.owned_ids import owner_of
from proxy.identity.passwords import PASSWORD_WAITERS_MAX, FailureLimiter, Passwords
from proxy.identity.principals import narrowed_session, restricted, role_session
from proxy.identity.profiles import LDAP_DOMAIN, Assignment, ProjectRole
from proxy.identity.registry import EMPTY, Registry
from proxy.identity.repository_keys import RepositoryKeys
from proxy.identity.scopes import Login, assignments_of, in_role, login_of, needs_registry, scoped
from proxy.identity.sessions import TEMPORARY_KEY_PREFIX, Origin, SessionTokens
from proxy.identity.tokens import Token, TokenSigner
from proxy.identity.user_store import UserStore, key_holder
from proxy.identity.users import (
    STAMP_BYTES,
    AccessKeyTaken,
    BadCredentials,
    Conflict,
    CorruptRecord,
    ExpiredSession,
    IdentityBusy,
    IdentityError,
    InvalidUser,
    NewUser,
    NotForProject,
    UnknownAccessKey,
    UnknownUser,
    User,
    UserExists,
    UserRecord,
    check_key_pair,
    check_new_user,
    check_password,
    check_stamp,
    is_access_key,
    with_description,
    with_keys,
    with_profile,
    without_key,
)
from proxy.store.cache import STALE_S, Cache, remember
from proxy.store.data_format import has_format_3, has_format_4
from proxy.store.encryption.sealing import Sealer, SecretUnreadable
from proxy.store.model import Unavailable
from ringstead_common.cluster_keys import ClusterKeys, Derived, as_keys

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

__all__ = [
    "PASSWORD_WAITERS_MAX",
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


class Identity:
    """Users of one cluster, as one process knows them.

    `store` is the object store that holds them, `cluster_key` the secret that all nodes share, `clock` gives seconds since
    1970, `monotonic` seconds that never go back. Of `random_bytes` come keys, salts and stamps.
    """

    def __init__(
        self,
        store: ObjectStore,
        cluster_key: bytes | ClusterKeys,
        clock: Callable[[], float] = time.time,
        *,
        monotonic: Callable[[], float] = time.monotonic,
        random_bytes: Callable[[int], bytes] = os.urandom,
        token_life_s: int = TOKEN_LIFE_S,
        known_s: float = KNOWN_S,
        stale_s: float = STALE_S,
    ) -> None:
        self.store = store
        self.keys = as_keys(cluster_key)
        self.users = UserStore(store)
        self.indexes = Indexes()
        self.clock = clock
        self._monotonic = monotonic
        self.random_bytes = random_bytes
        self._token_life_s = token_life_s
        self.signer = TokenSigner(Derived(cluster_key, partial(_derive, purpose=b"tokens")))
        self.sealer: Callable[[bytes], Sealer] = lambda purpose: Sealer(cluster_key, purpose, random_bytes)
        """For other secrets that are stored under the cluster key."""
        self._secrets = Sealer(cluster_key, b"ringstead identity 1\x00secret keys", random_bytes)
        self.passwords = Passwords(random_bytes(32), monotonic, known_s)
        self.failures = FailureLimiter(monotonic)
        self._changing = trio.Lock()
        """Changes from one process take turns, instead of failing each other's conditional writes."""
        self._registry: Cache[Registry] = Cache(monotonic, known_s, stale_s)
        self._records: Cache[UserRecord] = Cache(monotonic, known_s, stale_s)
        self._owners: Cache[str] = Cache(monotonic, known_s, stale_s)
        self._tokens: dict[bytes, tuple[float, User]] = {}
        self._keys: dict[str, tuple[float, User, str]] = {}
        self.session_tokens = SessionTokens(Derived(cluster_key, partial(_derive, purpose=b"sessions")), random_bytes)
        self.repository_keys = RepositoryKeys(store.records, cluster_key, monotonic, known_s)
        self._read_directory = partial(read_directory, store)
        self._directories: Cache[Directory] = Cache(monotonic, known_s, stale_s)
        self._sessions: dict[tuple[str, bytes], tuple[float, User, str]] = {}

    # ------------------------------------------------------------------------------------------------- who is asking

    def known_token(self, token: bytes) -> User | None:
        """The user of a token that was verified some seconds ago at most, else None: then ask `by_token`."""
        known = self._tokens.get(token)
        if known is not None and known[0] > self._monotonic():
            return known[1]
        return None

    async def by_token(self, token: str | bytes) -> User:
        """The user of a token, in the token's project. Raises BadCredentials, Unavailable."""
        raw = token if isinstance(token, bytes) else token.encode("utf-8", "surrogateescape")
        user = self.known_token(raw)
        if user is not None:
            return user
        login = await self.login(raw)
        if login.user is None:
            raise NotForProject("the token is not for a project")
        left_s = login.token.expires_s - self.clock()
        until_s = min(self._fresh_until_s(login.record, login.token.project), self._monotonic() + left_s)
        if login.trustor is not None:
            of_trustor_s = self._records.fresh_until_s(login.trustor.user.full_name, login.trustor)
            until_s = min(until_s, of_trustor_s, self._registry.fresh_until_s(""))
        remember(self._tokens, raw, (until_s, login.user))
        return login.user

    async def login(self, text: str | bytes, *, fresh: bool = False) -> Login:
        """All about a token, which may be unscoped. Raises BadCredentials, Unavailable."""
        token = self.signer.open(text if isinstance(text, bytes) else text.encode("utf-8", "replace"), self.clock())
        with contextlib.suppress(UnknownUser):
            for again in (fresh, True):  # the token may be newer than what is cached
                record = await self.record(token.user_id, fresh=again)
                if token.trust_id:
                    trustor = await self.record(owner_of(token.trust_id), fresh=again)
                    login = login_of(token, record, await self.registry(fresh=again), trustor)
                else:
                    login = login_of(token, record, await self._registry_for(record, token.project, again))
                if login is not None:
                    return login
        raise BadCredentials("the token is not valid")

    async def record(self, full_name: str, *, fresh: bool = False) -> UserRecord:
        """A user's record, cached unless `fresh`. Raises UnknownUser, Unavailable."""
        read = self._records.reload if fresh else self._records.get
        return await read(full_name, self.users.read)

    async def registry(self, *, fresh: bool = False) -> Registry:
        """Domains, projects and groups, cached unless `fresh`. Raises Unavailable."""
        read = self._registry.reload if fresh else self._registry.get
        return await read("", lambda _: self.users.registry.read())

    async def _registry_for(self, record: UserRecord, project: str, fresh: bool = False) -> Registry:
        return await self.registry(fresh=fresh) if needs_registry(record, project) else EMPTY

    def _fresh_until_s(self, record: UserRecord, project: str) -> float:
        """Return the time until which a user's role in a project may be cached."""
        until_s = self._records.fresh_until_s(record.user.full_name, record)
        return min(until_s, self._registry.fresh_until_s("")) if needs_registry(record, project) else until_s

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
        key, project = record.access_key(access_key), record.project_of(access_key)
        user = scoped(record, await self._registry_for(record, project), project)
        if user is None:  # a group's role may be newer than the cached registry
            user = scoped(record, await self._registry_for(record, project, True), project)
        now_s = self.clock()
        if user is None or not key.works(now_s * 1_000_000):
            raise UnknownAccessKey("no user has this access key")
        secret = self.secret_of(record, access_key)
        user = replace(user, limits=key.limits, key_expires_us=key.expires_us)
        if key.policy:
            if user.iam is None:
                raise CorruptRecord(f"the access key {access_key} has a policy, but is not an IAM user's")
            user = replace(user, iam=restricted(user.iam, (key.policy,)))
        until_s = self._fresh_until_s(record, project)
        if key.expires_us:
            until_s = min(until_s, self._monotonic() + key.expires_us / 1_000_000 - now_s)
        remember(self._keys, access_key, (until_s, user, secret))
        return user, secret

    async def _record_of_key(self, access_key: str) -> UserRecord:
        """The record that lists an access key. Raises UnknownAccessKey."""
        for _ in range(2):
            owner = await self._owners.get(access_key, self.users.owner_of)
            with contextlib.suppress(UnknownUser):
                record = await self._records.get(owner, self.users.read)
                if access_key in record.user.access_keys:
                    return record
            # The key may be newer than the cached record, or its user renamed.
            self._owners.expire(access_key)
            self._records.expire(owner)
        raise UnknownAccessKey("no user has this access key")

    async def _open_session(self, access_key: str, token: bytes) -> tuple[float, User, str]:
        """Check a session token. Returns until when the answer may be cached, who has this session, and its secret key."""
        opened = self.session_tokens.open(access_key, token)
        if opened is None:
            raise BadCredentials("the session token is not valid")
        session, secret = opened
        origin = session.origin
        left_s = session.expires_s - self.clock()
        if left_s <= 0:
            raise ExpiredSession("the session has expired")
        ends_s = [self._monotonic() + left_s]
        user: User | None = None
        if origin.access_key:
            user, origin_secret = await self.by_access_key(origin.access_key)
            if origin_of(user, origin.access_key, origin_secret).fingerprint != origin.fingerprint:
                raise UnknownAccessKey("the session's access key was removed")
            if user.is_confined and session.role_id:
                raise UnknownAccessKey(f"a {user.role or 'restricted key'} can't assume a role")
            ends_s.append(self._keys[origin.access_key][0])
        elif origin.login:
            user = await self.by_token(origin.login)
            ends_s.append(self._tokens[origin.login.encode()][0])
        else:
            await self._directory_with(origin.project, origin.fingerprint)
            ends_s.append(self._directories.fresh_until_s(origin.project))
        key_expires_us = user.key_expires_us if user else 0
        if session.role_id:
            user = role_session(await self._directory_with(session.project, session.role_id), session)
            ends_s.append(self._directories.fresh_until_s(session.project))
            if not (await self.registry()).is_project_enabled(session.project):
                raise UnknownAccessKey("the role's project is disabled")
            ends_s.append(self._registry.fresh_until_s(""))
        if user is None:
            raise BadCredentials("the session token is not valid")
        if session.narrows_user:
            directory = Directory(user.project)
            if session.policy_arns:
                directory = await self._directories.reload(user.project, self._read_directory)
                ends_s.append(self._directories.fresh_until_s(user.project))
            user = narrowed_session(directory, user, session)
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

    async def by_password(self, full_name: str, password: str, client: str | None = None) -> User:
        """The user of PROJECT:NAME and a password, in that project, or else in their default project.

        Failures count against the address `client`. Raises BadCredentials, IdentityBusy, Unavailable.
        """
        with self.failures.attempt(full_name, client):
            try:
                record = await self.record(full_name)
            except UnknownUser:
                await self.passwords.matches(password)
            else:
                if await self.passwords.matches(password, record.salt, record.password_hash):
                    for project in (record.user.home, record.profile.default_project):
                        if user := scoped(record, await self._registry_for(record, project), project):
                            return user
            raise BadCredentials("wrong user or password")

    def issue_token(self, user: User, life_s: int | None = None, *, parent: str = "") -> tuple[str, int]:
        """A token for `user` in their project, and for how many seconds it is good.

        One with its own `life_s` is meant to be handed on: it is bound to the project and to the user's present role.
        `parent` is the token with which the user asks. The new one ends with its cluster key. Raises BadCredentials.
        """
        token = self.new_token(user)
        if parent:
            token = replace(token, cluster_key=self.signer.open(parent.encode(), 0).cluster_key)
        if life_s is not None:
            token = replace(token, expires_s=token.issued_s + life_s, role=user.role)
        elif user.project == user.home and not (user.reader or user.guest):
            token = replace(token, id="")  # the format that version 0.1 accepts
        return self.signer.sign(token), token.expires_s - token.issued_s

    def new_token(self, user: User) -> Token:
        """A token that begins now, not signed yet."""
        now_s = int(self.clock())
        return Token(user.full_name, user.stamp, now_s + self._token_life_s, user.project, self._made_up(16), now_s)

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
        role: ProjectRole | None = None,
    ) -> NewUser:
        """Make a user who is a member of `project`, unless `role` or `admin` says otherwise. Missing secrets are made up.

        Raises UserExists, AccessKeyTaken, InvalidUser, Unavailable.
        """
        check_new_user(project, name, display_name, email)
        if role is not None:
            self.check_storable(role)
        access_key, secret_key = self._key_pair(access_key, secret_key)
        password = password if password is not None else self._made_up(24)
        user = User(
            project,
            name,
            display_name or name,
            email,
            admin,
            (access_key,),
            int(self.clock() * 1_000_000),
            self.new_stamp(),
        )
        salt, hashed = await self.hash_password(password)
        keys = ((access_key, self._encrypt(access_key, secret_key)),)
        described = (AccessKey(access_key, created_us=user.created_us),)
        record = UserRecord(user, keys, salt, hashed, described=described)
        record = await self.create(with_profile(record, assignments=(Assignment(project, role),)) if role else record)
        return NewUser(in_role(record.user, project, role) if role else record.user, access_key, secret_key, password)

    def check_storable(self, role: ProjectRole) -> None:
        """Refuse a role that some machine of the cluster may not know. Raises InvalidUser."""
        if role.needs_format_3 and not has_format_3(self.store.cluster):
            raise InvalidUser(f"the role {role} can be given once all nodes are upgraded (ringstead upgrade finish)")

    def require_format_3(self, features: str) -> None:
        """Refuse these features while some machine may take a record with them for damaged. Raises InvalidUser."""
        if not has_format_3(self.store.cluster):
            raise InvalidUser(f"{features} work once all nodes are upgraded (ringstead upgrade finish)")

    def require_format_4(self, features: str) -> None:
        """Refuse features that release 0.3 does not know, like `require_format_3`."""
        if not has_format_4(self.store.cluster):
            raise InvalidUser(f"{features} work once all nodes are upgraded (ringstead upgrade finish)")

    def can_fence(self) -> bool:
        """Whether the fields of `project_roles` may be stored. Raises Unavailable if no device tells its data format."""
        if not any(replica.client.connected for replica in self.store.cluster.replicas.values()):
            raise Unavailable("no device is connected; retry")
        return has_format_3(self.store.cluster)

    async def create(self, record: UserRecord) -> UserRecord:
        """Store a new user. Raises UserExists, AccessKeyTaken, Conflict, Unavailable."""
        user, registry = record.user, await self.registry(fresh=True)
        if (named := registry.project_named(user.home)) not in (None, user.home):
            raise Conflict(f"{user.home} is the name of the project with the ID {named}; use the ID")
        registry.project(user.home).check_not_deleting()
        if registry.users_renamed_to(user.name):
            for other in await self.users.namesakes(user.name, record.profile.domain):
                if other.user.name != user.name:
                    raise UserExists(f"there is a user {user.name} already, with the ID {other.user.full_name}")
        record = with_profile(record, suspended=not registry.is_project_enabled(user.home))
        await self.users.create(record)
        self._forget(user.full_name, *user.access_keys)
        if (await self.registry(fresh=True)).is_project_enabled(user.home):
            return record
        return await self.change_profile(user.full_name, partial(with_profile, suspended=True))  # disabled meanwhile

    async def change_profile(self, full_name: str, change: Callable[[UserRecord], UserRecord]) -> UserRecord:
        """Change the record of a user who is not an IAM user. Raises UnknownUser, InvalidUser, Unavailable."""

        def checked(record: UserRecord) -> UserRecord:
            if record.user.iam is not None:
                raise InvalidUser(f"{full_name} is an IAM user; manage it with `aws iam`")
            return change(record)

        async with self._changing:
            record = await self.users.change(full_name, checked)
        self._forget(full_name)
        return record

    async def change_registry(self, change: Callable[[Registry], Registry]) -> Registry:
        """Change domains, projects or groups. Raises Conflict, Unavailable."""
        async with self._changing:
            registry = await self.users.registry.change(change)
        self._registry.forget("")
        self._forget_callers()
        return registry

    async def list_users(self) -> list[User]:
        """All users, by project and name. Raises Unavailable, CorruptRecord."""
        return [record.user for record in await self._all_records()]

    async def _all_records(self) -> list[UserRecord]:
        return sorted(await self.users.all() + await self.users.iam_users(), key=lambda one: one.user.full_name)

    async def show_user(self, full_name: str) -> User:
        """The user PROJECT:NAME, read afresh. Raises UnknownUser."""
        return (await self.users.read(full_name)).user

    async def remove_user(self, full_name: str) -> None:
        """Remove a user and free the access keys. What the project's account holds stays. Raises UnknownUser."""
        record = await self.users.remove(full_name)
        self._forget(full_name, *record.user.access_keys)

    async def set_password(self, full_name: str, password: str, *, own_stamp: bytes | None = None) -> User:
        """Set a password, and so end the user's tokens. Raises UnknownUser, InvalidUser.

        Users who ask for themselves give `own_stamp`; see `check_stamp`.
        """
        if (await self.users.read(full_name)).profile.domain == LDAP_DOMAIN:
            raise InvalidUser("the LDAP server keeps the passwords of its users")
        salt, hashed = await self.hash_password(password)
        stamp = self.new_stamp()

        def change(record: UserRecord) -> UserRecord:
            if record.user.stamp != stamp:  # else an earlier attempt of this write has arrived
                check_stamp(record, own_stamp)
            return replace(record, user=replace(record.user, stamp=stamp), salt=salt, password_hash=hashed)

        record = await self.users.change(full_name, change)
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
        project: str = "",
        own_stamp: bytes | None = None,
    ) -> tuple[str, str]:
        """Give a user one more access key, for `project` or their default project; -> the key and its secret.

        `own_stamp` is as in `set_password`. Raises UnknownUser, AccessKeyTaken, InvalidUser.
        """
        owner = await self.users.read(full_name)
        project = project or owner.profile.default_project or owner.user.home
        projects = {one.project for one in assignments_of(owner, await self._registry_for(owner, project, True))}
        if project not in (projects if owner.user.iam is None else {owner.user.home}):
            raise InvalidUser(f"{full_name} has no role in project {project}; name another project, or add a role")
        elsewhere = "" if project == owner.user.home else project
        key, secret = self._key_pair(access_key, secret_key)
        now_us = int(self.clock() * 1_000_000)
        try:
            described = AccessKey(key, note, now_us, expires_us=expires_us, limits=limits, project=elsewhere)
        except ValueError as error:
            raise InvalidUser(str(error)) from error
        if described.has_expired(now_us):
            raise InvalidUser("the key would have expired already")
        await self.users.claim_key(key, key_holder(owner.user))
        pair = (key, self._encrypt(key, secret))

        def add(record: UserRecord) -> UserRecord:
            check_stamp(record, own_stamp)
            return with_description(with_keys(record, (*without_key(record, key), pair)), described)

        await self.users.change(full_name, add)
        self._forget(full_name, key)
        return key, secret

    async def list_access_keys(self, full_name: str | None = None) -> list[tuple[User, AccessKey]]:
        """The access keys of one user, or of all, with what is known of them. Raises UnknownUser, Unavailable."""
        records = await self._all_records() if full_name is None else [await self.users.read(full_name)]
        return [(record.user, record.access_key(key)) for record in records for key in record.user.access_keys]

    async def owner_of_access_key(self, access_key: str) -> str:
        """PROJECT:NAME of the user who has an access key, in whatever state. Raises UnknownAccessKey, Unavailable."""
        record = None
        if is_access_key(access_key):
            with contextlib.suppress(UnknownAccessKey):
                record = await self.users.find(await self.users.owner_of(access_key))
        if record is None or access_key not in record.user.access_keys:
            raise UnknownAccessKey(f"no user has the access key {access_key}")
        return record.user.full_name

    async def switch_access_key(self, full_name: str, access_key: str, *, disabled: bool) -> None:
        """Let an access key work no more, or again. Raises UnknownUser, UnknownAccessKey."""

        def switch(record: UserRecord) -> UserRecord:
            if access_key not in record.user.access_keys:
                raise UnknownAccessKey(f"{full_name} has no access key {access_key}")
            return with_description(record, replace(record.access_key(access_key), disabled=disabled))

        await self.users.change(full_name, switch)
        self._forget(full_name, access_key)

    async def remove_access_key(self, full_name: str, access_key: str) -> None:
        """Take an access key from a user. Raises UnknownUser, UnknownAccessKey."""

        def remove(record: UserRecord) -> UserRecord:
            if access_key not in record.user.access_keys:
                raise UnknownAccessKey(f"{full_name} has no access key {access_key}")
            return with_keys(record, without_key(record, access_key))

        left = await self.users.change(full_name, remove)
        self._forget(full_name, access_key)
        await self.users.release_key(access_key, key_holder(left.user))

    def _forget(self, full_name: str, *access_keys: str) -> None:
        """Drop what this process remembers of a user (others do within `known_s`)."""
        self._records.forget(full_name)
        for access_key in access_keys:
            self._owners.forget(access_key)
        self._forget_callers()

    def _forget_callers(self) -> None:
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
        salt = marked_salt(self.keys(), self.random_bytes(SALT_BYTES))
        return salt, await self.passwords.hash(password, salt)

    def new_stamp(self) -> bytes:
        """A stamp that no token has."""
        return self.random_bytes(STAMP_BYTES)

    def _encrypt(self, access_key: str, secret: str) -> bytes:
        return self._secrets.seal(secret.encode(), access_key.encode())

    def sealed_secret(self, stored: Mapping[str, bytes], access_key: str, secret: str) -> bytes:
        """A secret as it is stored. If `stored` has the same one for this access key, it keeps those bytes."""
        with contextlib.suppress(KeyError, SecretUnreadable):
            if self._secrets.open(stored[access_key], access_key.encode()) == secret.encode():
                return stored[access_key]
        return self._encrypt(access_key, secret)

    def secret_of(self, record: UserRecord, access_key: str) -> str:
        """The secret of one of a record's access keys. Raises CorruptRecord."""
        encrypted = dict(record.secret_keys)[access_key]
        try:
            return self._secrets.open(encrypted, access_key.encode()).decode()
        except SecretUnreadable:
            raise CorruptRecord(
                f"the secret of access key {access_key} can't be decrypted with this cluster's key"
            ) from None

    def has_old_secret(self, record: UserRecord, access_key: str) -> bool:
        """Whether one of a record's access keys was sealed under a known cluster key that is not the present one."""
        sealed, name = dict(record.secret_keys)[access_key], access_key.encode()
        try:
            self._secrets.open(sealed, name)
        except SecretUnreadable:
            return False
        return not self._secrets.is_present(sealed, name)

    def _key_pair(self, access_key: str | None, secret_key: str | None) -> tuple[str, str]:
        """The pair as given, or one that is made up."""
        if (access_key is None) != (secret_key is None):
            raise InvalidUser("give both an access key and a secret key, or neither")
        if access_key is None or secret_key is None:
            return base64.b32encode(self.random_bytes(13)).decode()[:20], self._made_up(40)
        check_key_pair(access_key, secret_key)
        return access_key, secret_key

    def _made_up(self, length: int) -> str:
        """A secret of letters and digits, about 5.9 random bits in each."""
        return base64.b64encode(self.random_bytes(length), b"Zz").decode()[:length]


def origin_of(user: User, access_key: str, secret: str) -> Origin:
    """What a session depends on if this caller asks for it with this key."""
    if user.session is not None:
        return user.session.origin
    return Origin(access_key, hashlib.sha256(f"{user.unique_id} {secret}".encode()).hexdigest()[:32])


def _derive(cluster_key: bytes, purpose: bytes) -> bytes:
    """A key of its own for each purpose, so that none tells of another."""
    return hmac.digest(cluster_key, b"ringstead identity 1\x00" + purpose, "sha256")
