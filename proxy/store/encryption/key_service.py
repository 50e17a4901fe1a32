"""The built-in key service: keeps the keyring in the store, and gives reads and writes their data keys.

Problem: every proxy needs every key, with no further server that can be down. A lost key loses all that it encrypted.

Idea: the sealed keyring is a stored record of the reserved account, cached for seconds. What the cached keyring refuses is
asked again of the stored one, so a new key works at once.

A new secret is added in three steps: to the keyring, to the copies that are never replaced (see `secret_copies`), and
only then as the current version of its key. Earlier releases read only the keyring, and can still replace it by a failed
write. A secret that was lost in this way is found among the copies and put back.

Invariants:
- No object is encrypted with a secret unless a majority has its copy.
- A key that can be disabled is used only while a majority has lately confirmed that it is enabled.
- After a rotation of the cluster key, no new object gets a secret that an earlier master key has sealed (see `masters`).
  A write that finds such a secret in use renews it first.
- A write that is to be encrypted fails if its key is not available. It is never stored as plaintext.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

import structlog
import trio

from proxy.store.cache import Cache
from proxy.store.encryption.cluster_default import ClusterDefault
from proxy.store.encryption.data_keys import SALT_BYTES, DataKey, customer_data_key
from proxy.store.encryption.keyring import (
    DEFAULT_KEY,
    NONCE_BYTES,
    S3_KEY,
    Key,
    Keyring,
    Secret,
    check_name,
    master_id,
    name_of,
    seal,
    unseal,
)
from proxy.store.encryption.masters import Masters
from proxy.store.encryption.recovery_key import SiteKey, current_site_key, site_secrets
from proxy.store.encryption.secret_copies import SecretCopies
from proxy.store.envelope import BucketEncryption, Encryption, Mode
from proxy.store.listings.containers import CACHE_S, Containers
from proxy.store.listings.late_rows import LateRows
from proxy.store.model import (
    BodySource,
    CustomerKeysBlocked,
    EncryptionRefused,
    KeysUnavailable,
    ObjectInfo,
    PutObjectRequest,
    StoreError,
    Unavailable,
)
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import Record, StoredRecords

MasterKeys: TypeAlias = Callable[[], Sequence[bytes]]
"""Gives the master keys that this machine has now, oldest first. Raises KeysUnavailable."""

KEYRING: Final = ObjectName(RESERVED_ACCOUNT, b"\x00keys", b"keyring")
PROTOCOL_MIN: Final = 3
"""Nodes that speak an earlier protocol run a release that can't read encrypted objects."""

log = structlog.get_logger("proxy.keys")


def no_master_keys() -> Sequence[bytes]:
    """No keys, for a process that neither reads nor writes encrypted objects."""
    raise KeysUnavailable("this process has no master key")


def chosen(wanted: Encryption | None, bucket: BucketEncryption | None) -> Encryption | None:
    """How a write is encrypted, by its request and its bucket. Raises CustomerKeysBlocked."""
    if bucket is not None:
        wanted = wanted or bucket.default
        if wanted.mode is Mode.CUSTOMER and bucket.blocks_customer_keys:
            raise CustomerKeysBlocked("This bucket blocks uploads with customer-provided keys (SSE-C).")
    if wanted is not None and wanted.mode is Mode.KMS and not wanted.key_id:
        return replace(wanted, key_id=(bucket.default.key_id if bucket else "") or DEFAULT_KEY)
    return wanted


@dataclass(frozen=True, slots=True)
class StoredKeyring:
    """The keyring as it was read. The defaults: there is none yet."""

    keyring: Keyring = field(default_factory=Keyring)
    master_key: bytes = field(default=b"", repr=False)
    etag: str = ""
    timestamp: int = 0


