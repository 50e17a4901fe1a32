"""No change of the keyring loses a secret, and no minority enables a key."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from proxy.store.encryption.key_service import KEYRING
from proxy.store.encryption.keyring import Key, Keyring, Secret, seal, unseal
from proxy.store.envelope import Encryption, Mode
from proxy.store.model import KeyDisabled, PutObjectRequest, Unavailable
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from tests.proxy.store.records.site import A, B, C, Site, fails_on, site_of
from tests.support.small_cluster import MASTER_KEY

PLACE = ("AUTH_a", b"c")
S3, KMS = Encryption(Mode.S3), Encryption(Mode.KMS, "k")
NEW_MASTER = b"n" * 32


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with site_of() as made:
        store = await made.proxy()
        await store.create_container(*PLACE, {})
        await store.keys.create("k")
        yield made


async def put(store: ObjectStore, how: Encryption = KMS, name: bytes = b"o") -> None:
    await store.put_object(*PLACE, name, BytesBody(b"secret"), PutObjectRequest(encryption=how))


async def get(store: ObjectStore) -> bytes:
    return (await store.read_object(*PLACE, b"o"))[1]


async def overwrite_keyring(store: ObjectStore, keyring: Keyring, master_key: bytes = MASTER_KEY) -> None:
    """As a write of an earlier release does."""
    await store.put_object(*KEYRING, BytesBody(seal(keyring, master_key, bytes(12))), PutObjectRequest())


async def test_a_failed_rotation_does_not_win_later(site: Site) -> None:
    """The keyring keeps the version of the acknowledged rotation."""
    with fails_on(A):
        await (await site.proxy(ahead_s=120)).keys.rotate("k")
    second = await site.proxy(B, C)
    await second.keys.rotate("k")
    assert (await (await site.proxy(A, B)).keys.stored()).keyring == (await second.keys.stored()).keyring


async def test_a_lost_secret_is_put_back(site: Site) -> None:
    """After an older keyring has come back, backups and reads find the secret, and the keyring has it again."""
    store = await site.proxy()
    await store.keys.backup()
    before = (await store.keys.stored()).keyring
    await store.keys.rotate("k")
    await put(store)
    secrets = (await store.keys.stored()).keyring.secrets
    await overwrite_keyring(store, before)
    assert unseal((await store.keys.backup())[0], [MASTER_KEY])[0].secrets == secrets
    await overwrite_keyring(store, before)
    assert await get(await site.proxy()) == b"secret"
    assert (await store.keys.stored()).keyring.secrets == secrets


async def test_a_copy_does_not_open_a_disabled_key(site: Site) -> None:
    """A secret that only its copy has is refused like the other versions of its key."""
    store = await site.proxy()
    before = (await store.keys.stored()).keyring
    await store.keys.rotate("k")
    await put(store)
    await overwrite_keyring(store, before)
    await store.keys.set_enabled("k", False)
    with pytest.raises(KeyDisabled):
        await get(store)


async def test_a_secret_of_an_earlier_release_is_copied_before_it_is_used(site: Site) -> None:
    """An object stays readable although its secret was only ever added to the keyring."""
    store, secret = await site.proxy(), Secret(b"12345678", "k", 0, b"v" * 32)
    before = (await store.keys.stored()).keyring
    await overwrite_keyring(store, before.with_secrets([secret]).with_keys(Key("k", secret.id)))
    await put(store)
    await overwrite_keyring(store, before)
    assert await get(await site.proxy()) == b"secret"


async def test_copies_follow_the_master_key(site: Site) -> None:
    """After a rotation the new master key alone opens the copies of old secrets."""
    await put(await site.proxy())
    await (await site.proxy(master_keys=[MASTER_KEY, NEW_MASTER])).keys.rotate_master()
    after = await site.proxy(master_keys=[NEW_MASTER])
    await overwrite_keyring(after, Keyring(), NEW_MASTER)
    assert await get(after) == b"secret"


async def test_a_minority_does_not_enable_a_key(site: Site) -> None:
    """The replica that missed `disable` gives a new proxy no named key. SSE-S3, which can't be disabled, still decrypts."""
    store = await site.proxy(B, C)
    await put(store)
    await put(store, S3, b"s3")
    infos = [await store.head_object(*PLACE, name) for name in (b"o", b"s3")]
    await (await site.proxy(A, B)).keys.set_enabled("k", False)
    alone = await site.proxy(C)
    with pytest.raises(Unavailable):
        await alone.keys.for_read(infos[0], None)
    with pytest.raises(Unavailable):
        await alone.keys.for_write(PLACE[0], KMS)
    assert (await alone.keys.for_read(infos[1], None)).envelope == infos[1].envelope
