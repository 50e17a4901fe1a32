"""An immutable copy of each secret of the keyring.

Problem: the keyring is replaced as a whole. Whatever brings back an older one loses secrets, and with them objects: a
failed write of an earlier release, or devices that were restored from a backup.

Idea: each secret is also an object of its own, sealed like a keyring and named by the secret's id and the master key's.
A new master key gets new copies. The old ones stay; they give the old master key nothing that old disks would not.

Invariant: a name always holds the same secret, and is never deleted. So any one replica of it can be trusted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final

from proxy.store.encryption.keyring import NONCE_BYTES, Keyring, Secret, master_id, seal, unseal
from proxy.store.listings.containers import Containers
from proxy.store.model import BodySource, NoSuchContainer, NoSuchObject, ObjectInfo, PutObjectRequest, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import StoredRecords
from proxy.store.streams import BytesBody

COPIES: Final = b"\x00key-secrets"


class SecretCopies:
    """The copies in one cluster. Methods raise Unavailable."""

    def __init__(
        self,
        containers: Containers,
        records: StoredRecords,
        read: Callable[[ObjectName], Awaitable[tuple[ObjectInfo, bytes]]],
        put: Callable[[ObjectName, BodySource, PutObjectRequest], Awaitable[ObjectInfo]],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._containers = containers
        self._records = records
        self._read = read
        self._put = put
        self._random_bytes = random_bytes
        self._kept: set[tuple[bytes, bytes]] = set()
        """Secret ids, with the master key, whose copy is known to be on a majority."""

    async def keep(self, secret: Secret, master_key: bytes) -> None:
        """Make sure that a majority has the secret's copy. Only the first call for a secret asks the store."""
        if (secret.id, master_key) in self._kept:
            return
        name = _name(secret.id, master_key)
        if (await self._records.read(name)).data is None:
            await self._store(name, secret, master_key)
        self._kept.add((secret.id, master_key))

    async def keep_all(self, secrets: Iterable[Secret], master_key: bytes) -> None:
        """Copy the secrets that have no copy under this master key."""
        listed = await self._records.etags(RESERVED_ACCOUNT, COPIES, f"{master_id(master_key)}/")
        for secret in secrets:
            if (name := _name(secret.id, master_key)).name.decode() not in listed:
                await self._store(name, secret, master_key)

    async def find(self, secret_id: bytes, master_keys: Sequence[bytes]) -> Secret | None:
        """The secret from a copy that one of the master keys opens; None if there is no such copy."""
        failure = None
        for master_key in reversed(master_keys):
            try:
                with suppress(NoSuchObject, NoSuchContainer):
                    _, sealed = await self._read(_name(secret_id, master_key))
                    return unseal(sealed, [master_key])[0].secrets[secret_id]
            except Unavailable as error:
                failure = error
        if failure is not None:
            raise failure
        return None

    async def others(self, known_ids: Collection[bytes], master_keys: Sequence[bytes]) -> list[Secret]:
        """The secrets that have a copy and are not among the known ones."""
        listed = await self._records.etags(RESERVED_ACCOUNT, COPIES)
        ids = {bytes.fromhex(name.partition("/")[2]) for name in listed}.difference(known_ids)
        return [secret for secret_id in sorted(ids) if (secret := await self.find(secret_id, master_keys))]

    async def _store(self, name: ObjectName, secret: Secret, master_key: bytes) -> None:
        sealed = seal(Keyring(secrets={secret.id: secret}), master_key, self._random_bytes(NONCE_BYTES))
        await self._containers.create_container(name.account, name.container, {})
        if (await self._put(name, BytesBody(sealed), PutObjectRequest(exempt=True))).consistency.degraded:
            raise Unavailable("too few devices that should hold the copy of a key answer; retry")


def _name(secret_id: bytes, master_key: bytes) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, COPIES, f"{master_id(master_key)}/{secret_id.hex()}".encode())
