"""What a container that was deleted left behind is not there for anybody, and nothing that was acknowledged goes with it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import pytest
import trio

from proxy.removal.orphans import remove_orphan
from proxy.store.entry import pack_meta
from proxy.store.model import (
    NO_CONDITIONS,
    Conditions,
    ContainerNotEmpty,
    ListQuery,
    Manifest,
    NoSuchContainer,
    NoSuchObject,
    PutObjectRequest,
    Segment,
    StoreError,
)
from proxy.store.names import CONTAINER, ObjectName, container_key
from proxy.store.replicas import quorum
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesStream, StreamBody
from storage_node.device.files.suspects import WRITES_NAME, forget_suspects, has_last_writes, take_suspects
from storage_node.timestamp import from_microseconds, microseconds, wall_clock_us
from storage_node.wire.operations import DeleteCatalog, ForgetRow, GetObject, PutCatalog, PutObject, PutRow
from tests.support.mortal import dies_at_write
from tests.support.small_cluster import SmallCluster, small_cluster

ACCOUNT = "AUTH_a"
PLACE = (ACCOUNT, b"c", b"o")
TARGET = ObjectName(*PLACE)
LATER_US = 2 * 3_600_000_000


async def put(store: ObjectStore, data: bytes = b"data", conditions: Conditions = NO_CONDITIONS) -> object:
    """Write the object."""
    return await store.put_object(
        *PLACE, StreamBody(BytesStream(data), len(data)), PutObjectRequest("t", {}, conditions)
    )


async def put_manifest(store: ObjectStore) -> object:
    """Write it as a manifest that owns a part."""
    part = Segment(ACCOUNT, b"c", b"part", 4, "0" * 32)
    return await store.put_manifest(*PLACE, Manifest((part,), owned=False), "e-1", 4, PutObjectRequest())


async def read(store: ObjectStore) -> bytes | None:
    """What a GET gives; None for nothing."""
    with suppress(NoSuchObject, NoSuchContainer):
        opened = await store.open_object(*PLACE)
        return opened.small or b"?"
    return None


async def names_in(store: ObjectStore) -> list[bytes]:
    """What the container lists."""
    return [item.name for item in (await store.list_objects(ACCOUNT, b"c", ListQuery())).items]  # type: ignore[union-attr]


async def leave_orphan(small: SmallCluster, work: Callable[[ObjectStore], Awaitable[object]] = put) -> None:
    """A proxy dies between an object and its row; then the container is deleted, and made anew."""
    await small.store.create_container(ACCOUNT, b"c", {})
    assert await dies_at_write(small, 2, work)
    assert await read(small.store) is not None, "the object is there, and no row"
    await small.store.delete_container(ACCOUNT, b"c")
    assert await read(small.store) is None, "it is gone with its container"
    await small.store.create_container(ACCOUNT, b"c", {})


@pytest.mark.parametrize("local", [True, False])
@pytest.mark.parametrize("work", [put, put_manifest])
async def test_an_object_of_an_earlier_container_is_not_there(
    local: bool, work: Callable[[ObjectStore], Awaitable[object]]
) -> None:
    """Not for GET, HEAD, POST, DELETE, COPY nor a condition; the auditor does not list it; its name can be written."""
    async with small_cluster(local=local) as small:
        store = small.store
        await leave_orphan(small, work)
        for request in (
            store.head_object(*PLACE),
            store.update_object(*PLACE, {"meta:a": "b"}, None),
            store.delete_object(*PLACE),
            store.copy_object(TARGET, Conditions(), ObjectName(ACCOUNT, b"c", b"copy")),
        ):
            with pytest.raises(NoSuchObject):
                await request
        assert not await store.list_again(TARGET.key)
        assert await names_in(store) == []
        await put(store, b"new", Conditions(if_none_match=("*",)))
        assert await read(store) == b"new"
        assert await names_in(store) == [b"o"]


@pytest.mark.parametrize("deleted", [False, True])
async def test_the_row_of_a_later_write_does_not_reveal_an_orphan(deleted, monkeypatch):
    """The name is written after a read has found the orphan, and before it asks for the row."""
    async with small_cluster() as small:
        store = small.store
        await leave_orphan(small)

        async def write_first(target):
            monkeypatch.undo()
            await put(store, b"new")
            if deleted:
                await store.delete_object(*PLACE)
            return await store.containers.rows_of(target)

        monkeypatch.setattr(store.containers, "rows_of", write_first)
        assert await read(store) == (None if deleted else b"new")


async def test_a_clock_that_is_ahead_saves_no_orphan() -> None:
    """Its timestamp is later than the new container's creation; the container that it names is not."""
    async with small_cluster() as small:
        store, cluster = small.store, small.cluster
        await store.create_container(ACCOUNT, b"c", {})
        placement = cluster.place(TARGET.key)
        home = store.container_timestamp(ACCOUNT, b"c")
        ahead = from_microseconds(wall_clock_us() + 300_000_000)
        orphan = PutObject(placement.hash, TARGET.key, ahead, pack_meta("e", "t", 1, {}, home), b"x")
        assert (await quorum.write(cluster, placement, orphan)).applied
        await store.delete_container(ACCOUNT, b"c")
        await store.create_container(ACCOUNT, b"c", {})
        assert await read(store) is None
        await put(store, b"new")
        assert await read(store) == b"new"


