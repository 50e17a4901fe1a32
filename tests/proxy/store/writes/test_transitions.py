"""Converting stored versions on real devices: what stays, races with clients, and replicas that miss the swap."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest
import trio

from proxy.store.bodies.fragments import remove_fragments
from proxy.store.bodies.owners import Use, use_of
from proxy.store.bucket_settings.object_lock import LEGAL_HOLD, OBJECT_LOCK, ON, BucketLock, pack_bucket_lock
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.envelope import Encryption, Mode
from proxy.store.listings.version_listing import list_versions
from proxy.store.model import ListQuery, Manifest, NoSuchObject, ObjectLocked, PutObjectRequest, Segment, Unavailable
from proxy.store.names import ObjectName, container_key
from proxy.store.policies.policy import REPLICATED, Storage, StoragePolicy
from proxy.store.replicas.locking import Hold, version_of
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody, read_all
from proxy.store.version_names import stored_name
from proxy.store.writes.transitions import ConversionDamaged, Converted
from proxy.store.writes.written_metadata import repacked, with_storage
from replicator.daemons.replicator import Replicator, ReplicatorSettings
from ring.layouts import Layout
from ringstead.services.daemons.store_daemons import mend_row, mend_versions
from storage_node.device.files.old_format import PROTOCOL_OF_FORMAT_1
from storage_node.fragments import body_id_of
from storage_node.timestamp import Clock, wall_clock_us
from storage_node.wire.operations import (
    GetObject,
    ListRows,
    LockObject,
    PutObject,
    Space,
    Status,
    UnlockObject,
    UpdateHeldObject,
    UpdateObject,
)
from tests.proxy.store.test_failed_writes import ahead, only_first_takes, until_on_all_primaries
from tests.support.bodies import ACCOUNT, BUCKET, CODED, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.peers import running_peers
from tests.support.small_cluster import small_cluster

DATA = some_bytes(MIB + 70_001)
NAME = ObjectName(ACCOUNT, BUCKET, b"a")
NARROW = StoragePolicy("narrow", Layout(2, 1))
COLD = Storage(CODED, "GLACIER")


@pytest.fixture
async def small():
    async with small_cluster() as running:
        await make_bucket(running, None)
        yield running


def held(small, node, name=NAME):
    return node.device.read(GetObject(small.cluster.place(name.key).hash, name.key, False)).entry


async def head(small, version=None):
    return await small.store.head_object(*NAME, version=version)


async def listed(small):
    return list((await small.store.list_objects(ACCOUNT, BUCKET, ListQuery())).items)


def seen(info):
    """All that clients see of an object, but its class."""
    own = {name: value for name, value in info.metadata.items() if name != "sys:modified"}
    return info.timestamp, info.modified_timestamp, info.etag, info.size_bytes, info.version, info.envelope, own


@pytest.mark.medium
async def test_every_direction_keeps_what_clients_see():
    """Over the wire, for ciphertext and without a key; the listing changes only in the class."""
    async with small_cluster(local=False) as small:
        await make_bucket(small, None)
        await put(small, b"a", DATA, encryption=Encryption(Mode.S3))
        await small.store.update_object(*NAME, {"meta:color": "red", "delete-at": "9999999999"}, None)
        before, (row,) = await head(small), await listed(small)
        keyless = ObjectStore(small.cluster)
        for storage in (COLD, Storage(NARROW, "STANDARD_IA"), REPLICATED):
            done = await keyless.convert_version(NAME, storage)
            assert done.changed
            assert done.copied_bytes > len(DATA)
            after = await head(small)
            assert seen(after) == seen(before)
            assert replace(after.storage, body=None) == storage
            assert (after.storage.body and after.storage.body.layout) == (storage.policy and storage.policy.layout)
            assert await listed(small) == [row._replace(storage_class=storage.storage_class)]
            assert await get(small, b"a") == DATA
            assert await keyless.convert_version(NAME, storage) == Converted()
            assert not await mend_row(small.store, NAME.key)
        assert {await use_of(small.cluster, one) for one in all_fragments(small)} == {Use.UNNAMED}


async def test_small_objects_change_only_their_metadata(small):
    await put(small, b"a", b"few bytes")
    assert await small.store.convert_version(NAME, COLD) == Converted(True, 0)
    assert ((await head(small)).storage, await get(small, b"a"), all_fragments(small)) == (COLD, b"few bytes", [])


@pytest.mark.medium
async def test_versions_keep_their_ids_order_and_locks(small):
    await put(small, b"a", DATA)
    await small.store.update_container(
        ACCOUNT, BUCKET, {VERSIONING: ENABLED, OBJECT_LOCK: pack_bucket_lock(BucketLock())}
    )
    locked = await put(small, b"a", DATA[1:], metadata={LEGAL_HOLD: ON})
    await put(small, b"a", DATA[2:])
    lines = (await list_versions(small.store.containers, ACCOUNT, BUCKET, ListQuery())).items
    (row,) = await listed(small)
    for line in lines:
        before, stored = await head(small, line.version), stored_name(NAME, line.version)
        assert (await small.store.convert_version(stored, COLD)).changed
        assert seen(await head(small, line.version)) == seen(before)
        assert not await mend_row(small.store, stored.key)
        assert not await mend_versions(small.store, stored.key)
    cold = [replace(line, row=line.row._replace(storage_class="GLACIER")) for line in lines]
    assert (await list_versions(small.store.containers, ACCOUNT, BUCKET, ListQuery())).items == cold
    assert await listed(small) == [row._replace(storage_class="GLACIER")]
    with pytest.raises(ObjectLocked):
        await small.store.delete_object(*NAME, version=locked.version)


async def test_the_auditor_lists_a_class_that_a_crash_left_unlisted(small):
    info = await put(small, b"a", b"x")
    (row,) = await listed(small)
    hash_, meta = small.cluster.place(NAME.key).hash, with_storage(NAME, info, COLD)
    update = UpdateObject(hash_, NAME.key, info.timestamp, small.cluster.stamp(NAME.key), meta)
    for replica in small.cluster.place(NAME.key).primaries:
        await replica.client.call(update)
    assert await mend_row(small.store, NAME.key)
    assert await listed(small) == [row._replace(storage_class="GLACIER")]
    assert not await mend_row(small.store, NAME.key)


async def test_a_multipart_object_continues_with_the_parts_that_are_left(small):
    parts = b"\x00parts\x00" + BUCKET
    await small.store.create_container(ACCOUNT, parts, {})
    segments = []
    for name, data in ((b"1", DATA), (b"2", DATA[5:]), (b"3", b"end")):
        info = await small.store.put_object(ACCOUNT, parts, name, BytesBody(data), PutObjectRequest())
        segments.append(Segment(ACCOUNT, parts, name, len(data), info.etag))
    whole = DATA + DATA[5:] + b"end"
    await small.store.put_manifest(*NAME, Manifest(tuple(segments), True), "e-3", len(whole), PutObjectRequest())

    async def only_the_first(size_bytes):
        if size_bytes != len(DATA):
            raise Unavailable("interrupted")

    with pytest.raises(Unavailable):
        await small.store.convert_version(NAME, COLD, take=only_the_first)
    assert ((await head(small)).storage, await get(small, b"a")) == (REPLICATED, whole)
    assert await small.store.convert_version(NAME, COLD) == Converted(True, len(DATA) - 5)
    assert ((await head(small)).storage, await get(small, b"a"), len(all_fragments(small))) == (COLD, whole, 12)


@pytest.mark.parametrize("moment", ["take", "confirm"])
@pytest.mark.parametrize("write", ["overwrite", "delete"])
async def test_a_write_during_the_conversion_wins(small, moment, write):
    """Before the bytes are read, and under the lock."""
    await put(small, b"a", DATA)

    async def interfere(*_):
        await (put(small, b"a", b"new") if write == "overwrite" else small.store.delete_object(*NAME))

    conversion = small.store.convert_version(
        NAME, COLD, applies=lambda info: info.size_bytes > 3, **{moment: interfere}
    )
    assert await conversion == Converted()
    if write == "delete":
        with pytest.raises(NoSuchObject):
            await head(small)
    else:
        assert ((await head(small)).storage, await get(small, b"a")) == (REPLICATED, b"new")


async def test_metadata_that_change_during_the_conversion_stay(small):
    """One update comes during the copy; the other has read the old record and meets the lock."""
    await put(small, b"a", DATA)
    async with trio.open_nursery() as nursery:

        async def tag(name, *_):
            await small.store.update_object(*NAME, {name: "1"}, None, only=name)

        async def race():
            nursery.start_soon(tag, "meta:late")

        await small.store.convert_version(NAME, COLD, take=lambda _: tag("meta:early"), confirm=race)
    info = await head(small)
    assert {"meta:early", "meta:late"} <= info.metadata.keys()
    assert (info.storage.body.layout, await get(small, b"a")) == (CODED.layout, DATA)


async def test_a_device_swaps_only_for_later_metadata_that_name_another_body(small):
    old = await put(small, b"a", DATA)
    await small.store.convert_version(NAME, COLD)
    new, placement = await head(small), small.cluster.place(NAME.key)
    client, later = placement.primaries[0].client, new.meta_timestamp + 1

    async def status_of_put(info, meta_timestamp):
        swap = PutObject(
            placement.hash, NAME.key, old.timestamp, repacked(NAME, info), b"x", False, None, meta_timestamp
        )
        return (await client.call(swap)).status

    assert await status_of_put(old, new.meta_timestamp - 1) == Status.NEWER
    assert await status_of_put(new, later) == Status.NEWER
    stale = UpdateObject(placement.hash, NAME.key, old.timestamp, later, repacked(NAME, old))
    assert (await client.call(stale)).status == Status.MISSING
    assert await status_of_put(old, later) == Status.APPLIED


@pytest.mark.medium
async def test_the_replicator_brings_the_swap_to_a_replica_that_missed_it(small):
    """In both directions. Until then the old body stays."""
    await put(small, b"a", DATA)
    late = small.primaries(NAME.key)[2]
    async with running_peers(small) as peers:
        replicator = Replicator(peers, small.cluster.clock, ReplicatorSettings(settle_s=0))
        for storage in (Storage(NARROW), REPLICATED):
            old = held(small, late)
            client = small.cluster.replicas[late.ring_device.id].client

            async def forget_the_lock(client=client):
                probe = await client.call(LockObject(small.cluster.place(NAME.key).hash, NAME.key, 1, 0))
                await client.call(UnlockObject(small.cluster.place(NAME.key).hash, probe.timestamp))

            assert (await small.store.convert_version(NAME, storage, confirm=forget_the_lock)).changed
            assert held(small, late) == old
            assert await get(small, b"a") == DATA
            assert {await use_of(small.cluster, one) for one in all_fragments(small)} == {Use.NAMED}
            await replicator.run_round()
            (entry,) = {held(small, node) for node in small.primaries(NAME.key)}
            assert (bool(body_id_of(entry.meta)), entry.size_bytes) == (
                (True, 0) if storage.policy else (False, len(DATA))
            )
    assert {await use_of(small.cluster, one) for one in all_fragments(small)} == {Use.UNNAMED}


@pytest.mark.parametrize("held_write", [True, False], ids=["legal hold", "tags"])
@pytest.mark.parametrize("size_bytes", [len(DATA), 9], ids=["copied", "relabelled"])
async def test_a_failed_conversion_does_not_undo_a_later_change(monkeypatch, size_bytes, held_write):
    """It reaches one replica, which the next client does not hear. That client's clock is a minute behind."""
    async with small_cluster(local=False) as small:
        await make_bucket(small, None)
        await put(small, b"a", DATA[:size_bytes])
        await until_on_all_primaries(small, NAME.key)
        placement, lonely = small.cluster.place(NAME.key), small.primaries(NAME.key)[0]

        async def reach_one_replica(hold, operation, *_):
            assert (await placement.primaries[0].client.call(operation)).status == Status.APPLIED
            await hold.release()
            raise ConnectionAbortedError

        with monkeypatch.context() as patch:
            patch.setattr(Hold, "commit", reach_one_replica)
            patch.setattr(small.cluster, "clock", Clock(1, lambda: wall_clock_us() + 60_000_000))
            with pytest.raises(ConnectionAbortedError):
                await small.store.convert_version(NAME, Storage(NARROW, "GLACIER"))
        failed = held(small, lonely)
        await small.stop(lonely)
        monkeypatch.setattr(small.cluster, "clock", Clock(0, lambda: wall_clock_us() - 60_000_000))
        if held_write:
            await small.store.change_held(NAME, None, lambda info, _: {**info.metadata, LEGAL_HOLD: ON})
        else:
            await small.store.update_object(*NAME, {"tags": "a=1"}, None, only="tags")
        assert version_of(held(small, small.primaries(NAME.key)[1])) > version_of(failed)


