"""Finds the secrets in the store that are older than the present cluster key, and expires those that are Ringstead's.

A secret that can be expired is old if an earlier key opens its seal, or made its mark (see `key_marks`). One of an unknown
key may be newer, and stays. Keys of temporary URLs and the site key have neither, so the time of their last write decides.

Invariant: expiring looks at each secret again inside its conditional write, where there is one. So it spares what a user has
renewed meanwhile, and can be repeated.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from proxy.concurrency import for_each
from proxy.identity.console_profiles import ConsoleProfile, ConsoleProfiles
from proxy.identity.identity import Identity
from proxy.identity.key_marks import is_old_salt
from proxy.identity.profiles import LDAP_DOMAIN, ApplicationCredential
from proxy.identity.project_buckets import possible_owners
from proxy.identity.users import UnknownUser, UserRecord, with_description, with_profile
from proxy.migration.sources import unseal
from proxy.reports.notifier import Notifier
from proxy.sites.registry import SEALING_PURPOSE, Registry
from proxy.store.backup_encryption import BackupEncryption
from proxy.store.bucket_settings.settings import SOURCE, TEMP_URL_KEYS
from proxy.store.encryption.backup_keys import KeyCopy, current_backup_secret
from proxy.store.encryption.keyring import Keyring
from proxy.store.encryption.recovery_key import current_site_key, site_keys, site_secrets
from proxy.store.encryption.sealing import Sealer, SecretUnreadable
from proxy.store.listings.catalogs import is_live, items_of
from proxy.store.model import (
    AccountDeleted,
    ListedContainer,
    ListQuery,
    NoSuchAccount,
    NoSuchContainer,
    SourceUnavailable,
)
from proxy.store.names import ACCOUNT, CONTAINER, account_key, accounts_of, container_key
from ringstead.alerts.records import AlertRecords
from ringstead.commands.cluster import old_secret_kinds as kinds
from ringstead.commands.cluster.old_credentials import OWNER, CredentialsFile
from ringstead.commands.cluster.old_secret_kinds import OldSecretKind, OldSecrets
from ringstead.one_machine.layout import DataDirectory
from ringstead.settings.key_generations import Generation
from storage_node.timestamp import microseconds

_READS_AT_ONCE: Final = 16


class _Place(NamedTuple):
    """An account, or one of its containers."""

    account: str
    container: bytes = b""

    def __str__(self) -> str:
        return f"{self.account}/{self.container.decode(errors='replace')}" if self.container else self.account


class OldStoredSecrets:
    """The old secrets of one cluster. Methods raise StoreError, IdentityError and OSError.

    `present` is the generation with which `identity` seals.
    """

    def __init__(self, identity: Identity, present: Generation, directory: DataDirectory) -> None:
        self._identity = identity
        self._store = identity.store
        self._present = present
        self._profiles = ConsoleProfiles(identity.store, identity.keys)
        self.credentials = CredentialsFile(identity, directory, present.id)

    async def find(self) -> OldSecrets:
        """Return the names of all old secrets. Kinds that have none are left out."""
        found: dict[OldSecretKind, list[str]] = defaultdict(list)
        await for_each(await self._users(), partial(self._find_of_user, found), _READS_AT_ONCE)
        await for_each(await self._places(), partial(self._find_in_place, found), _READS_AT_ONCE)
        await self._find_logins(found)
        await self._find_recovery_key(found)
        await self._find_backup_key(found)
        if not found[kinds.CREDENTIALS] and await self.credentials.needs_renewal():
            found[kinds.CREDENTIALS].append(str(self.credentials.path))
        return {kind: sorted(names) for kind, names in found.items() if names}

    async def expire(self, kind: OldSecretKind) -> None:
        """End the old secrets of a kind that is in the store and can be expired."""
        if kind is kinds.TEMP_URL_KEYS:
            await for_each(await self._places(), self._remove_temp_url_keys, _READS_AT_ONCE)
            return
        if kind is kinds.CREDENTIALS:
            await self.credentials.renew()
        for record in await self._users():
            with suppress(UnknownUser):  # removed meanwhile
                await self._expire_of_user(kind, record)

    # ---------------------------------------------------------------------------------------------------------- users

    async def _users(self) -> list[UserRecord]:
        return [*await self._identity.users.all(), *await self._identity.users.iam_users()]

    async def _find_of_user(self, found: dict[OldSecretKind, list[str]], record: UserRecord) -> None:
        name = record.user.full_name
        of_file = self.credentials.access_keys(record)
        for access_key in self._old_access_keys(record):
            found[kinds.CREDENTIALS if access_key in of_file else kinds.ACCESS_KEYS].append(f"{access_key} of {name}")
        if self._has_old_password(record):
            if await self.credentials.has_password(record):
                found[kinds.CREDENTIALS].append(f"password of {OWNER}")
            else:
                found[kinds.PASSWORDS].append(name)
        for credential in filter(self._is_old_credential, record.profile.credentials):
            found[kinds.APPLICATION_CREDENTIALS].append(f"{credential.name} of {name}")
        if await self._has_old_app(record):
            found[kinds.SECOND_FACTORS].append(name)

    async def _expire_of_user(self, kind: OldSecretKind, record: UserRecord) -> None:
        if kind is kinds.SECOND_FACTORS:
            if await self._has_old_app(record):
                await self._profiles.change(record.user, self._without_old_app)
            return
        changes: list[Callable[[UserRecord], UserRecord]] = []
        of_file = self.credentials.access_keys(record)
        password_kind = kinds.CREDENTIALS if await self.credentials.has_password(record) else kinds.PASSWORDS
        if kind is kinds.CREDENTIALS:
            changes.append(partial(self._with_keys_expired, of_file))
        if kind is kinds.ACCESS_KEYS:
            changes.append(partial(self._with_keys_expired, set(record.user.access_keys).difference(of_file)))
        if kind is kinds.APPLICATION_CREDENTIALS:
            changes.append(self._without_old_credentials)
        if kind is password_kind:
            changes.append(self._without_old_password)
        for change in changes:
            if change(record) is not record:
                await self._identity.users.change(record.user.full_name, change)

    def _old_access_keys(self, record: UserRecord) -> list[str]:
        """Return the old keys that have not expired. A disabled one counts, because it can be enabled again."""
        now_us = self._store.now_us()
        alive = [name for name in record.user.access_keys if not record.access_key(name).has_expired(now_us)]
        return [name for name in alive if self._identity.has_old_secret(record, name)]

    def _with_keys_expired(self, chosen: Collection[str], record: UserRecord) -> UserRecord:
        """Return the record with the chosen old keys expired. They stay, so that their notes show what to make again."""
        for name in self._old_access_keys(record):
            if name in chosen:
                record = with_description(record, replace(record.access_key(name), expires_us=self._store.now_us()))
        return record

    def _has_old_password(self, record: UserRecord) -> bool:
        is_ours = bool(record.password_hash) and record.profile.domain != LDAP_DOMAIN
        return is_ours and is_old_salt(self._identity.keys(), record.salt)

    def _without_old_password(self, record: UserRecord) -> UserRecord:
        if not self._has_old_password(record):
            return record
        signed_out = replace(record.user, stamp=self._identity.new_stamp())
        return replace(record, user=signed_out, salt=b"", password_hash=b"")

    def _is_old_credential(self, credential: ApplicationCredential) -> bool:
        has_expired = 0 < credential.expires_s <= self._store.now_us() / 1e6
        return not has_expired and is_old_salt(self._identity.keys(), bytes.fromhex(credential.salt))

    def _without_old_credentials(self, record: UserRecord) -> UserRecord:
        kept = tuple(one for one in record.profile.credentials if not self._is_old_credential(one))
        return record if kept == record.profile.credentials else with_profile(record, credentials=kept)

    async def _has_old_app(self, record: UserRecord) -> bool:
        profile = await self._profiles.get(record.user, fresh=True)
        return profile.has_old_app(self._identity.keys())

    def _without_old_app(self, profile: ConsoleProfile) -> ConsoleProfile:
        """Return the profile without an old app. Passkeys stay: the cluster has only their public halves."""
        if not profile.has_old_app(self._identity.keys()):
            return profile
        if not profile.passkeys:
            return profile.reset()
        return replace(profile, totp_secret="").signed_out()

    # ---------------------------------------------------------------------------------------- accounts and containers

    async def _places(self) -> list[_Place]:
        places = []
        for project in sorted(await possible_owners(self._store)):
            for account in accounts_of(project):
                places.append(_Place(account))
                marker = b""
                with suppress(NoSuchAccount, AccountDeleted):
                    while items := (await self._store.list_containers(account, ListQuery(marker=marker))).items:
                        places += [_Place(account, one.name) for one in items if isinstance(one, ListedContainer)]
                        marker = places[-1].container
        return places

    async def _find_in_place(self, found: dict[OldSecretKind, list[str]], place: _Place) -> None:
        items = await self._items(place)
        if self._old_temp_url_keys(items):
            found[kinds.TEMP_URL_KEYS].append(str(place))
        if SOURCE in items:
            try:
                unseal(items[SOURCE][0], self._present.key, *place)
            except SourceUnavailable:
                found[kinds.SOURCES].append(str(place))

    async def _remove_temp_url_keys(self, place: _Place) -> None:
        removals = dict.fromkeys(self._old_temp_url_keys(await self._items(place)), "")
        with suppress(NoSuchAccount, AccountDeleted, NoSuchContainer):
            if removals and place.container:
                await self._store.update_container(*place, removals)
            elif removals:
                await self._store.update_account(place.account, removals)

    async def _items(self, place: _Place) -> dict[str, tuple[str, int]]:
        """Return the items of metadata that hold secrets, each with the time when it was set, in seconds since 1970."""
        space, key = (CONTAINER, container_key(*place)) if place.container else (ACCOUNT, account_key(place.account))
        catalog = await self._store.containers.catalogs.certain_catalog(space, key)
        if catalog is None or not is_live(catalog):
            return {}
        return {
            name: (value, microseconds(catalog.meta[name.encode()][1]) // 1_000_000)
            for name, value in items_of(catalog).items()
            if name in (SOURCE, *TEMP_URL_KEYS)
        }

    def _old_temp_url_keys(self, items: dict[str, tuple[str, int]]) -> list[str]:
        return [name for name in TEMP_URL_KEYS if name in items and self._is_old_time(items[name][1])]

    def _is_old_time(self, written_s: int) -> bool:
        """Whether it may be from before the rotation. One that was made while the clocks disagreed has no time."""
        return not self._present.active_s or written_s <= self._present.active_s

    # --------------------------------------------------------------------------------------------------- recovery key

    async def _find_recovery_key(self, found: dict[OldSecretKind, list[str]]) -> None:
        keyring = (await self._store.keys.stored(certain=True)).keyring
        site_key = current_site_key(keyring)
        if site_key is not None and self._is_old_time(site_secrets(keyring)[-1].created_us // 1_000_000):
            found[kinds.RECOVERY_KEY].append(site_key.recovery_id)

    async def _find_backup_key(self, found: dict[OldSecretKind, list[str]]) -> None:
        """List the key of new backups if it is old, or was sealed for a site key that is."""
        keyring = (await self._store.keys.stored(certain=True)).keyring
        secret = current_backup_secret(keyring)
        if secret is None:
            return
        is_old = self._is_old_time(secret.created_us // 1_000_000)
        of_old_sites = {one.id: one for one in site_secrets(keyring) if self._is_old_time(one.created_us // 1_000_000)}
        for site_key in site_keys(Keyring(secrets=of_old_sites)):
            copy = KeyCopy(secret.id.hex(), site_key.salt)
            if await BackupEncryption(self._store).stored_copy(copy, copy.seal(secret, site_key)):
                is_old = True
        if is_old:
            found[kinds.BACKUP_KEY].append(secret.id.hex())

    # ------------------------------------------------------------------------------------------------- other servers

    async def _find_logins(self, found: dict[OldSecretKind, list[str]]) -> None:
        key = self._present.key
        registry = Registry(self._store.records, Sealer(key, SEALING_PURPOSE))
        for name, remote in (await registry.read()).remotes.items():
            if not _opens(partial(registry.address, remote, "")):
                found[kinds.REMOTES].append(name)
        notifier = Notifier(self._store.events.targets, key)
        for name, event_target in (await notifier.targets.all()).items():
            if not _opens(partial(notifier.endpoint, event_target)):
                found[kinds.EVENT_TARGETS].append(name)
        for name, alert_target in (await AlertRecords(self._store).settings()).targets.items():
            if not _opens(partial(alert_target.endpoint, key)):
                found[kinds.ALERT_TARGETS].append(name)


def _opens(open_secret: Callable[[], object]) -> bool:
    try:
        open_secret()
    except SecretUnreadable:
        return False
    return True
