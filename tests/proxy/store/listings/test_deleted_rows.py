"""The rows of deletions that run side by side share one operation."""

from __future__ import annotations

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from proxy.concurrency import for_each
from proxy.store.listings import row_batches
from proxy.store.model import ListQuery, NoSuchContainer, PutObjectRequest, Unavailable
from proxy.store.names import ObjectName
from proxy.store.streams import EMPTY_BODY
from storage_node.wire.operations import PutRow, PutRows
from tests.proxy.store.test_refused_puts import losing
from tests.support.small_cluster import small_cluster

PLACE = ("AUTH_a", b"c")
NAMES = (b"a", b"b", b"c", b"d", b"e")


@asynccontextmanager
async def filled():
    """A store with some objects, its devices, and how many rows each later operation for the first device has."""
    async with small_cluster(3) as small:
        store, replicas, sent = small.store, list(small.cluster.replicas.values()), []
        await store.create_container(*PLACE, {})
        for name in NAMES:
            await store.put_object(*PLACE, name, EMPTY_BODY, PutObjectRequest())

        def note(submit, operation, *rest) -> None:
            if isinstance(operation, PutRow | PutRows):
                sent.append(len(operation.rows) if isinstance(operation, PutRows) else 1)
            submit(operation, *rest)

        replicas[0].client.submit = partial(note, replicas[0].client.submit)
        yield store, replicas, sent


async def unlist(store, name: bytes, container: bytes = PLACE[1]) -> None:
    target = ObjectName(PLACE[0], container, name)
    assert not await store.late_rows.write(target, store.cluster.clock.stamp(), 0, 0, b"", deleted=True)


async def listed(store) -> list[bytes]:
    return [item.name for item in (await store.list_objects(*PLACE, ListQuery())).items]


@pytest.mark.parametrize(("rows_max", "operations"), [(384, [4]), (3, [1, 3])])
async def test_the_rows_of_one_turn_share_an_operation(rows_max: int, operations: list[int], monkeypatch) -> None:
    """As many as an operation may hold."""
    monkeypatch.setattr(row_batches, "NAMED_ROWS_MAX", rows_max)
    async with filled() as (store, _, sent):
        await for_each(NAMES[1:], partial(unlist, store), 64)
        assert (sorted(sent), await listed(store)) == (operations, [b"a"])


async def test_an_earlier_release_gets_single_rows() -> None:
    """Its protocol has no batches."""
    async with filled() as (store, replicas, sent):
        replicas[1].client.version = 4
        await for_each(NAMES, partial(unlist, store), 64)
        assert (sent, await listed(store)) == ([1] * 5, [])


async def test_the_rows_of_a_failed_batch_are_written_alone() -> None:
    """One replica is no majority."""
    async with filled() as (store, replicas, sent):
        with losing(replicas[1:], PutRows):
            await for_each(NAMES, partial(unlist, store), 64)
        assert (sent, await listed(store)) == ([5, *[1] * 5], [])


async def test_each_row_has_its_own_error() -> None:
    """That of a missing container, or of too few replicas, after which it is retried."""
    async with filled() as (store, replicas, _):

        async def fail(error: type[Exception], container: bytes, name: bytes) -> None:
            with pytest.raises(error):
                await unlist(store, name, container)

        await for_each(NAMES, partial(fail, NoSuchContainer, b"missing"), 64)
        with losing(replicas, PutRow, PutRows):
            await for_each(NAMES, partial(fail, Unavailable, PLACE[1]), 64)
        assert (await listed(store), store.late_rows.statistics().backlog) == (list(NAMES), len(NAMES))


async def test_a_cancelled_deletion_still_gets_its_row() -> None:
    """Its tombstone is stored already."""
    async with filled() as (store, replicas, _):

        async def cancelled(name: bytes) -> None:
            with trio.CancelScope() as scope:
                scope.cancel()
                await unlist(store, name)

        with losing(replicas, PutRows):
            await for_each(NAMES, cancelled, 64)
        assert await listed(store) == []