@pytest.mark.parametrize("listed", [True, False])
async def test_an_object_without_a_mark_is_there_if_a_row_is(listed: bool) -> None:
    """An earlier version of the proxy says nothing of the container, and may have stamped before its creation."""
    async with small_cluster() as small:
        store, cluster = small.store, small.cluster
        await store.create_container(ACCOUNT, b"c", {})
        behind = from_microseconds(wall_clock_us() - 300_000_000)
        placement = cluster.place(TARGET.key)
        await quorum.write(
            cluster, placement, PutObject(placement.hash, TARGET.key, behind, pack_meta("e", "t", 1, {}), b"x")
        )
        if listed:
            await store.put_row(*PLACE, behind, 0, 1, b"\x93\xa1e\xa1t\xa0")
        assert await read(store) == (b"x" if listed else None)
        assert not await remove_orphan(store, TARGET.key, lambda: wall_clock_us() + LATER_US)


@pytest.mark.parametrize("made_anew", [True, False])
async def test_a_deletion_that_failed_half_way_takes_no_object(made_anew: bool) -> None:
    """One replica has the container as deleted, and it gets a later creation: an acknowledged object is there as before."""
    async with small_cluster() as small:
        store, key = small.store, container_key(ACCOUNT, b"c")
        await store.create_container(ACCOUNT, b"c", {})
        await put(store)
        placement = small.cluster.place(key)
        row = (await store.list_rows(CONTAINER, key, ListQuery()))[0]
        deleting = placement.primaries[0].client
        for operation in (
            ForgetRow(CONTAINER, placement.hash, b"o", row.timestamp, row.sub_timestamp),
            DeleteCatalog(CONTAINER, placement.hash, key, small.cluster.clock.stamp()),
        ):
            assert (await deleting.call(operation)).status == 0
        if made_anew:
            await store.create_container(ACCOUNT, b"c", {})
        fresh = ObjectStore(small.cluster)
        assert await read(fresh) == b"data"
        assert not await remove_orphan(fresh, TARGET.key, lambda: wall_clock_us() + LATER_US)
        assert await read(fresh) == b"data"


async def test_a_proxy_may_die_at_any_write() -> None:
    """Of making, filling, emptying and deleting a container: then what was acknowledged is there, and nothing else."""
    async with small_cluster() as small:
        store = small.store
        await store.create_container(ACCOUNT, b"c", {})
        acknowledged: list[bytes | None] = [None]

        async def work(data: bytes, store: ObjectStore) -> None:
            await store.create_container(ACCOUNT, b"c", {})
            await put(store, data)
            acknowledged[0] = data
            with pytest.raises(ContainerNotEmpty):
                await store.delete_container(ACCOUNT, b"c")
            acknowledged[0] = b"?"
            await store.delete_object(*PLACE)
            acknowledged[0] = None
            await store.delete_container(ACCOUNT, b"c")

        for step in range(1, 30):
            dead = await dies_at_write(small, step, partial(work, b"%d" % step))
            found = await read(ObjectStore(small.cluster))
            assert acknowledged[0] == b"?" or acknowledged[0] is None or found == acknowledged[0]
            with suppress(StoreError):
                await store.delete_object(*PLACE)
            with suppress(NoSuchContainer):
                await store.delete_container(ACCOUNT, b"c")
            await store.create_container(ACCOUNT, b"c", {})
            assert await read(store) is None
            assert not await store.list_again(TARGET.key) or await names_in(store) == []
            acknowledged[0] = None
            if not dead:
                return
        raise AssertionError("it did not come to its end")


