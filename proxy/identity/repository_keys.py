"""The access keys with which managed databases reach their backups; see docs/decisions/restores-read-a-view.md.

Problem: members must be unable to change, widen or delete such a key, and a project can have any number of them.

Idea: the key belongs to no user. It is derived from the cluster key, and a stored record says what it may reach. Only S3
looks it up, so it opens no other API. Each generation of the cluster key gives another access key and secret. They share
the one record, so a change or a revocation applies to all.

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
from ringstead_common.cluster_keys import ClusterKeys, as_keys

PREFIX: Final = "DATABASE"
_DIGITS: Final = 32
_NAME_CHARS: Final = len(PREFIX) + _DIGITS
_SUFFIX_DIGITS: Final = 12
_LENGTHS: Final = (_NAME_CHARS, _NAME_CHARS + _SUFFIX_DIGITS)


class RepositoryKeys:
    """Proxies follow a change within `known_s`. Asynchronous methods raise Unavailable."""

    def __init__(
        self, records: StoredRecords, cluster_key: bytes | ClusterKeys, monotonic: Callable[[], float], known_s: float
    ) -> None:
        self._records = records
        self._keys = as_keys(cluster_key)
        self._known: Cache[tuple[User, str]] = Cache(monotonic, known_s)

    async def grant(self, project: str, instance_id: str, grant: RepositoryGrant) -> tuple[str, str]:
        """Replace what the instance's keys may reach. Returns the access key and secret of the present cluster key."""
        name = self._name(project, instance_id)
        data = orjson.dumps({"project": project, "instance_id": instance_id, **grant._asdict()})
        if (await self._records.read(_record_of(name))).data != data:
            await self._records.change(_record_of(name), lambda _: data, JSON)
            self._forget(name)
        present = self._keys().present
        access_key = self._access_key(name, present)
        return access_key, _derived(present, "secret", access_key)

    async def revoke(self, project: str, instance_id: str) -> None:
        """End the instance's keys of all generations."""
        name = self._name(project, instance_id)
        await self._records.change(_record_of(name), lambda _: None)
        self._forget(name)

    async def find(self, access_key: str) -> tuple[User, str] | None:
        """Who signs with this key, and its secret. None if it is not a database's, or its cluster key has ended."""
        if len(access_key) in _LENGTHS and access_key.isascii() and access_key.isalnum():
            with suppress(UnknownAccessKey):
                return await self._known.get(access_key, self._read)
        return None

    async def _read(self, access_key: str) -> tuple[User, str]:
        name = access_key[:_NAME_CHARS]
        key = next((each for each in self._keys().accepted if self._access_key(name, each) == access_key), None)
        if key is None:
            raise UnknownAccessKey("no cluster key that counts has made this access key")
        if (data := (await self._records.read(_record_of(name))).data) is None:
            raise UnknownAccessKey("no database has this access key")
        stored = orjson.loads(data)
        grant = RepositoryGrant(*(stored[field] for field in RepositoryGrant._fields))
        # As a guest it owns nothing. No user's name has a slash, so no ACL or policy can mean somebody else.
        user = User(stored["project"], f"database/{stored['instance_id']}", guest=True, repository=grant)
        return user, _derived(key, "secret", access_key)

    def _forget(self, name: str) -> None:
        for key in self._keys().known:
            self._known.forget(self._access_key(name, key))

    def _name(self, project: str, instance_id: str) -> str:
        """Return the name of an instance's record. No rotation changes it."""
        return PREFIX + _derived(self._keys().first, "name", project, instance_id)[:_DIGITS].upper()

    def _access_key(self, name: str, key: bytes) -> str:
        """Return the access key for a record under one cluster key. Those of later generations have a suffix."""
        if key == self._keys().first:
            return name
        return name + _derived(key, "generation")[:_SUFFIX_DIGITS].upper()


def _derived(cluster_key: bytes, *words: str) -> str:
    key = hmac.digest(cluster_key, b"ringstead identity 1\x00repositories", "sha256")
    return hmac.digest(key, "\x00".join(words).encode(), "sha256").hex()[:40]


def _record_of(name: str) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, b"\x00repository-keys", name.encode())
