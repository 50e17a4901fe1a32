"""The keys of the backups in a replica bucket: those of this cluster's keyring, and the sealed ones beside the backups.

Invariants:
- The keyring's key wins over the bucket's.
- A sealed key counts only if it opens with a site key of this cluster, or with a recovery key that the operator has given.
  Other objects under `keys/` stop nothing, because anybody who can write to the bucket could have put them there.
- A key signs if this cluster has made it, or if its copy here opens and says that the bucket's cluster has. Any other was
  recovered from a third cluster, which may be the bucket's host.
- Only `keep` changes the keyring.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import aclosing, suppress

from proxy.store.backup_encryption import BackupEncryption
from proxy.store.encryption.backup_keys import (
    COPY_BYTES,
    PREFIX,
    KeyCopy,
    backup_secrets,
    claimed_recovery_id,
    claims_own,
)
from proxy.store.encryption.recovery_key import RecoveryKey, SiteKey, site_keys
from proxy.store.model import Undecryptable
from proxy.store.store import ObjectStore
from scheduler.backups.errors import MissingKey
from scheduler.backups.replica import ReplicaBucket
from scheduler.backups.sealing import BackupKey
from scheduler.drivers.hypervisor import Refused


class BucketKeys:
    """The keys for one bucket. Methods raise StoreError and TryAgain."""

    def __init__(self, store: ObjectStore, bucket: ReplicaBucket) -> None:
        self._store = store
        self._bucket = bucket
        self._values: dict[str, bytes] = {}
        self._copies: list[KeyCopy] = []
        self._signers: set[str] = set()
        self._opened_ids: set[str] = set()
        self._regained_ids: set[str] = set()
        """The signers that a site key of this cluster has opened."""
        self._tried_ids: set[str] = set()
        self._claims: dict[KeyCopy, set[str]] = {}
        """The recovery keys that each copy which has not opened says it needs."""

    async def open(self, recovery_keys: Sequence[RecoveryKey]) -> None:
        """Read the keyring, and open the sealed keys that do not sign yet. It can be repeated with more recovery keys."""
        keyring = (await self._store.keys.stored()).keyring  # a secret never changes, so any replica will do
        self._values |= {secret.id.hex(): secret.value for secret in backup_secrets(keyring)}
        self._copies = await sealed_copies(self._bucket)
        self._signers |= await self._bucket.signers() & self._values.keys()
        own = site_keys(keyring)
        self._tried_ids.update(key.id for key in recovery_keys)
        for copy in self._copies:
            if copy.key_id not in self._signers:
                given = [key.site_key(copy.salt) for key in recovery_keys]
                await self._open_copy(copy, [key for key in own if key.salt == copy.salt], given)

    @property
    def wanted_ids(self) -> list[str]:
        """The ids of the recovery keys that the bucket asks for, if none of its sealed keys signs or opens."""
        if any(copy.key_id in self._signers or copy.key_id in self._opened_ids for copy in self._copies):
            return []
        return sorted(set[str]().union(*self._claims.values()) - self._tried_ids)

    def signs(self, backup_id: str, key_id: str) -> bool:
        """See `Trust.signs`."""
        return key_id in self._signers

    async def find(self, key_id: str) -> BackupKey:
        """Return the key with this id. Raises MissingKey, which says why it is not at hand."""
        if key_id in self._values:
            return BackupKey(key_id, self._values[key_id])
        claims = {copy: ids for copy, ids in self._claims.items() if copy.key_id == key_id}
        if not claims:
            raise MissingKey(f"its key is not in the bucket: there is no object under {PREFIX}{key_id}/")
        for copy, ids in claims.items():
            if ids & self._tried_ids:
                raise MissingKey(f"its key does not open: object {copy.name} was damaged, altered or swapped")
        if wanted := sorted(set[str]().union(*claims.values())):
            needed = " or ".join(wanted[:3])
            raise MissingKey(
                f"object {min(claims).name} needs the recovery key {needed}; give it with --recovery-key-file"
            )
        raise MissingKey(f"its key does not open: object {min(claims).name} was damaged, altered or swapped")

    async def keep(self, key_ids: Collection[str], place: str, *, is_own_bucket: bool) -> bool:
        """Add these keys to the keyring, so that the controller can open their backups. Note which sign in `place`.

        Return whether the cluster has taken a new key, because it had lost one of its own.
        """
        encryption = BackupEncryption(self._store)
        values = {key_id: self._values[key_id] for key_id in key_ids}
        own_ids = values.keys() & (self._signers if is_own_bucket else self._regained_ids)
        lost_ids = await encryption.lost_ids(own_ids) if own_ids else []
        if lost_ids:
            await encryption.supersede(lost_ids)
        await encryption.add_recovered({key_id: values[key_id] for key_id in own_ids}, are_own=True)
        await encryption.add_recovered(values)
        await encryption.add_signers(place, values.keys() & self._signers)
        return bool(lost_ids)

    async def _open_copy(self, copy: KeyCopy, own: Collection[SiteKey], given: Collection[SiteKey]) -> None:
        keys = [*own, *given]
        claims = self._claims.setdefault(copy, set())
        self._tried_ids.update(key.recovery_id for key in keys)
        for sealed in await _versions(self._bucket, copy):
            for key in keys:
                with suppress(Undecryptable):
                    self._take(copy.key_id, copy.unseal(sealed, key), signs=claims_own(sealed), is_from_here=key in own)
            claims.update(filter(None, [claimed_recovery_id(sealed)]))

    def _take(self, key_id: str, value: bytes, *, signs: bool, is_from_here: bool) -> None:
        """Note a key whose copy has opened. The copy says nothing about another key that has the same id."""
        if self._values.setdefault(key_id, value) != value:
            return
        self._opened_ids.add(key_id)
        if signs:
            self._signers.add(key_id)
        if signs and is_from_here:
            self._regained_ids.add(key_id)


async def sealed_copies(bucket: ReplicaBucket) -> list[KeyCopy]:
    """List the sealed keys in a bucket. None is read."""
    return sorted(filter(None, map(KeyCopy.parse, await bucket.names(PREFIX))))


async def recovery_obstacles(store: ObjectStore, bucket: ReplicaBucket, key_ids: Collection[str]) -> dict[str, str]:
    """Return why the bucket and the recovery key in force would not give these keys to a new cluster, by key id."""
    if not key_ids:
        return {}
    if await store.keys.site_key() is None:
        return dict.fromkeys(key_ids, "no recovery key opens it; run `ringstead key recovery create`")
    obstacles = {}
    for copy, sealed in (await BackupEncryption(store).wanted_copies()).items():
        if copy.key_id in key_ids and sealed not in await _versions(bucket, copy):
            obstacles[copy.key_id] = f"object {copy.name} with its key is missing or damaged there"
    return obstacles


async def _versions(bucket: ReplicaBucket, copy: KeyCopy) -> set[bytes]:
    """Read all versions of a sealed key. A bucket can refuse single objects."""
    found = set()
    with suppress(Refused):
        async with aclosing(bucket.versions(copy.name, COPY_BYTES)) as versions:
            async for sealed in versions:
                found.add(sealed)
    return found
