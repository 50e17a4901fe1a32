"""Whether a cluster encrypts its servers' backups, and the upkeep of their keys and of the keys' sealed copies.

Problem: the controller and commands all add keys, recovery keys and locks, and each of them can die half-way. Yet every
backup must open with the recovery key in force, for as long as the backup is locked.

Idea: a stored record says that backups are encrypted, and until when each key's copy must be locked. The first key is made
when it is first needed, so a cluster without backups has nothing to lose. `store_copies` makes the backups' container agree
with the record and the keyring. Whoever changes one of the two calls it afterwards, so of two racing changes at least one
sees both. The controller also calls it every few minutes while it makes backups.

Invariants:
- A backup is plain only if a majority has said that the record is not on.
- A key is in force only with data format 5, and is used only after a majority has its secret's copy (`secret_copies`).
- No key and no sealed copy is ever deleted, and a recovered key never replaces a secret or comes into force.
- A recovered key signs backups only in the buckets where its own cluster's recovery key has opened it.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Final

from proxy.store.backup_container import CONTAINER, backup_links, create_backup_container, extend_lock, require_certain
from proxy.store.bucket_settings import object_lock
from proxy.store.data_format import has_format_5
from proxy.store.encryption import backup_keys
from proxy.store.encryption.backup_keys import KeyCopy, backup_secrets, current_backup_secret
from proxy.store.encryption.cluster_default import RECORD as DEFAULT_RECORD
from proxy.store.encryption.keyring import Keyring, Secret
from proxy.store.encryption.recovery_key import current_site_key
from proxy.store.model import (
    EncryptionRefused,
    KeysUnavailable,
    ListQuery,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody

RECORD: Final = DEFAULT_RECORD._replace(name=CONTAINER)
"""Backups of the control data hold all records of that container."""
LOCK_STEP_S: Final = 7 * 86400
"""A copy's lock ends at a multiple of this, so that it is extended once a week and not by every backup."""
LOST_IDS_MAX: Final = 1000
"""Bounds the record, because a target can make up any number of keys."""


@dataclass(frozen=True, slots=True)
class _Setting:
    """The record.

    earlier_targets   the buckets to which encrypted backups were replicated, by links that are removed
    locked_until_s    by the id of a key
    signers           by bucket, the recovered keys that the cluster which fills it has made
    superseded_ids    the keys that a restored keyring lacked, and after which a new key was taken
    """

    is_on: bool = False
    earlier_targets: list[str] = field(default_factory=list)
    locked_until_s: dict[str, float] = field(default_factory=dict)
    signers: dict[str, list[str]] = field(default_factory=dict)
    superseded_ids: list[str] = field(default_factory=list)

    @classmethod
    def unpack(cls, data: bytes | None) -> _Setting:
        stored = json.loads(data) if data else {}
        return cls(**{each.name: stored[each.name] for each in fields(cls) if each.name in stored})