class KeyService:
    """The keys of one cluster. `read` and `put` are the store's `read_object` and `put_object`."""

    def __init__(
        self,
        containers: Containers,
        read: Callable[[ObjectName], Awaitable[tuple[ObjectInfo, bytes]]],
        put: Callable[[ObjectName, BodySource, PutObjectRequest], Awaitable[ObjectInfo]],
        master_keys: MasterKeys,
        now_us: Callable[[], int],
        random_bytes: Callable[[int], bytes] = os.urandom,
        *,
        records: StoredRecords | None = None,
    ) -> None:
        self._containers = containers
        self._records = records or StoredRecords(containers, LateRows(containers))
        self._copies = SecretCopies(containers, self._records, read, put, random_bytes)
        self.cluster_default = ClusterDefault(containers.cluster, self._records)
        self._master_keys = master_keys
        self._now_us = now_us
        self._random_bytes = random_bytes
        self._cache = Cache[StoredKeyring](containers.cluster.monotonic, CACHE_S)
        self._last = StoredKeyring()
        self._masters = Masters([()])
        """As they were when the cached keyring was last confirmed."""
        self._first_use = trio.Lock()
        self._renewing = trio.Lock()

    # ------------------------------------------------------------------------------------------------ reads and writes

    async def for_write(
        self, account: str, wanted: Encryption | None, bucket: BucketEncryption | None = None
    ) -> DataKey | None:
        """A new data key; None if request, bucket and cluster ask for none. Raises EncryptionRefused, Unavailable."""
        encryption = chosen(wanted, bucket)
        if encryption is None:
            if not await self.cluster_default.is_on():
                return None
            encryption = Encryption(Mode.S3)
        elif bucket is None:  # else the nodes were checked when the bucket was configured
            self._check_nodes()
        salt = self._random_bytes(SALT_BYTES)
        if encryption.mode is Mode.CUSTOMER:
            assert encryption.customer_key is not None
            return DataKey(encryption.customer_key, b"", salt, encryption)
        name = S3_KEY if encryption.mode is Mode.S3 else name_of(encryption.key_id)
        stored = await self._cache.get("", self._load)
        try:
            secret = stored.keyring.current_secret(name, account)
        except EncryptionRefused:
            stored = await (self._with_s3_key() if name == S3_KEY else self._cache.reload("", self._load))
            secret = stored.keyring.current_secret(name, account)
        while self._masters.is_exposed(secret):
            stored = await self._renewed([name])
            secret = stored.keyring.current_secret(name, account)
        await self._copies.keep(secret, stored.master_key)  # an earlier release may have made it
        return DataKey(secret.value, secret.id, salt, encryption)

    async def for_read(self, info: ObjectInfo, customer_key: bytes | None) -> DataKey:
        """The data key of an encrypted object. Raises EncryptionRefused, Undecryptable, Unavailable."""
        key = customer_data_key(info, customer_key)
        if key is not None:
            return key
        envelope = info.envelope
        assert envelope is not None
        try:
            secret = await self._confirmed_secret(envelope.secret_id)
        except Unavailable:
            # A secret never changes, and the key of SSE-S3 can't be disabled. So any replica will do for it.
            if envelope.encryption.mode is not Mode.S3 or (found := await self._any_secret(envelope.secret_id)) is None:
                raise
            secret = found
        return DataKey.of(envelope, secret.value)

    def _check_nodes(self) -> None:
        for replica in self._containers.cluster.replicas.values():
            if replica.client.connected and replica.client.version < PROTOCOL_MIN:
                node = replica.device.node
                raise EncryptionRefused(
                    f"Objects can be encrypted once all nodes are upgraded; {node} is not yet (ringstead upgrade finish)."
                )

    async def _confirmed_secret(self, secret_id: bytes) -> Secret:
        with suppress(EncryptionRefused):
            keyring = (await self._cache.get("", self._load)).keyring
            if secret_id in keyring.secrets:
                return keyring.secret(secret_id)
        keyring = (await self._cache.reload("", self._load)).keyring
        if secret_id not in keyring.secrets and (lost := await self._copies.find(secret_id, self._master_keys())):
            log.warning("the keyring has lost a secret, which is put back from its copy", key=lost.key_name)
            keyring = keyring.with_secrets([lost])
            with suppress(StoreError):
                await self._change(lambda ring: ring.with_secrets([lost]))
        return keyring.secret(secret_id)

    async def _any_secret(self, secret_id: bytes) -> Secret | None:
        if secret_id not in self._last.keyring.secrets:
            with suppress(Unavailable):
                await self.stored()
        return self._last.keyring.secrets.get(secret_id) or await self._copies.find(secret_id, self._master_keys())

    async def _load(self, _: str) -> StoredKeyring:
        with suppress(KeysUnavailable):  # a keyring that is open already needs no master key
            self._read_masters()
        try:
            return await self.stored(certain=True)
        except KeysUnavailable as error:
            log.error("the keyring can't be opened", reason=str(error))
            raise

    def _read_masters(self) -> Masters:
        self._masters = Masters.of(self._master_keys())
        return self._masters

    async def _with_s3_key(self) -> StoredKeyring:
        """The keyring, after the key of SSE-S3 was created by this process or another."""
        async with self._first_use:
            stored = await self.stored(certain=True)
            if S3_KEY in stored.keyring.keys:
                return stored
            secret = self.new_secret(S3_KEY)
            key = Key(S3_KEY, secret.id)
            return await self._add([secret], lambda ring: ring if S3_KEY in ring.keys else ring.with_keys(key))

    # ---------------------------------------------------------------------------------------------------- the operator

    async def create(self, name: str, account: str = "") -> None:
        """Add a key, for one account or for all. Raises EncryptionRefused, Unavailable."""
        check_name(name)
        secret = self.new_secret(name)

        def change(keyring: Keyring) -> Keyring:
            if name in keyring.keys:
                raise EncryptionRefused(f"the key {name!r} exists already")
            return keyring.with_keys(Key(name, secret.id, account))

        await self._add([secret], change)

    async def set_enabled(self, name: str, enabled: bool) -> None:
        """Allow or stop reading and writing with a key. Raises EncryptionRefused, Unavailable."""
        if name == S3_KEY and not enabled:
            raise EncryptionRefused(f"{S3_KEY} can't be disabled: all objects with SSE-S3 need it")
        await self._change(lambda keyring: keyring.with_keys(replace(keyring.key(name), enabled=enabled)))

    async def rotate(self, name: str) -> None:
        """Give a key a new version. Raises EncryptionRefused, Unavailable."""
        secrets = [self.new_secret(name)]
        await self._add(secrets, lambda keyring: keyring.rotated(secrets))

    async def rotate_master(self) -> str:
        """Seal the keyring with the newest master key; -> its id. Raises EncryptionRefused, Unavailable.

        Every key gets a new version too: the old master key and an old disk must not open what is written from now on.
        """
        master_key = self._master_keys()[-1]
        stored = await self._with_lost_secrets(await self._with_s3_key())
        secrets = [self.new_secret(name) for name in stored.keyring.keys]
        stored = await self._add(secrets, lambda keyring: keyring.rotated(secrets), master_key)
        return master_id(stored.master_key)

    async def is_renewed(self) -> bool:
        """Whether the keyring's master key and all current secrets are of the cluster key's present generation.

        Raises Unavailable.
        """
        stored = await self.stored(certain=True)
        if not stored.master_key:
            return True
        masters = self._read_masters()
        return not masters.is_earlier(stored.master_key) and not masters.exposed_keys(stored.keyring)

    async def renew(self) -> None:
        """Make `is_renewed` true. It can be repeated, and run twice at once. Raises EncryptionRefused, Unavailable."""
        while not await self.is_renewed():
            stored = await self._change(lambda keyring: keyring)
            await self._renewed(list(stored.keyring.keys))

    async def encrypt_all(self) -> None:
        """Turn the cluster's default on, once its key is stored. Raises EncryptionRefused, Unavailable."""
        self.cluster_default.check_format()
        await self._with_s3_key()
        await self.cluster_default.change(True)

    async def site_key(self) -> SiteKey | None:
        """The site key in force; None if the cluster has no recovery key. Raises Unavailable."""
        return current_site_key((await self.stored(certain=True)).keyring)

    async def set_site_key(self, key: SiteKey, *, replaces: SiteKey | None) -> None:
        """Put a site key in force, if `replaces` still is. Earlier ones stay. Raises EncryptionRefused, Unavailable."""
        earlier = site_secrets((await self.stored(certain=True)).keyring)
        created_us = max([self._now_us(), *(one.created_us + 1 for one in earlier)])  # a clock may have been ahead
        secret = key.as_secret(self._random_bytes(8), created_us)

        def check(keyring: Keyring) -> Keyring:
            others = {one.id: one for one in site_secrets(keyring) if one.id != secret.id}
            if current_site_key(Keyring(secrets=others)) != replaces:
                raise EncryptionRefused("another command has just made a recovery key")
            return keyring

        await self._add([secret], check)

    async def backup(self) -> tuple[bytes, str]:
        """The sealed keyring, with the key of SSE-S3 even if nothing uses it yet, and the id of its master key."""
        stored = await self._with_lost_secrets(await self._with_s3_key())
        return seal(stored.keyring, stored.master_key, self._random_bytes(NONCE_BYTES)), master_id(stored.master_key)

    async def restore(self, sealed: bytes) -> int:
        """Add what a backup has and the keyring lacks; -> how many versions. Raises EncryptionRefused, Unavailable."""
        saved, _ = unseal(sealed, self._master_keys())
        missing = saved.secrets.keys() - (await self.stored(certain=True)).keyring.secrets.keys()
        await self._add(list(saved.secrets.values()), lambda ring: replace(ring, keys={**saved.keys, **ring.keys}))
        return len(missing)

    # ----------------------------------------------------------------------------------- secrets that no key points to

    def new_secret(self, name: str) -> Secret:
        """Make a random secret, which is not stored yet. Raises KeysUnavailable."""
        secret = Secret(self._random_bytes(8), name, self._now_us(), self._random_bytes(32))
        return self._read_masters().marked(secret)

    async def add_secrets(self, secrets: Sequence[Secret]) -> None:
        """Store secrets and their copies. Raises Unavailable, and EncryptionRefused if another secret has such an id."""

        def add(keyring: Keyring) -> Keyring:
            for secret in secrets:
                if keyring.secrets.get(secret.id, secret).value != secret.value:
                    raise EncryptionRefused(f"the keyring has another key with the id {secret.id.hex()}")
            return keyring.with_secrets([secret for secret in secrets if secret.id not in keyring.secrets])

        staged = await self._change(add)
        await self._copies.keep_all(staged.keyring.secrets.values(), staged.master_key)

    async def keep_copy(self, secret: Secret, master_key: bytes) -> None:
        """Make sure that a majority has a secret's copy, before it is used. Raises Unavailable."""
        await self._copies.keep(secret, master_key)

    async def find_secret(self, secret_id: bytes) -> Secret | None:
        """Return a secret from any replica of the keyring or of its copy. Raises Unavailable unless None is certain."""
        found = await self._any_secret(secret_id)
        return found or (await self.stored(certain=True)).keyring.secrets.get(secret_id)

    async def restore_lost_secrets(self) -> None:
        """Put the secrets back into the keyring that only their copies have. Raises Unavailable."""
        await self._with_lost_secrets(await self.stored(certain=True))

    # ------------------------------------------------------------------------------------------------------ the record

    async def stored(self, *, certain: bool = False) -> StoredKeyring:
        """The keyring as it is now; `certain`: by a majority of its replicas. Raises Unavailable."""
        last = self._last
        try:
            record = await self._records.read(KEYRING, known_etag=last.etag)
        except Unavailable:
            if certain:
                raise
            record = await self._records.read_degraded(KEYRING)
        return last if record.etag == last.etag else self._opened(record)

    def _opened(self, record: Record) -> StoredKeyring:
        self._last = StoredKeyring(*self._unseal(record.data), record.etag, record.timestamp)
        self._cache.expire("")
        return self._last

    def _unseal(self, sealed: bytes | None) -> tuple[Keyring, bytes]:
        return (Keyring(), b"") if sealed is None else unseal(sealed, self._master_keys())

    async def _renewed(self, names: Sequence[str]) -> StoredKeyring:
        """Give those of the named keys a new secret whose current one is exposed, and return the keyring.

        Processes that do so at once share the secret that was staged first.
        """
        async with self._renewing:
            stored = await self.stored(certain=True)
            masters = self._read_masters()
            exposed = set(masters.exposed_keys(stored.keyring)).intersection(names)
            if not exposed:
                return stored
            made = [self.new_secret(name) for name in sorted(exposed)]

            def stage(keyring: Keyring) -> Keyring:
                waiting = masters.unexposed_secrets(keyring)
                return keyring.with_secrets([secret for secret in made if secret.key_name not in waiting])

            staged = await self._change(stage)
            secrets = [one for name, one in masters.unexposed_secrets(staged.keyring).items() if name in exposed]
            for secret in secrets:
                await self._copies.keep(secret, staged.master_key)

            def use(keyring: Keyring) -> Keyring:
                left = set(masters.exposed_keys(keyring))
                return keyring.with_secrets(secrets).rotated([one for one in secrets if one.key_name in left])

            return await self._change(use)

    async def _with_lost_secrets(self, stored: StoredKeyring) -> StoredKeyring:
        """The keyring, after the secrets that only their copies have were put back."""
        lost = await self._copies.others(stored.keyring.secrets.keys(), self._master_keys())
        return await self._change(lambda ring: ring.with_secrets(lost)) if lost else stored

    async def _add(
        self, secrets: Sequence[Secret], use: Callable[[Keyring], Keyring], master_key: bytes = b""
    ) -> StoredKeyring:
        """Store secrets, copy all that have no copy yet, and then store the change that uses them."""

        def stage(keyring: Keyring) -> Keyring:
            staged = keyring.with_secrets(secrets)
            use(staged)  # a change that will be refused leaves nothing behind
            return staged

        staged = await self._change(stage, master_key)
        await self._copies.keep_all(staged.keyring.secrets.values(), staged.master_key)
        return await self._change(lambda keyring: use(keyring.with_secrets(secrets)))

    async def _change(self, change: Callable[[Keyring], Keyring], master_key: bytes = b"") -> StoredKeyring:
        def change_data(sealed: bytes | None) -> bytes:
            keyring, in_use = self._unseal(sealed)
            nonce = self._random_bytes(NONCE_BYTES)
            changed = change(keyring)
            masters = self._read_masters()
            return seal(changed, masters.sealing_key(changed, master_key or in_use or masters[-1]), nonce)

        record = await self._records.change(KEYRING, change_data)
        self._cache.forget("")
        return self._opened(record)
