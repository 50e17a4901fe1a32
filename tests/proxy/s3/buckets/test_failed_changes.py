"""What a failed or stalled change of a bucket leaves on one replica harms neither that bucket nor the next of its name."""

from __future__ import annotations

import re
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from proxy.s3.buckets import buckets
from proxy.s3.objects.unfinished import Unfinished
from proxy.s3.objects.upload_store import UploadStore, parts_container, uploads_container
from proxy.store.bucket_settings.settings import POLICY
from proxy.store.listings import catalogs
from proxy.store.model import ContainerNotEmpty, ListQuery, NameInvalid, NoSuchContainer, PutObjectRequest, Unavailable
from proxy.store.names import CONTAINER, container_key
from proxy.store.replicas import quorum
from proxy.store.streams import BytesBody
from replicator.copying.catalog_plan import CatalogVerdict, plan_catalog, restored
from storage_node.wire.operations import DeleteCatalog, GetCatalog, JoinCatalog, PutCatalog
from tests.proxy.s3.cut_site import ACCOUNT
from tests.proxy.s3.objects.test_part_safety import WEEK_US, once_before
from tests.proxy.s3.steps import begin_upload, unpaced
from tests.proxy.s3.test_confirmed_settings import BUCKET, LATER_S, PUBLIC, with_bucket
from tests.proxy.store.records.site import A, B, C
from tests.support.small_cluster import small_cluster


@contextmanager
def reaching_only(device, concerns):
    """In the block, a write that `concerns` picks reaches one device, and fails."""
    write = quorum.write

    async def partial(cluster, placement, operation, *rest, **keywords):
        if not concerns(operation):
            return await write(cluster, placement, operation, *rest, **keywords)
        await cluster.replicas[device].client.call(operation)
        raise Unavailable("cut off")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(quorum, "write", partial)
        patch.setattr(catalogs, "write", partial)
        yield


def sets_policy(operation):
    return isinstance(operation, PutCatalog) and any(
        POLICY.encode() in part for part in operation if type(part) is dict
    )


async def fail_to_delete(proxy):
    """Empty the bucket; its deletion reaches only device A."""
    await proxy.s3("DELETE", "/bucket/key")
    with reaching_only(A, lambda operation: isinstance(operation, DeleteCatalog) and operation.key == BUCKET):
        assert (await proxy.s3("DELETE", "/bucket")).status == 503


async def undo_deletion(store):
    """What the replicator does about a deletion on one device of a bucket that is in use."""
    clients, name_hash = store.cluster.replicas, store.cluster.place(BUCKET).hash
    held = {one: (await clients[one].client.call(GetCatalog(CONTAINER, name_hash, BUCKET))).catalog for one in clients}
    assert plan_catalog(held, (A, B, C)).verdict in (CatalogVerdict.RESTORE, CatalogVerdict.ASK_ROWS)
    state = restored(held.values(), store.cluster.stamp(BUCKET))
    for replica in clients.values():
        await replica.client.call(JoinCatalog(CONTAINER, name_hash, BUCKET, *state.life, state.meta))


async def maintain(store):
    with suppress(Unavailable):
        await Unfinished(store, store.now_us).maintain(ACCOUNT, b"bucket", 10_000 * WEEK_US, unpaced)


async def is_public(site):
    """Whether the bucket's key can be read without a signature, by what devices A and B say."""
    return (await (await site.front(without=[C])).s3("GET", "/bucket/key", sign=False)).status != 403


async def create_anew(proxy):
    for method, path in (("DELETE", "/bucket/key"), ("DELETE", "/bucket"), ("PUT", "/bucket")):
        assert (await proxy.s3(method, path)).status in (200, 204)
    assert (await proxy.s3("PUT", "/bucket/key", b"private")).status == 200


@pytest.mark.parametrize("looks", ["before", "after"])
async def test_a_deletion_on_one_replica_ends_no_upload(looks):
    """The aborter spares the upload before the replicator has undone the deletion, and after."""
    async with with_bucket() as (site, first):
        complete = await begin_upload(first.s3, "/bucket/large", b"part")
        await fail_to_delete(first)
        if looks == "before":
            await maintain(await site.proxy(A, B))
            await maintain(first.store)
        assert (await (await site.front(without=[A])).s3("PUT", "/bucket/key", b"lives on")).status == 200
        await undo_deletion(first.store)
        if looks == "after":
            await maintain(first.store)
        site.elapsed_s += LATER_S
        assert (await complete()).status == 200
        assert (await first.s3("GET", "/bucket/large")).body == b"part"


