"""The access keys with which managed databases reach their backups; see docs/decisions/restores-read-a-view.md.

Problem: members must be unable to change, widen or delete such a key, and a project can have any number of them.

Idea: the key belongs to no user. It is derived from the cluster key, and a stored record says what it may reach. Only S3
looks it up, so it opens no other API.

Rejected: an IAM user. Members manage those, and a project's directory has a limited size.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import orjson

from proxy.identity.users import RepositoryGrant, UnknownAccessKey, User
from proxy.store.cache import Cache
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON, StoredRecords

PREFIX: Final = "DATABASE"
_DIGITS: Final = 32


class RepositoryKeys:
    """Proxies follow a change within `known_s`. Asynchronous methods raise Unavailable."""

    def __init__(self, records: StoredRecords, key: bytes, monotonic: Callable[[], float], known_s: float) -> None:
        self._records = records
        self._key = key
        self._known: Cache[tuple[User, str]] = Cache(monotonic, known_s)

    async def grant(self, project: str, instance_id: str, grant: RepositoryGrant) -> tuple[str, str]:
        """Replace what the instance's key may reach. Returns the key and its secret, which never change."""
        access_key = self._access_key(project, instance_id)
        data = orjson.dumps({"project": project, "instance_id": instance_id, **grant._asdict()})
        if (await self._records.read(_record_of(access_key))).data != data:
            await self._records.change(_record_of(access_key), lambda _: data, JSON)
            self._known.forget(access_key)
        return access_key, self._derived("secret", access_key)

    async def revoke(self, project: str, instance_id: str) -> None:
        access_key = self._access_key(project, instance_id)
        await self._records.change(_record_of(access_key), lambda _: None)
        self._known.forget(access_key)

    async def find(self, access_key: str) -> tuple[User, str] | None:
        """Who signs with this key, and its secret. None if it is not a database's."""
        if len(access_key) == len(PREFIX) + _DIGITS and access_key.isascii() and access_key.isalnum():
            with suppress(UnknownAccessKey):
                return await self._known.get(access_key, self._read)
        return None

    async def _read(self, access_key: str) -> tuple[User, str]:
        if (data := (await self._records.read(_record_of(access_key))).data) is None:
            raise UnknownAccessKey("no database has this access key")
        stored = orjson.loads(data)
        grant = RepositoryGrant(*(stored[name] for name in RepositoryGrant._fields))
        # As a guest it owns nothing. No user's name has a slash, so no ACL or policy can mean somebody else.
        user = User(stored["project"], f"database/{stored['instance_id']}", guest=True, repository=grant)
        return user, self._derived("secret", access_key)

    def _access_key(self, project: str, instance_id: str) -> str:
        return PREFIX + self._derived("name", project, instance_id)[:_DIGITS].upper()

    def _derived(self, *words: str) -> str:
        return hmac.digest(self._key, "\x00".join(words).encode(), "sha256").hex()[:40]


def _record_of(access_key: str) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, b"\x00repository-keys", access_key.encode())
