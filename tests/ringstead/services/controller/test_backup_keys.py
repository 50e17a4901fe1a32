"""The keys of backups in a real store: which is in force, who may say "plain", and the copies for the recovery key."""

from __future__ import annotations

import pytest

from proxy.store import backup_encryption
from proxy.store.backup_encryption import LOCK_STEP_S, RECORD, BackupEncryption
from proxy.store.encryption.backup_keys import OWN, KeyCopy
from proxy.store.encryption.keyring import Keyring
from proxy.store.encryption.recovery_key import RecoveryKey, site_secrets
from proxy.store.model import EncryptionRefused, KeyNotFound
from ringstead.services.controller.backup_default import BackupDefault
from ringstead.services.controller.backup_store import COPIES_CHECKED_S, StoreBackups
from scheduler.backups.errors import MissingKey
from scheduler.backups.sealing import PLAIN
from scheduler.drivers.hypervisor import TryAgain
from scheduler.lifecycle.servers.default_flavors import add_to_new_cloud
from scheduler.sql.database import Database
from tests.proxy.store.encryption.test_secret_copies import overwrite_keyring
from tests.proxy.store.records.site import NOW_US, A, B, C, site_of
from tests.scheduler.lifecycle.world import memory_engine

FIRST, SECOND = (RecoveryKey(letter * 20).site_key(letter * 16) for letter in (b"a", b"b"))


@pytest.fixture
async def site():
    async with site_of() as site:
        yield site


async def encrypting(site, **options):
    store = await site.proxy(**options)
    await BackupEncryption(store).turn_on()
    return store


async def test_a_minority_never_chooses_the_public_key(site) -> None:
    """It may have missed the setting. It still gives a restore its key."""
    assert await StoreBackups(await site.proxy()).current_key() == PLAIN
    store = await site.proxy(A, B)
    await BackupEncryption(store).turn_on()
    key = await StoreBackups(store).current_key()
    assert key.is_secret
    with pytest.raises(TryAgain):
        await StoreBackups(await site.proxy(C)).current_key()
    with pytest.raises(TryAgain):
        await StoreBackups(await site.proxy(C)).key(key.id)
    assert await StoreBackups(await site.proxy(B, C)).current_key() == key
    assert await StoreBackups(await site.proxy(A)).key(key.id) == key


async def test_without_the_master_key_only_a_cluster_that_does_not_encrypt_makes_backups(site) -> None:
    await (await site.proxy()).keys.create("payroll")
    stranger = StoreBackups(await site.proxy(master_keys=[b"x" * 32]))
    assert await stranger.current_key() == PLAIN
    await encrypting(site)
    with pytest.raises(TryAgain, match="needs master key"):
        await stranger.current_key()


async def test_the_key_outlives_an_older_keyring_and_a_lost_setting(site) -> None:
    store = await encrypting(site)
    key = await StoreBackups(store).current_key()
    await overwrite_keyring(store, Keyring())
    assert await StoreBackups(await site.proxy()).key(key.id) == key
    assert await StoreBackups(await site.proxy()).current_key() == key
    await store.records.change(RECORD, lambda _: None)
    assert await StoreBackups(await site.proxy()).current_key() == key


async def test_a_new_key_comes_into_force_and_a_recovered_one_does_not(site) -> None:
    """Also after a clock was ahead. No key is replaced, no client can name one, and no other secret opens a backup."""
    old = await StoreBackups(await encrypting(site, ahead_s=10**8)).current_key()
    store = await site.proxy()
    encryption, backups = BackupEncryption(store), StoreBackups(store)
    await encryption.add_key()
    new = await backups.current_key()
    await encryption.add_recovered({"ab" * 8: b"v" * 32, old.id: old.value})
    assert await backups.current_key() == new != old
    assert (await backups.key(old.id), (await backups.key("ab" * 8)).value) == (old, b"v" * 32)

    await store.keys.set_site_key(FIRST, replaces=None)
    keyring = (await store.keys.stored()).keyring
    of_site = site_secrets(keyring)[0].id.hex()
    for taken in (old.id, of_site):
        with pytest.raises(EncryptionRefused, match="another key with the id"):
            await encryption.add_recovered({taken: b"w" * 32})
    for unknown in ("cd" * 8, of_site):
        with pytest.raises(MissingKey):
            await backups.key(unknown)
    with pytest.raises(KeyNotFound):
        keyring.current_secret(OWN, "any")


async def test_a_copy_is_locked_also_if_its_recovery_key_comes_later(site) -> None:
    store = await encrypting(site)
    backups = StoreBackups(store)
    key = await backups.current_key()
    await backups.lock_key(key.id, NOW_US / 1e6 + 3600)
    for site_key, before in ((FIRST, None), (SECOND, FIRST)):
        await store.keys.set_site_key(site_key, replaces=before)
        await BackupEncryption(store).store_copies()
        copy = KeyCopy(key.id, site_key.salt)
        assert copy.unseal(await backups.get(copy.name), site_key) == key.value
        assert not await backups.delete(copy.name)


async def test_the_lock_of_a_key_is_extended_once_a_week(site, monkeypatch) -> None:
    store, ends_s = await encrypting(site), []
    backups, lock = StoreBackups(store), BackupEncryption.lock

    async def counted(*arguments):
        ends_s.append(await lock(*arguments))
        return ends_s[-1]

    monkeypatch.setattr(BackupEncryption, "lock", counted)
    key = await backups.current_key()
    start_s = NOW_US // 10**6 // LOCK_STEP_S * LOCK_STEP_S + LOCK_STEP_S
    for until_s in range(start_s + 60, start_s + 2 * LOCK_STEP_S, 60):
        await backups.lock_key(key.id, until_s)
    assert ends_s == [start_s + LOCK_STEP_S, start_s + 2 * LOCK_STEP_S]


async def test_a_later_backup_repairs_a_copy(site) -> None:
    store = await encrypting(site)
    await store.keys.set_site_key(FIRST, replaces=None)
    backups = StoreBackups(store)
    name = KeyCopy((await backups.current_key()).id, FIRST.salt).name
    good = await backups.get(name)
    for harm in (lambda: backups.delete(name), lambda: backups.put(name, b"junk")):
        await harm()
        site.elapsed_s += COPIES_CHECKED_S + 1
        await backups.current_key()
        assert await backups.get(name) == good


@pytest.mark.parametrize("history", ["", "flavors", "backups", "old format"])
async def test_only_a_new_cloud_encrypts_unasked(site, nursery, monkeypatch, history: str) -> None:
    database, store = Database(memory_engine(), in_threads=False), await site.proxy()
    if history == "flavors":
        await database.transact(add_to_new_cloud)
    elif history == "backups":
        await StoreBackups(store).put("manifests/source/backup", b"")
    elif history:
        monkeypatch.setattr(backup_encryption, "has_format_5", lambda cluster: False)
    await nursery.start(BackupDefault(database, store).run)
    assert await BackupEncryption(store).is_on() is (not history)


async def test_the_default_outlives_an_outage_and_a_restart(site, nursery) -> None:
    """The first controller reaches no majority, and the next one finds a cloud that has flavors."""
    database = Database(memory_engine(), in_threads=False)
    await nursery.start(BackupDefault(database, await site.proxy(C)).run)
    await database.transact(add_to_new_cloud)
    store = await site.proxy()
    assert not await BackupEncryption(store).is_on()
    assert (await StoreBackups(store, BackupDefault(database, store).settle).current_key()).is_secret
    nursery.cancel_scope.cancel()