async def test_a_deletion_out_of_time_leaves_the_uploads_to_the_aborter(monkeypatch):
    """It is answered before the client gives up."""
    monkeypatch.setattr(buckets, "DROP_UPLOADS_S_MAX", -1.0)
    async with with_bucket() as (_, first):
        markers = (ACCOUNT, uploads_container(b"bucket"), ListQuery())
        await first.s3("DELETE", "/bucket/key")
        await first.s3("POST", "/bucket/left", query="uploads")
        assert (await first.s3("DELETE", "/bucket")).status == 204
        assert len((await first.store.list_objects(*markers)).items) == 1
        await maintain(first.store)
        with pytest.raises(NoSuchContainer):
            await first.store.list_objects(*markers)


async def test_a_new_bucket_lists_nothing_of_the_uploads_that_were_left(monkeypatch):
    """Their keys appear neither as prefixes nor as markers."""
    monkeypatch.setattr(buckets, "DROP_UPLOADS_S_MAX", -1.0)
    async with with_bucket() as (_, first):
        await first.s3("DELETE", "/bucket/key")
        await first.s3("POST", "/bucket/left/over", query="uploads")
        await first.s3("DELETE", "/bucket")
        await first.s3("PUT", "/bucket")
        await first.s3("POST", "/bucket/new", query="uploads")
        for query in ("uploads&delimiter=%2F", "uploads&max-uploads=1"):
            listed = (await first.s3("GET", "/bucket", query=query)).body
            assert (b"<Key>new<" in listed, b"left" in listed) == (True, False)


async def test_a_deletion_can_run_out_of_time_within_one_upload(monkeypatch):
    """An upload has up to 10,000 parts."""
    clock, drop_parts = SimpleNamespace(current_time=lambda: 0.0, lowlevel=trio.lowlevel), UploadStore.drop_parts

    async def slowly(*arguments):
        clock.current_time = lambda: 60.0
        await drop_parts(*arguments)

    monkeypatch.setattr(buckets, "trio", clock)
    monkeypatch.setattr(UploadStore, "drop_parts", slowly)
    monkeypatch.setattr("proxy.s3.objects.upload_store._DROP_BATCH", 1)
    async with with_bucket() as (_, first):
        parts = (ACCOUNT, parts_container(b"bucket"), ListQuery())
        await first.s3("DELETE", "/bucket/key")
        upload = re.search(r"<UploadId>(.*?)<", (await first.s3("POST", "/bucket/left", query="uploads")).body.decode())
        for number in (1, 2, 3):
            await first.s3("PUT", "/bucket/left", b"part", query=f"partNumber={number}&uploadId={upload[1]}")
        assert (await first.s3("DELETE", "/bucket")).status == 204
        assert len((await first.store.list_objects(*parts)).items) == 2
        await maintain(first.store)
        with pytest.raises(NoSuchContainer):
            await first.store.list_objects(*parts)


async def test_an_undone_deletion_brings_back_nothing_of_an_earlier_bucket():
    """Device C has missed that the bucket with the policy was deleted and created anew."""
    async with with_bucket() as (site, first):
        await first.s3("PUT", "/bucket", PUBLIC, query="policy")
        owner = await site.front(without=[C], ahead_s=1)
        await create_anew(owner)
        await fail_to_delete(owner)
        await undo_deletion(await site.proxy(ahead_s=2))
        assert not await is_public(site)


async def test_a_failed_policy_of_the_future_ends_with_its_bucket():
    """Only device A has it, and A misses the deletion."""
    async with with_bucket() as (site, _):
        fast = await site.front(ahead_s=600)
        with reaching_only(A, sets_policy):
            assert (await fast.s3("PUT", "/bucket", PUBLIC, query="policy")).status == 503
        await create_anew(await site.front(without=[A]))
        assert not await is_public(site)


async def test_a_policy_of_the_future_ends_with_a_deletion_that_had_begun():
    """The deleter has read the settings before the change."""
    async with with_bucket() as (site, _):
        fast, owner = await site.front(ahead_s=600), await site.front(without=[A])

        async def fail():
            with reaching_only(A, sets_policy):
                assert (await fast.s3("PUT", "/bucket", PUBLIC, query="policy")).status == 503

        once_before(owner.store.containers, "_until_empty", fail)
        await create_anew(owner)
        assert not await is_public(site)


async def test_a_failed_policy_of_the_future_does_not_undo_a_later_removal():
    """The removal is acknowledged by the devices that never saw the policy."""
    async with with_bucket() as (site, _):
        fast, owner = await site.front(ahead_s=600), await site.front(without=[A])
        with reaching_only(A, sets_policy):
            assert (await fast.s3("PUT", "/bucket", PUBLIC, query="policy")).status == 503
        assert (await owner.s3("DELETE", "/bucket", query="policy")).status == 204
        assert not await is_public(site)