async def test_an_orphan_is_removed_once_every_device_has_answered() -> None:
    """Not while it is young, nor while a device is away; with it, no replica has the object."""
    async with small_cluster() as small:
        store, later = small.store, lambda: wall_clock_us() + LATER_US
        await leave_orphan(small)
        assert not await remove_orphan(store, TARGET.key)
        away = small.primaries(TARGET.key)[0]
        others = [node for node in small.nodes.values() if node not in small.primaries(TARGET.key)]
        await others[0].stop()
        await small.until_connected(connected=False, nodes=[others[0]])
        store.cluster.replicas[others[0].ring_device.id].reader = None
        assert not await remove_orphan(store, TARGET.key, later)
        await others[0].start()
        await small.until_connected(connected=True, nodes=[others[0]])
        assert away is not others[0]
        assert await remove_orphan(store, TARGET.key, later)
        placement = small.cluster.place(TARGET.key)
        for replica in placement.primaries:
            found = await replica.client.call(GetObject(placement.hash, TARGET.key, False))
            assert found.entry is None or found.entry.deleted  # type: ignore[union-attr]
        assert await names_in(store) == []


async def test_a_row_on_a_handoff_keeps_its_object() -> None:
    """A client was told that its object is stored while the listing's own devices were away: the row is on its way home."""
    async with small_cluster() as small:
        store = small.store
        await leave_orphan(small)
        key = container_key(ACCOUNT, b"c")
        placement = small.cluster.place(key)
        entry = (await store.find(TARGET)).entry
        assert entry is not None
        handoff = next(iter(placement.handoffs())).client
        await store.create_container(ACCOUNT, b"c", {})
        await handoff.call(PutCatalog(CONTAINER, placement.hash, key, small.cluster.clock.stamp(), {}))
        row = PutRow(CONTAINER, placement.hash, b"o", entry.timestamp, 0, False, 1, 4, b"")
        assert (await handoff.call(row)).status == 0
        assert not await remove_orphan(store, TARGET.key, lambda: wall_clock_us() + LATER_US)


async def test_what_a_dead_proxy_wrote_last_is_noted() -> None:
    """By the devices that have it, for their auditors; and again by a device that has to replay its log."""
    async with small_cluster() as small:
        await small.store.create_container(ACCOUNT, b"c", {})
        assert await dies_at_write(small, 2, put)
        nodes = small.primaries(TARGET.key)
        for node in nodes:
            with trio.fail_after(30):
                while not has_last_writes(str(node.path)):
                    await trio.sleep(0.01)
            assert take_suspects(str(node.path), WRITES_NAME)[0].key == TARGET.key
            forget_suspects(str(node.path), WRITES_NAME)
        await nodes[0].stop()
        assert not has_last_writes(str(nodes[0].path)), "it was closed in order"


async def test_a_new_object_is_stamped_after_its_container() -> None:
    """Whatever this proxy's clock says: it has seen the container."""
    async with small_cluster() as small:
        store, cluster = small.store, small.cluster
        ahead = from_microseconds(wall_clock_us() + 100_000_000)
        cluster.clock.observe(ahead)
        await store.create_container(ACCOUNT, b"c", {})
        created = (await store.head_container(ACCOUNT, b"c")).timestamp
        cluster.clock._last_us = 0
        other = ObjectStore(cluster)
        info = await put(other)
        assert microseconds(info.timestamp) > microseconds(created)  # type: ignore[attr-defined]


async def test_a_failed_overwrite_of_a_listed_object_is_no_orphan() -> None:
    """Its proxy died before the row, and the container's creation has moved: the acknowledged name must not vanish."""
    async with small_cluster() as small:
        store, key = small.store, container_key(ACCOUNT, b"c")
        await store.create_container(ACCOUNT, b"c", {})
        await put(store, b"acknowledged")
        assert await dies_at_write(small, 2, put)
        placement = small.cluster.place(key)
        [row] = await store.list_rows(CONTAINER, key, ListQuery())
        for operation in (
            ForgetRow(CONTAINER, placement.hash, b"o", row.timestamp, row.sub_timestamp),
            DeleteCatalog(CONTAINER, placement.hash, key, small.cluster.clock.stamp()),
            PutCatalog(CONTAINER, placement.hash, key, small.cluster.clock.stamp(), {}),
        ):
            assert (await placement.primaries[0].client.call(operation)).status == 0
        fresh = ObjectStore(small.cluster)
        assert not await remove_orphan(fresh, TARGET.key, lambda: wall_clock_us() + LATER_US)
        assert await read(fresh) == b"data"
