"""Objects under a storage policy on real devices: written, read, and proven unused."""

from __future__ import annotations

from collections import Counter
from itertools import combinations

import pytest
import trio

from proxy.store.bodies import units
from proxy.store.bodies.fragments import remove_fragments
from proxy.store.bodies.owners import Use, use_of
from proxy.store.bodies.upload import FragmentUpload
from proxy.store.envelope import Encryption, Mode
from proxy.store.model import BadDigest, Conditions, PreconditionFailed, PutObjectRequest, Unavailable
from proxy.store.names import ObjectName
from proxy.store.policies.body import UNIT_BYTES
from proxy.store.policies.policy import StoragePolicy
from proxy.store.streams import EMPTY_BODY
from ring.layouts import Layout
from storage_node.device.files.blob import BlobReader
from storage_node.device.files.suspects import RELEASED_NAME, take_suspects
from storage_node.wire.operations import GetObject, LockObject, PutFragment, PutObject, Status, UnlockObject
from tests.support.bodies import ACCOUNT, BUCKET, CODED, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.small_cluster import small_cluster

DATA = some_bytes(2 * MIB + 70_001)


@pytest.fixture(params=[True, False], ids=["local", "wire"])
async def small(request):
    async with small_cluster(local=request.param) as running:
        await make_bucket(running)
        yield running


def zone(small, number):
    return [node for node in small.nodes.values() if node.ring_device.zone == number]


async def test_a_large_object_is_six_fragments_and_any_range_reads_back(small):
    """Each zone has two fragments, and ranges across units, stripes and the short last stripe are exact."""
    info = await put(small, b"o", DATA)
    fragments = all_fragments(small)
    assert sorted(fragment.number for fragment in fragments) == list(range(6))
    assert set(Counter(fragment.replica.device.zone for fragment in fragments).values()) == {2}
    assert (info.storage.policy, info.size_bytes) == (CODED, len(DATA))
    edges = [0, 1, UNIT_BYTES - 1, UNIT_BYTES, MIB - 1, MIB + 5, 2 * MIB, 2 * MIB + 17_501, len(DATA) - 1, len(DATA)]
    for start, stop in combinations(edges, 2):
        assert await get(small, b"o", start, stop) == DATA[start:stop]
    assert not [finding for node in small.nodes.values() for finding in node.device.check()]


async def test_a_small_object_stays_replicated(small):
    """Up to 128 KiB there are no fragments."""
    await put(small, b"o", DATA[: 128 * 1024])
    assert await get(small, b"o") == DATA[: 128 * 1024]
    assert not all_fragments(small)


async def test_a_range_needs_only_its_own_fragment(small):
    """With five fragments gone, the bytes of the sixth are still served, and no others."""
    await put(small, b"o", DATA)
    await remove_fragments(fragment for fragment in all_fragments(small) if fragment.number != 1)
    assert await get(small, b"o", UNIT_BYTES + 9, UNIT_BYTES + 99) == DATA[UNIT_BYTES + 9 : UNIT_BYTES + 99]
    with pytest.raises(Unavailable, match="too few fragments"):
        await get(small, b"o")


@pytest.mark.parametrize("lost", [(0, 1), (2, 5), (3, 4)])
async def test_reads_survive_two_missing_fragments(small, lost):
    """Whole objects and ranges are derived from the others."""
    await put(small, b"o", DATA)
    await remove_fragments(fragment for fragment in all_fragments(small) if fragment.number in lost)
    assert await get(small, b"o") == DATA
    assert await get(small, b"o", 300_000, 300_010) == DATA[300_000:300_010]


async def test_reads_survive_damaged_fragments(small):
    """Two fragments with a wrong byte in their second unit cause no wrong byte."""
    await put(small, b"o", DATA)
    for fragment in all_fragments(small):
        if fragment.number < 2:
            (path,) = small.nodes[fragment.replica.device.id].path.glob("blobs/*/*")
            with path.open("r+b") as file:
                file.seek(UNIT_BYTES + 5)
                file.write(b"rot")
    assert await get(small, b"o") == DATA