async def test_a_reader_between_a_reservation_and_its_change_notices_the_change(monkeypatch):
    """The time of the latest change moves with both."""
    async with with_bucket() as (site, first):
        reader, seen = await site.proxy(), []

        async def read():
            seen.append((await reader.settings(ACCOUNT, b"bucket")).changed)

        monkeypatch.setattr(catalogs, "write", catalogs.write)
        once_before(catalogs, "write", read)
        await first.store.update_container(ACCOUNT, b"bucket", {POLICY: PUBLIC.decode()})
        await read()
        assert seen[0] < seen[1]


async def test_a_stalled_deletion_gives_the_next_bucket_no_old_policy():
    """It finds the next bucket in use, and undoes itself with the settings of that one."""
    async with with_bucket() as (site, first):
        other = await site.front()
        await first.s3("PUT", "/bucket", PUBLIC, query="policy")
        await first.s3("DELETE", "/bucket/key")
        once_before(first.store.catalogs, "delete_catalog", lambda: create_anew(other))
        assert (await first.s3("DELETE", "/bucket")).code == "BucketNotEmpty"
        assert not await is_public(site)


async def test_settings_that_fill_their_room_can_be_removed():
    """A bucket of an earlier version may have no room for the item that reserves a timestamp."""
    async with with_bucket() as (_, first):
        store, size = first.store, 65_536
        await store.put_catalog(CONTAINER, container_key(ACCOUNT, b"full"), {}, create=True)
        while True:
            with suppress(NameInvalid):
                await store.put_catalog(CONTAINER, container_key(ACCOUNT, b"full"), {"meta:a": "x" * size}, create=True)
                break
            size -= 1
        await store.update_container(ACCOUNT, b"full", {"meta:a": ""})
        assert not (await store.head_container(ACCOUNT, b"full")).metadata


async def test_a_stalled_deletion_brings_back_no_removed_policy():
    """It finds the same bucket in use, and undoes itself without the policy that was removed meanwhile."""
    async with with_bucket() as (site, first):
        other = await site.front()
        await first.s3("PUT", "/bucket", PUBLIC, query="policy")
        await first.s3("DELETE", "/bucket/key")

        async def use():
            assert (await other.s3("DELETE", "/bucket", query="policy")).status == 204
            assert (await other.s3("PUT", "/bucket/key", b"private")).status == 200
            site.elapsed_s += 1

        once_before(first.store.catalogs, "delete_catalog", use)
        assert (await first.s3("DELETE", "/bucket")).code == "BucketNotEmpty"
        assert not await is_public(site)


async def test_a_later_setting_does_not_hide_an_object_from_a_stalled_deletion():
    """The only device at hand that lists the object has the setting too. A primary and a handoff take the deletion."""
    async with small_cluster() as small:
        store, stalls = small.store, []
        await store.create_container(ACCOUNT, b"bucket", {})
        _, second, third = small.primaries(BUCKET)

        async def stall():
            if stalls:
                return
            stalls.append(True)
            await third.stop()
            await small.until_connected(connected=False, nodes=[third])
            await store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"data"), PutObjectRequest())
            await store.update_container(ACCOUNT, b"bucket", {"meta:a": "b"})
            await third.start()
            await small.until_connected(connected=True, nodes=[third])
            await second.stop()
            await small.until_connected(connected=False, nodes=[second])

        with pytest.raises(ContainerNotEmpty):
            await store.delete_container(ACCOUNT, b"bucket", stall)


async def test_handoffs_do_not_carry_a_stalled_deletion():
    """Both devices that list the object are away. A majority of deletions would make the replicator bury its row."""
    async with small_cluster() as small:
        store = small.store
        await store.create_container(ACCOUNT, b"bucket", {})
        *listing, third = small.primaries(BUCKET)

        async def stall():
            await third.stop()
            await small.until_connected(connected=False, nodes=[third])
            await store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(b"data"), PutObjectRequest())
            await third.start()
            await small.until_connected(connected=True, nodes=[third])
            for node in listing:
                await node.stop()
            await small.until_connected(connected=False, nodes=listing)

        with pytest.raises(Unavailable):
            await store.delete_container(ACCOUNT, b"bucket", stall)
        question = GetCatalog(CONTAINER, small.cluster.place(BUCKET).hash, BUCKET)
        held = {number: node.device.read(question).catalog for number, node in small.nodes.items() if node.device}
        assert [number for number, one in held.items() if one and one.deleted_timestamp] == [third.ring_device.id]