async def test_a_failed_update_does_not_undo_a_later_conversion():
    """It came from a proxy whose clock is ahead, and the conversion does not hear the only replica that has it."""
    async with small_cluster(local=False) as small:
        await make_bucket(small, None)
        await put(small, b"a", DATA)
        await until_on_all_primaries(small, NAME.key)
        lonely, other, _ = small.primaries(NAME.key)
        with only_first_takes(small, NAME.key, UpdateHeldObject), ahead(small), pytest.raises(Unavailable):
            await small.store.update_object(*NAME, {"tags": "a=1"}, None, only="tags")
        failed = held(small, lonely)
        await small.stop(lonely)
        assert (await small.store.convert_version(NAME, Storage(NARROW))).changed
        assert failed.meta_timestamp > failed.timestamp
        assert version_of(held(small, other)) > version_of(failed)


@pytest.mark.parametrize("steps", [(COLD,), (COLD, REPLICATED), (COLD, Storage(NARROW))], ids=["to", "from", "between"])
async def test_a_reader_follows_a_conversion(small, steps):
    await put(small, b"a", DATA)
    for storage in steps:
        opened, old = await small.store.open_object(*NAME), all_fragments(small)
        begun, unopened = await opened.begin(0, len(DATA)), opened.stream(7, len(DATA))
        first = bytes(await begun.read())
        await small.store.convert_version(NAME, storage)
        await remove_fragments(old)
        assert (first + await read_all(begun), await read_all(unopened)) == (DATA, DATA[7:])


