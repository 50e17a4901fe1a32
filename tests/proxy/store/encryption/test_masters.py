"""After a rotation of the cluster key, no earlier master key reveals the secret of a new object."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

import pytest
import trio

from proxy.store.encryption.key_service import KEYRING
from proxy.store.encryption.keyring import unseal
from proxy.store.encryption.secret_copies import COPIES
from proxy.store.envelope import Encryption, Mode
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import KeysUnavailable, PutObjectRequest
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from ringstead.settings.master_keys import derive_masters, renew_keyring
from tests.proxy.store.records.site import A, Site, fails_on, site_of
from tests.support.rotating_keys import RotatingKeys

PLACE = ("AUTH_a", b"c")
S3, KMS = Encryption(Mode.S3), Encryption(Mode.KMS, "k")
FILE_KEY = b"f" * 32


@pytest.fixture
def keys() -> RotatingKeys:
    return RotatingKeys()


@pytest.fixture
async def site(keys: RotatingKeys) -> AsyncIterator[Site]:
    """It has the objects `old-s3` and `old-kms`."""
    async with site_of() as made:
        store = await proxy(made, keys)
        await store.create_container(*PLACE, {})
        await store.keys.create("k")
        await put(store, S3, b"old-s3")
        await put(store, KMS, b"old-kms")
        yield made


async def proxy(site: Site, keys: RotatingKeys, file_keys: Sequence[bytes] = ()) -> ObjectStore:
    plain = await site.proxy()
    return ObjectStore(plain.cluster, plain.now_us, master_keys=lambda: derive_masters(keys.generations, file_keys))


async def put(store: ObjectStore, how: Encryption = KMS, name: bytes = b"new") -> bytes:
    """Write an object, and return the id of its secret."""
    info = await store.put_object(*PLACE, name, BytesBody(name), PutObjectRequest(encryption=how))
    assert info.envelope is not None
    return info.envelope.secret_id


async def revealed(store: ObjectStore, masters: Sequence[bytes]) -> set[bytes]:
    """Return the ids of the secrets that these master keys find in the keyring and the copies."""
    names = await store.records.etags(RESERVED_ACCOUNT, COPIES)
    found: set[bytes] = set()
    for place in (KEYRING, *((RESERVED_ACCOUNT, COPIES, name.encode()) for name in names)):
        try:
            found.update(unseal((await store.read_object(*place))[1], masters)[0].secrets)
        except KeysUnavailable:
            continue
    return found


async def overwrite_keyring(store: ObjectStore, sealed: bytes | None) -> None:
    await store.records.change(KEYRING, lambda _: sealed)


async def test_a_renewal_hides_new_objects_and_keeps_old_ones(site: Site, keys: RotatingKeys) -> None:
    stolen, store = derive_masters(keys.generations), await proxy(site, keys)
    assert await store.keys.is_renewed()
    keys.rotate(now=True)
    assert not await store.keys.is_renewed()
    await renew_keyring(store)
    renewed = await store.keys.stored()
    assert await store.keys.is_renewed()
    assert renewed.master_key == derive_masters(keys.generations)[-1]
    assert len(await revealed(store, stolen)) == 2
    assert {await put(store, S3), await put(store, KMS)}.isdisjoint(await revealed(store, stolen))
    for name in (b"old-s3", b"old-kms", b"new"):
        assert (await (await proxy(site, keys)).read_object(*PLACE, name))[1] == name
    await renew_keyring(store)
    assert await store.keys.stored() == renewed


@pytest.mark.parametrize("writes", range(3))
async def test_a_renewal_that_crashed_is_finished_by_the_next(site: Site, keys: RotatingKeys, writes: int) -> None:
    """The new master key alone does not count as renewed, and staged secrets are not made twice."""
    stolen = derive_masters(keys.generations)
    keys.rotate()
    with fails_on(A, after=writes):
        await renew_keyring(await proxy(site, keys))
    store = await proxy(site, keys)
    if writes < 2:
        assert not await store.keys.is_renewed()
    await renew_keyring(store)
    keyring = (await store.keys.stored()).keyring
    assert len(keyring.secrets) == 4
    assert {key.secret_id for key in keyring.keys.values()}.isdisjoint(await revealed(store, stolen))


async def test_secrets_that_an_abandoned_rotation_staged_are_not_used(site: Site, keys: RotatingKeys) -> None:
    keys.rotate()
    with fails_on(A, after=2):
        await renew_keyring(await proxy(site, keys))
    stolen, store = derive_masters(keys.generations), await proxy(site, keys)
    keys.rotate()
    await renew_keyring(store)
    assert len(await revealed(store, stolen)) == 4
    assert {await put(store, S3), await put(store, KMS)}.isdisjoint(await revealed(store, stolen))


async def test_renewals_and_writes_at_once_agree(site: Site, keys: RotatingKeys) -> None:
    stores = [await proxy(site, keys) for _ in range(3)]
    keys.rotate()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(renew_keyring, stores[0])
        nursery.start_soon(renew_keyring, stores[1])
        nursery.start_soon(put, stores[2])
    assert await stores[2].keys.is_renewed()
    assert len((await stores[2].keys.stored()).keyring.secrets) == 4


async def test_a_running_proxy_stops_using_an_old_secret_by_itself(site: Site, keys: RotatingKeys) -> None:
    stolen, store = derive_masters(keys.generations), await proxy(site, keys)
    before = await put(store)
    keys.stage()
    site.elapsed_s += CACHE_S
    assert await put(store) == before
    keys.activate()
    site.elapsed_s += CACHE_S
    assert await put(store) not in await revealed(store, stolen)


async def test_an_old_keyring_that_comes_back_is_not_used_for_new_objects(site: Site, keys: RotatingKeys) -> None:
    """Nor does a node for which the generation is only staged put a new secret under the old master key."""
    stolen, store = derive_masters(keys.generations), await proxy(site, keys)
    old = (await store.records.read(KEYRING)).data
    keys.rotate()
    await put(store)
    await overwrite_keyring(store, old)
    lagging = RotatingKeys()
    lagging.stage()
    assert (await (await proxy(site, lagging)).read_object(*PLACE, b"new"))[1] == b"new"
    assert len(await revealed(store, stolen)) == 2
    await overwrite_keyring(store, old)
    site.elapsed_s += CACHE_S
    assert await put(store) not in await revealed(store, stolen)


async def test_a_restored_backup_is_not_used_for_new_objects(site: Site, keys: RotatingKeys) -> None:
    stolen, store = derive_masters(keys.generations), await proxy(site, keys)
    backup, _ = await store.keys.backup()
    keys.rotate()
    await overwrite_keyring(store, None)
    await store.keys.restore(backup)
    assert not await store.keys.is_renewed()
    assert await put(store) not in await revealed(store, stolen)


async def test_a_keyring_that_is_made_later_needs_no_renewal(keys: RotatingKeys) -> None:
    stolen = derive_masters(keys.generations)
    keys.rotate()
    async with site_of() as site:
        store = await proxy(site, keys)
        await renew_keyring(store)
        assert (await store.records.read(KEYRING)).data is None
        await store.create_container(*PLACE, {})
        await put(store, S3)
        assert await store.keys.is_renewed()
        assert await revealed(store, stolen) == set()


async def test_the_master_key_file_stays_necessary(site: Site, keys: RotatingKeys) -> None:
    """A key that was added and not yet copied to the other machines does not come into use."""
    await (await proxy(site, keys, [FILE_KEY])).keys.rotate_master()
    stolen = derive_masters(keys.generations, [FILE_KEY])
    keys.rotate()
    await renew_keyring(await proxy(site, keys, [FILE_KEY, b"g" * 32]))
    store = await proxy(site, keys, [FILE_KEY])
    assert await put(store) not in await revealed(store, [*stolen, *derive_masters(keys.generations)])
    store = await proxy(site, keys, [FILE_KEY, b"g" * 32])
    await store.keys.rotate_master()
    assert (await store.keys.stored()).master_key == derive_masters(keys.generations, [FILE_KEY, b"g" * 32])[-1]
    assert await store.keys.is_renewed()
