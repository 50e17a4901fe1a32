"""Stored records under cuts, failed writes and wrong clocks."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from proxy.store.model import Conditions, InsufficientStorage, ListQuery, PutObjectRequest, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.ballots import Ballots, RecordChanged
from proxy.store.records.stored import Unconfirmed
from proxy.store.replicas.locking import release
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from storage_node.timestamp import microseconds
from tests.proxy.store.records.site import NOW_US, A, B, C, Site, fails_on, full

NAME = ObjectName(RESERVED_ACCOUNT, b"\x00things", b"one")
YEAR_S = 365 * 86400


async def put(store: ObjectStore, data: bytes | None) -> None:
    await store.records.change(NAME, lambda _: data)


async def get(store: ObjectStore) -> bytes | None:
    return (await store.records.read(NAME)).data


@pytest.mark.parametrize("size", [1, 300_000])
async def test_a_record_is_an_ordinary_object(site: Site, size: int) -> None:
    """Earlier releases read, list and replace a record with plain requests."""
    store, old = await site.proxy(), await site.proxy()
    record = await store.records.replace(NAME, "", b"x" * size)
    info, data = await old.read_object(*NAME)
    assert (info.etag, data) == (record.etag, await get(store))
    assert [one.etag for one in (await old.list_objects(*NAME[:2], ListQuery())).items] == [record.etag]
    await old.put_object(*NAME, BytesBody(b"y"), PutObjectRequest(conditions=Conditions((record.etag,))))
    with pytest.raises(RecordChanged):
        await store.records.replace(NAME, record.etag, b"z" * size)
    assert await get(store) == b"y"
    await put(store, None)
    assert await get(old) is None
    assert not (await old.list_objects(*NAME[:2], ListQuery())).items


async def test_racing_changes_are_all_kept(site: Site) -> None:
    """Each change is applied once, whatever the writers' clocks say."""
    stores = [await site.proxy(ahead_s=ahead_s) for ahead_s in (0, 120, -120)]
    async with trio.open_nursery() as nursery:
        for store in stores * 2:
            nursery.start_soon(store.records.change, NAME, lambda data: (data or b"") + b"x")
    assert await get(stores[0]) == b"xxxxxx"


@pytest.mark.parametrize(
    ("first", "failed", "last"),
    [(b"1", b"2", b"3"), (None, b"2", b"3"), (b"1", None, b"3"), (b"1", b"2", None), (b"1", b"2", b"1")],
)
async def test_a_failed_write_does_not_replace_a_later_one(
    site: Site, first: bytes | None, failed: bytes | None, last: bytes | None
) -> None:
    """A write from a clock that is a year ahead loses to a later one that never saw it, and moves no other clock."""
    if first:
        await put(await site.proxy(), first)
    else:
        await (await site.proxy()).create_container(*NAME[:2], {})
    with fails_on(A):
        await put(await site.proxy(ahead_s=YEAR_S), failed)
    later = await site.proxy(B, C)
    await put(later, last)
    assert await get(await site.proxy(A, B)) == last
    assert microseconds(later.cluster.clock.stamp()) < NOW_US + 10**6


@pytest.mark.parametrize("failed", [b"2", None])
async def test_what_was_read_once_stays(site: Site, failed: bytes | None) -> None:
    """A failed write that one reader has seen is seen by all later readers."""
    await put(await site.proxy(), b"1")
    with fails_on(A):
        await put(await site.proxy(ahead_s=1), failed)
    assert await get(await site.proxy(A, B)) == failed
    assert await get(await site.proxy(B, C)) == failed


async def test_a_final_read_ends_failed_writes(site: Site) -> None:
    """A failed write that a final read did not see never appears."""
    await put(await site.proxy(), b"1")
    with fails_on(A):
        await put(await site.proxy(ahead_s=1), b"2")
    assert (await (await site.proxy(B, C)).records.read(NAME, final=True)).data == b"1"
    assert await get(await site.proxy(A, B)) == b"1"


async def test_a_stalled_writer_is_outbid(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A writer whose locks ran out after its ballot goes above a write that failed meanwhile."""
    await put(await site.proxy(), b"1")
    slow, fast, store = await site.proxy(B, C), await site.proxy(ahead_s=120), Ballots.store

    async def stall(ballots: Ballots, name: ObjectName, timestamp: int) -> Any:
        monkeypatch.undo()
        await store(ballots, name, timestamp)
        placement = slow.cluster.place(NAME.key)
        release(placement, timestamp, list(placement.primaries))
        with fails_on(A):
            await put(fast, b"failed")

    monkeypatch.setattr(Ballots, "store", stall)
    await put(slow, b"acknowledged")
    assert await get(await site.proxy(A, B)) == b"acknowledged"


async def test_a_minority_confirms_and_changes_nothing(site: Site) -> None:
    """One device is enough only for a degraded read, which tells nothing older than the process has seen."""
    store = await site.proxy()
    await put(await site.proxy(B, C), b"1")
    await put(await site.proxy(A, B), b"2")
    alone = await site.proxy(C)
    with pytest.raises(Unconfirmed):
        await get(alone)
    with pytest.raises(Unavailable):
        await alone.records.replace(NAME, (await alone.records.read_degraded(NAME)).etag, None)
    assert await get(store) == b"2"
    await site.stop(A, B)
    with pytest.raises(Unconfirmed):
        await store.records.read_degraded(NAME)


@pytest.mark.parametrize("first", [b"1", None])
async def test_a_write_that_full_devices_refused_does_not_block_reads(site: Site, first: bytes | None) -> None:
    """Readers get what the full majority has, since they cannot spread the write that one device took."""
    store, nodes = await site.proxy(), site.small.nodes
    await put(store, first)
    _, *others = (nodes[replica.device.id] for replica in store.cluster.place(NAME.key).primaries)
    with full(*others):
        with pytest.raises(InsufficientStorage):
            await put(store, b"2")
        assert await get(store) == first
        with pytest.raises(Unavailable):
            await store.records.read(NAME, final=True)
    assert await get(store) == b"2"
