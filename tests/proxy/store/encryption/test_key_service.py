"""Keys and encrypted objects in a real store, seen by several proxies."""

from __future__ import annotations

import hashlib
import random
from collections.abc import AsyncIterator
from typing import Any

import msgpack
import pytest
import trio

from proxy.store.encryption.key_service import KEYRING, KeyService
from proxy.store.encryption.keyring import name_of, unseal
from proxy.store.encryption.secret_copies import COPIES
from proxy.store.envelope import ENCRYPTION, BucketEncryption, Encryption, Mode, pack_bucket_encryption
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import (
    EncryptionRefused,
    KeyDisabled,
    KeyNotFound,
    KeysUnavailable,
    ListQuery,
    ObjectInfo,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody, read_all
from storage_node.device.writes.retention import without_lock
from storage_node.timestamp import Clock
from tests.replicator.fleet import CLUSTER_KEY, NOW_US, fleet_of
from tests.support.small_cluster import MASTER_KEY, SmallCluster, small_cluster

ACCOUNT = "AUTH_a"
S3, KMS = Encryption(Mode.S3), Encryption(Mode.KMS, "k")
NEW_MASTER = b"n" * 32


@pytest.fixture
async def small() -> AsyncIterator[SmallCluster]:
    async with small_cluster(devices=3, local=False) as made:
        await made.store.create_account(ACCOUNT, {})
        await made.store.create_container(ACCOUNT, b"c", {})
        yield made


def proxy(small: SmallCluster, *master_keys: bytes) -> ObjectStore:
    return ObjectStore(small.cluster, master_keys=lambda: master_keys or [MASTER_KEY])


async def put(store: ObjectStore, name: bytes, how: Encryption | None, data: bytes = b"secret") -> ObjectInfo:
    return await store.put_object(ACCOUNT, b"c", name, BytesBody(data), PutObjectRequest(encryption=how))


async def get(store: ObjectStore, name: bytes) -> bytes:
    return (await store.read_object(ACCOUNT, b"c", name))[1]


async def test_sizes_around_every_boundary(small: SmallCluster) -> None:
    """Objects and their ranges come back over the wire with a device down, whether they travel in a frame or as a stream."""
    await small.nodes[0].stop()
    for size in (0, 1, 65536, 131040, 131041, 131072, 131073, 1024**2, 2_200_000):
        data = random.Random(size).randbytes(size)
        info = await put(small.store, b"o", S3, data)
        assert (info.size_bytes, info.etag) == (size, hashlib.md5(data).hexdigest())
        assert await get(small.store, b"o") == data
        opened = await small.store.open_object(ACCOUNT, b"c", b"o")
        assert await read_all(await opened.begin(size // 3, size // 2)) == data[size // 3 : size // 2]


async def test_proxies_that_begin_at_once_lose_no_key(small: SmallCluster) -> None:
    """Racing first writes and creations all end up in one keyring."""
    async with trio.open_nursery() as nursery:
        for number in range(3):
            nursery.start_soon(put, proxy(small), b"%d" % number, S3)
            nursery.start_soon(proxy(small).keys.create, f"k{number}")
    assert [await get(proxy(small), b"%d" % number) for number in range(3)] == [b"secret"] * 3
    assert set((await small.store.keys.stored()).keyring.keys) == {"sse-s3", "k0", "k1", "k2"}


async def test_other_proxies_follow_a_key(small: SmallCluster) -> None:
    """New keys and versions work everywhere at once; disabling takes as long as the cache lasts."""
    ahead_s = 0.0
    small.cluster.monotonic = lambda: trio.current_time() + ahead_s
    here, there = small.store, proxy(small)
    with pytest.raises(KeyNotFound):
        await put(there, b"old", KMS)
    await here.keys.create("k")
    old = (await put(there, b"old", KMS)).envelope
    await here.keys.rotate("k")
    new = (await put(here, b"new", KMS)).envelope
    assert old is not None
    assert new is not None
    assert old.secret_id != new.secret_id
    assert await get(there, b"new") == await get(there, b"old") == b"secret"
    await here.keys.set_enabled("k", False)
    ahead_s = CACHE_S + 1
    with pytest.raises(KeyDisabled):
        await get(there, b"old")
    with pytest.raises(KeyDisabled):
        await put(there, b"more", KMS)
    await here.keys.set_enabled("k", True)
    assert await get(there, b"old") == b"secret"


async def test_the_old_master_key_opens_nothing_new(small: SmallCluster) -> None:
    """After a rotation the new master key alone reads everything, and the old keyring lacks the secret of new objects."""
    await put(small.store, b"old", S3)
    before, _ = await small.store.keys.backup()
    await proxy(small, MASTER_KEY, NEW_MASTER).keys.rotate_master()
    after = proxy(small, NEW_MASTER)
    envelope = (await put(after, b"new", S3)).envelope
    assert await get(after, b"old") == b"secret"
    assert envelope is not None
    assert envelope.secret_id not in unseal(before, [MASTER_KEY])[0].secrets
    with pytest.raises(KeysUnavailable, match="copy the master key file"):
        await put(proxy(small), b"more", S3)


async def test_a_secret_whose_write_was_not_acknowledged_is_not_used(small: SmallCluster) -> None:
    """A rotation that loses the answer to its first write leaves the key as it was."""
    store = small.store
    await store.keys.create("k")
    before = (await store.keys.stored()).keyring

    async def unanswered(name: ObjectName, *rest: Any) -> ObjectInfo:
        await store.put_object(*name, *rest)
        raise Unavailable

    keys = KeyService(store.containers, lambda name: store.read_object(*name), unanswered, lambda: [MASTER_KEY], int)
    with pytest.raises(Unavailable):
        await keys.rotate("k")
    after = (await store.keys.stored()).keyring
    assert (after.keys, len(after.secrets)) == (before.keys, 2)


async def test_a_backup_merges_with_a_new_keyring(small: SmallCluster) -> None:
    """Objects from before and after the loss of the keyring and its copies are readable once it is restored."""
    await put(small.store, b"before", S3)
    saved, _ = await small.store.keys.backup()
    await small.store.delete_object(*KEYRING)
    for name in await small.store.records.etags(KEYRING.account, COPIES):
        await small.store.delete_object(KEYRING.account, COPIES, name.encode())
    store = proxy(small)
    await put(store, b"after", S3)
    with pytest.raises(KeysUnavailable, match="key restore"):
        await get(store, b"before")
    with pytest.raises(KeysUnavailable, match="damaged"):
        await store.keys.restore(saved[:-1])
    assert [await store.keys.restore(saved) for _ in range(2)] == [1, 0]
    assert await get(store, b"before") == await get(store, b"after") == b"secret"


async def test_without_keys_rows_are_repaired_and_nothing_is_written(small: SmallCluster) -> None:
    """The auditor's repair lists size, ETag and checksum algorithm without a key; a write never falls back to plaintext."""
    default = pack_bucket_encryption(BucketEncryption(S3))
    await small.store.update_container(ACCOUNT, b"c", {ENCRYPTION: default})
    keyless, dying = ObjectStore(small.cluster), proxy(small)
    with pytest.raises(KeysUnavailable):
        await put(keyless, b"plain", None)
    await small.store.keys.backup()

    async def no_row(*_: Any, **__: Any) -> bool:
        return False

    dying.late_rows.write = no_row  # type: ignore[method-assign]
    expected = []
    for name, how in ((b"1", None), (b"2", Encryption(Mode.CUSTOMER, customer_key=b"c" * 32))):
        request = PutObjectRequest(metadata={"checksum:crc32": "XKLo5Q=="}, encryption=how)
        info = await dying.put_object(ACCOUNT, b"c", name, BytesBody(b"secret"), request)
        assert len((await keyless.list_objects(ACCOUNT, b"c", ListQuery())).items) == len(expected)
        assert await keyless.list_again(ObjectName(ACCOUNT, b"c", name).key)
        expected.append((name, info.timestamp, 6, info.etag, info.content_type, "CRC32", "", {}))
    assert list((await keyless.list_objects(ACCOUNT, b"c", ListQuery())).items) == expected


async def test_the_replicator_needs_no_key() -> None:
    """A device that missed encrypted objects and the keyring gets both, and then serves them alone."""
    bodies = {b"small": b"secret", b"large": b"secret" * 100_000}
    async with fleet_of(3) as fleet, trio.open_nursery() as nursery:

        async def connect() -> ObjectStore:
            clock = Clock(1, lambda: NOW_US - 10**9)
            cluster = Cluster(
                fleet.ring, CLUSTER_KEY, clock, lambda device: f"unix:{fleet.served[device.id].socket}", {}
            )
            await nursery.start(cluster.run)
            return ObjectStore(cluster, master_keys=lambda: [MASTER_KEY])

        await fleet.stop(0)
        store = await connect()
        await store.create_account(ACCOUNT, {})
        await store.create_container(ACCOUNT, b"c", {})
        for name, data in bodies.items():
            await put(store, name, S3, data)
        await fleet.start(0)
        await fleet.settle()
        fleet.check()
        await fleet.stop(1, 2)
        store = await connect()
        assert {name: await get(store, name) for name in bodies} == bodies
        nursery.cancel_scope.cancel()


async def test_earlier_releases_are_kept_from_ciphertext(small: SmallCluster) -> None:
    """Encrypted objects keep a metadata version that 0.1.0 refuses, and none is written while such a node is connected."""
    for how, version in ((None, 1), (S3, 2)):
        await put(small.store, b"o", how)
        await small.store.update_object(ACCOUNT, b"c", b"o", {"meta:a": "b"}, None)
        entry = (await small.store.find(ObjectName(ACCOUNT, b"c", b"o"))).entry
        assert entry is not None
        assert msgpack.unpackb(without_lock(entry.meta))[0] == version
    small.cluster.replicas[1].client.version = 1
    with pytest.raises(EncryptionRefused, match=r"127\.0\.0\.2 is not yet"):
        await put(small.store, b"o", S3)


def test_names_aliases_and_arns() -> None:
    """The spellings of AWS and MinIO mean the same key."""
    arn = "arn:aws:kms:us-east-1:111122223333:"
    assert {name_of(text) for text in ("k", "alias/k", arn + "key/k", arn + "alias/k", "arn:aws:kms:k")} == {"k"}
    assert name_of("alias/aws/s3") == "default"