@pytest.mark.parametrize("start", [REPLICATED, COLD], ids=["replicated", "coded"])
async def test_nothing_moves_to_a_place_that_lacks_a_device(small, start):
    await put(small, b"a", DATA, storage=start)
    before = await head(small)
    await small.stop(small.primaries(NAME.key)[0])
    with pytest.raises(Unavailable):
        await small.store.convert_version(NAME, COLD if start == REPLICATED else REPLICATED)
    assert (await head(small)).storage == before.storage


async def test_bytes_without_the_objects_md5_are_not_converted(small):
    info = await put(small, b"a", DATA)
    meta = repacked(NAME, replace(info, etag="0" * 32))
    for replica in (placement := small.cluster.place(NAME.key)).primaries:
        await replica.client.call(UpdateObject(placement.hash, NAME.key, info.timestamp, info.timestamp + 1, meta))
    with pytest.raises(ConversionDamaged):
        await small.store.convert_version(NAME, COLD)
    assert all_fragments(small) == []


async def test_a_row_is_listed_again_as_the_first_release_reads_it(small, monkeypatch):
    """Tags also leave Last-Modified alone. While devices have an older format, that must not lengthen the row."""
    await put(small, b"a", b"x")
    await small.store.update_object(*NAME, {"tags": "a=1"}, None, only="tags")
    for replica in small.cluster.replicas.values():
        monkeypatch.setattr(replica.client, "version", PROTOCOL_OF_FORMAT_1)
    await small.store.list_again(NAME.key)
    key = container_key(ACCOUNT, BUCKET)
    question = ListRows(Space.CONTAINER, small.cluster.place(key).hash, key, b"", None, limit=1)
    rows = [node.device.read(question).items[0] for node in small.primaries(key)]
    assert {len(msgpack.unpackb(row.payload)) for row in rows} == {3}