class BackupEncryption:
    """One cluster's. Methods raise Unavailable, also if the keyring can't be opened."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._keys = store.keys

    # ----------------------------------------------------------------------------------------------------- the setting

    async def is_on(self) -> bool:
        """Tell whether new backups are encrypted. A key in force says so too, in case the record was lost."""
        if (await self._setting()).is_on:
            return True
        with suppress(KeysUnavailable):  # a controller that encrypts nothing needs no master key
            return current_backup_secret(await self._keyring()) is not None
        return False

    async def turn_on(self) -> None:
        """Encrypt all later backups. Raises EncryptionRefused."""
        self._check_format()
        await self._change(lambda setting: replace(setting, is_on=True))

    async def may_begin_unasked(self) -> bool:
        """Tell whether the first controller of a new cluster would turn encryption on in this store.

        It needs data format 5, and no backup. If replication runs, it also needs a recovery key for the replicas.
        """
        with suppress(NoSuchContainer):
            page = await self._store.list_objects(RESERVED_ACCOUNT, CONTAINER, ListQuery(b"manifests/", limit=1))
            if page.container.consistency.degraded:
                raise Unavailable("too few devices answer to tell whether there are backups")
            if page.items:
                return False
        if any(link.enabled for link in await backup_links(self._store)) and await self._keys.site_key() is None:
            return False
        cluster = self._store.cluster
        if not any(replica.client.connected for replica in cluster.replicas.values()):
            raise Unavailable("no device answers")
        return has_format_5(cluster)

    async def needs_recovery_key(self) -> bool:
        """Tell whether replicas of this cluster's backups, present or future, open only with a recovery key."""
        return await self.is_on() or bool(backup_secrets(await self._keyring()))

    async def has_sent_to(self, target: str) -> bool:
        """Tell whether encrypted backups are or were replicated to `REMOTE/BUCKET`."""
        if target in (await self._setting()).earlier_targets:
            return True
        return any(link.target == target for link in await backup_links(self._store)) and await self.is_on()

    async def remember_target(self, target: str) -> None:
        """Let `has_sent_to` stay true for a link that is about to be removed."""

        def add(setting: _Setting) -> _Setting:
            return replace(setting, earlier_targets=sorted({*setting.earlier_targets, target}))

        if await self.has_sent_to(target):
            await self._change(add)

    # -------------------------------------------------------------------------------------------------------- the keys

    async def current(self) -> Secret | None:
        """Return the secret for new backups, which is made if it is the first. None if backups are not encrypted."""
        if not await self.is_on():
            return None
        if current_backup_secret(await self._keyring()) is None:
            await self._keys.restore_lost_secrets()
        if current_backup_secret(await self._keyring()) is None:
            await self.add_key()
        stored = await self._keys.stored(certain=True)
        secret = current_backup_secret(stored.keyring)
        assert secret is not None
        await self._keys.keep_copy(secret, stored.master_key)
        return secret

    async def add_key(self) -> None:
        """Put a new key in force. Raises EncryptionRefused."""
        self._check_format()
        secret = self._keys.new_secret(backup_keys.OWN)
        if (present := current_backup_secret(await self._keyring())) is not None:
            secret = replace(secret, created_us=max(secret.created_us, present.created_us + 1))  # a clock was ahead
        await self._keys.add_secrets([secret])
        await self.store_copies()

    async def lost_ids(self, key_ids: Collection[str]) -> list[str]:
        """Return those keys of this cluster's own target that the keyring lacks, and that `supersede` has not had."""
        known = {secret.id.hex() for secret in backup_secrets(await self._keyring())}
        lacking = sorted(set(key_ids) - known)[:LOST_IDS_MAX]
        return sorted(set(lacking) - set((await self._setting()).superseded_ids))

    async def supersede(self, lost_ids: Collection[str]) -> None:
        """Encrypt with a new key, because these keys are newer than the keyring. Raises EncryptionRefused.

        The cluster had begun to encrypt, or had replaced a key that may have leaked.
        """

        def note(setting: _Setting) -> _Setting:
            return replace(setting, superseded_ids=[*setting.superseded_ids, *lost_ids][-LOST_IDS_MAX:])

        await self.turn_on()
        await self.add_key()
        await self._change(note)

    async def add_recovered(self, values: Mapping[str, bytes], *, are_own: bool = False) -> None:
        """Add keys by their ids, so that the backups which they have sealed can be opened here. Raises EncryptionRefused."""
        name = backup_keys.REGAINED if are_own else backup_keys.RECOVERED
        known = {secret.id.hex(): secret.value for secret in backup_secrets(await self._keyring())}
        now_us = self._store.now_us()
        secrets = [
            Secret(bytes.fromhex(key_id), name, now_us, value)
            for key_id, value in values.items()
            if known.get(key_id) != value
        ]
        if secrets:
            self._check_format()
            await self._keys.add_secrets(secrets)
            await self.store_copies()

    async def add_signers(self, place: str, key_ids: Collection[str]) -> None:
        """Let these recovered keys sign the backups in one bucket, which is `BUCKET` or `REMOTE/BUCKET`."""

        def add(setting: _Setting) -> _Setting:
            all_ids = sorted({*setting.signers.get(place, ()), *key_ids})
            return replace(setting, signers={**setting.signers, place: all_ids})

        if not set(key_ids) <= await self.signers(place):
            await self._change(add)

    async def signers(self, place: str) -> set[str]:
        """Return the ids of the keyring's keys that sign backups in a bucket."""
        own = {secret.id.hex() for secret in backup_secrets(await self._keyring()) if backup_keys.is_own(secret)}
        return own.union((await self._setting()).signers.get(place, ()))

    async def find(self, key_id: str) -> Secret | None:
        """Return the backup key with an id in hex, or None. Any replica may answer, because a secret never changes."""
        secret = await self._keys.find_secret(bytes.fromhex(key_id))
        return secret if secret is not None and backup_keys.is_backup_secret(secret) else None

    # ------------------------------------------------------------------------------------------------------ the copies

    async def lock(self, key_id: str, until_s: float) -> float:
        """Lock the key's copy, and those for later recovery keys, at least until then. Return until when they are."""
        rounded_s = float(math.ceil(until_s / LOCK_STEP_S) * LOCK_STEP_S)

        def extend(setting: _Setting) -> _Setting:
            longest_s = max(rounded_s, setting.locked_until_s.get(key_id, 0.0))
            return replace(setting, locked_until_s={**setting.locked_until_s, key_id: longest_s})

        await self._change(extend)
        await self.store_copies()
        return rounded_s

    async def store_copies(self) -> None:
        """Seal every key for the recovery key in force, unless that copy is there and whole, and lock the copies."""
        wanted = await self.wanted_copies()
        if not wanted:
            return
        locked_until_s = (await self._setting()).locked_until_s
        for copy, sealed in wanted.items():
            target = _object(copy)
            info = await self.stored_copy(copy, sealed)
            if info is None:
                await create_backup_container(self._store)
                info = require_certain(await self._store.put_object(*target, BytesBody(sealed), PutObjectRequest()))
            until_s = locked_until_s.get(copy.key_id, 0.0)
            retention = object_lock.retention_of(info.metadata)
            if until_s * 1e6 > max(self._store.now_us(), retention.until_us if retention else 0):
                await extend_lock(self._store, target, until_s)

    async def wanted_copies(self) -> dict[KeyCopy, bytes]:
        """Return the content of each key's copy for the recovery key in force; nothing without a recovery key."""
        keyring = await self._keyring()
        site_key = current_site_key(keyring)
        if site_key is None:
            return {}
        copies = {KeyCopy(secret.id.hex(), site_key.salt): secret for secret in backup_secrets(keyring)}
        return {copy: copy.seal(secret, site_key) for copy, secret in copies.items()}

    async def stored_copy(self, copy: KeyCopy, sealed: bytes) -> ObjectInfo | None:
        """Return a copy's object, or None unless it has this content."""
        with suppress(NoSuchObject, NoSuchContainer):
            info, data = await self._store.read_object(*_object(copy))
            require_certain(info)
            return info if data == sealed else None
        return None

    # ------------------------------------------------------------------------------------------------------ the record

    def _check_format(self) -> None:
        if not has_format_5(self._store.cluster):
            raise EncryptionRefused("encrypted backups need all nodes upgraded; run `ringstead upgrade finish`")

    async def _keyring(self) -> Keyring:
        return (await self._keys.stored(certain=True)).keyring

    async def _setting(self) -> _Setting:
        return _Setting.unpack((await self._store.records.read(RECORD)).data)

    async def _change(self, change: Callable[[_Setting], _Setting]) -> None:
        def change_data(data: bytes | None) -> bytes:
            unknown_too = json.loads(data) if data else {}
            return json.dumps(unknown_too | asdict(change(_Setting.unpack(data)))).encode()

        await self._store.records.change(RECORD, change_data, JSON)


def _object(copy: KeyCopy) -> ObjectName:
    return ObjectName(RESERVED_ACCOUNT, CONTAINER, copy.name.encode())