async def test_a_read_from_the_disk_takes_several_units_at_once(monkeypatch):
    """Each fragment is read in steps of 1 MiB, and not beyond the unit in which the range ends."""
    data, reads, read = some_bytes(6 * MIB + 5), [], BlobReader.read
    async with small_cluster() as small:
        await make_bucket(small)
        await put(small, b"o", data)
        monkeypatch.setattr(BlobReader, "try_read", lambda *_: None)
        monkeypatch.setattr(BlobReader, "read", lambda self, *span: reads.append(span) or read(self, *span))
        monkeypatch.setattr(units, "SLOW_S", 60)
        assert await get(small, b"o", 0, 5 * MIB - 7) == data[: 5 * MIB - 7]
        assert sorted(reads) == [(0, MIB)] * 4 + [(MIB, MIB + UNIT_BYTES)] * 4
        assert await get(small, b"o", 300_000) == data[300_000:]


async def test_only_fragments_may_be_longer_than_a_small_object(small):
    """A PutFragment under an object's key is refused."""
    answer = await small.cluster.replicas[0].client.call(PutFragment(bytes(16), b"/a/c/o", 1, b"", DATA[:UNIT_BYTES]))
    assert answer.status == Status.REFUSED


async def test_reads_survive_damage_that_is_scattered_over_many_fragments(small):
    """Four fragments are damaged, but only two in each stripe."""
    await put(small, b"o", DATA)
    for fragment in all_fragments(small):
        if fragment.number < 4:
            (path,) = small.nodes[fragment.replica.device.id].path.glob("blobs/*/*")
            with path.open("r+b") as file:
                file.seek(fragment.number // 2 * UNIT_BYTES + 5)
                file.write(b"rot")
    assert await get(small, b"o") == DATA


async def test_a_lock_that_arrives_late_admits_no_record(small):
    """The proof that a body is unused knows only of locks that were taken before its fragments were committed."""
    target = ObjectName(ACCOUNT, BUCKET, b"o")
    late = small.primaries(target.key)[0]
    await small.stop(late)
    hold = await small.store.commits.hold_for_body(target, Conditions())
    await hold.release()
    await small.start(late)
    hash_, client = hold.placement.hash, small.cluster.replicas[late.ring_device.id].client
    await client.call(LockObject(hash_, target.key, hold.timestamp, 15_000))
    with pytest.raises(Unavailable):
        await hold.commit(PutObject(hash_, target.key, hold.timestamp, b"", b"", lock=hold.timestamp))
    await client.call(UnlockObject(hash_, hold.timestamp))
    assert (await client.call(GetObject(hash_, target.key, False))).entry is None


async def test_a_read_does_not_wait_for_a_frozen_device(monkeypatch):
    """A fragment that never answers is derived from the others."""
    monkeypatch.setattr(units, "SLOW_S", 0.01)
    async with small_cluster(local=False) as small:
        await make_bucket(small)
        await put(small, b"o", DATA)
        (first,) = [fragment for fragment in all_fragments(small) if fragment.number == 0]
        monkeypatch.setattr(first.replica.client, "open_read", lambda *_: trio.sleep_forever())
        assert await get(small, b"o") == DATA


async def test_writes_are_replicated_while_a_zone_is_down(small):
    """Four fragments would depend on every remaining device. The object remembers its policy."""
    await put(small, b"before", DATA)
    await small.stop(*zone(small, 1))
    info = await put(small, b"during", DATA)
    assert (info.storage.policy, info.storage.body) == (CODED, None)
    assert await get(small, b"during") == await get(small, b"before") == DATA


async def test_a_zone_that_fails_during_an_upload_costs_no_retry(small):
    """The body is read back from the four fragments that are left, and stored replicated."""

    class Interrupted:
        length = None

        def __init__(self):
            self.pieces = [DATA, DATA]

        async def read(self):
            if len(self.pieces) == 1:
                await small.stop(*zone(small, 2))
            return self.pieces.pop() if self.pieces else b""

    info = await small.store.put_object(ACCOUNT, BUCKET, b"o", Interrupted(), PutObjectRequest())
    assert info.storage.body is None
    assert await get(small, b"o") == DATA + DATA


async def test_a_spare_device_takes_the_place_of_one_that_is_down():
    """With a third device in each zone the body is coded all the same, and is found."""
    async with small_cluster(9) as small:
        await make_bucket(small)
        await small.stop(small.nodes[0])
        for number in range(4):
            assert (await put(small, b"%d" % number, DATA[:MIB])).storage.body is not None
        await small.start(small.nodes[0])
        await small.stop(*zone(small, 3))
        for number in range(4):
            assert await get(small, b"%d" % number) == DATA[:MIB]


async def test_a_policy_of_replicas_stores_plain_copies(small):
    """Either of two copies gives the object."""
    await small.store.delete_container(ACCOUNT, BUCKET)
    await make_bucket(small, StoragePolicy("two", Layout(1, 1)))
    await put(small, b"o", DATA)
    first, _ = all_fragments(small)
    await remove_fragments([first])
    assert await get(small, b"o") == DATA


async def test_metadata_encryption_and_conditions_work_on_coded_objects(small):
    """A change of metadata keeps the body; a refused write stores no fragment."""
    await put(small, b"o", DATA, encryption=Encryption(Mode.S3))
    await small.store.update_object(ACCOUNT, BUCKET, b"o", {"meta:a": "b"}, None)
    with pytest.raises(PreconditionFailed):
        await put(small, b"o", DATA, conditions=Conditions(if_none_match=("*",)))
    with pytest.raises(BadDigest):
        await put(small, b"o", DATA, expected_md5=bytes(16))
    assert await get(small, b"o", 70_000, 2 * MIB) == DATA[70_000 : 2 * MIB]
    assert len(all_fragments(small)) == 6


async def test_a_body_is_unused_only_once_every_replica_has_a_later_write(small):
    """A replica that missed the deletion keeps the body; the others note it for the collector."""
    info = await put(small, b"o", DATA)
    fragment = all_fragments(small)[0]
    assert await use_of(small.cluster, fragment) is Use.NAMED
    away, *others = small.primaries(fragment.record_key)
    await small.stop(away)
    await small.store.delete_object(ACCOUNT, BUCKET, b"o")
    assert await use_of(small.cluster, fragment) in (Use.NAMED, Use.UNKNOWN)
    await small.start(away)
    assert await use_of(small.cluster, fragment) is Use.NAMED
    await put(small, b"o", b"new")
    await small.store.commits.hold_for_body(ObjectName(ACCOUNT, BUCKET, b"o"), Conditions())  # behind the last replica
    assert await use_of(small.cluster, fragment) is Use.REPLACED
    assert take_suspects(str(others[0].path), RELEASED_NAME) == [
        (info.storage.body.fragment_hash(0), fragment.record_key)
    ]


async def test_a_stalled_writer_keeps_its_body_until_its_lock_is_gone(small):
    """Between fragments and record nothing is known. Without the lock, and with every device, the body is unused."""
    target = ObjectName(ACCOUNT, BUCKET, b"o")
    upload = FragmentUpload(small.cluster, CODED)
    assert await upload.open()
    await upload.send([DATA], EMPTY_BODY)
    hold = await small.store.commits.hold_for_body(target, Conditions())
    fragment, *_ = await upload.commit(target.key, hold.timestamp)
    assert await use_of(small.cluster, fragment) is Use.UNKNOWN
    await hold.release()
    assert await use_of(small.cluster, fragment) is Use.UNNAMED
    await small.stop(next(node for node in small.nodes.values() if node not in small.primaries(target.key)))
    assert await use_of(small.cluster, fragment) is Use.UNKNOWN


async def test_fragments_survive_a_restart_without_the_index(small):
    """The log alone gives back what is stored and what was removed."""
    await put(small, b"kept", DATA[:MIB])
    kept = all_fragments(small)
    await put(small, b"gone", DATA[:MIB])
    await remove_fragments(set(all_fragments(small)) - set(kept))
    node = small.nodes[0]
    await small.stop(node)
    (node.path / "recent.json").unlink()
    for name in ("index", "recent"):
        (node.path / name).rename(node.path.with_name(f"old-{name}"))
    await small.start(node)
    assert all_fragments(small) == kept
    assert not node.device.check()
