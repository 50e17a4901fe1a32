"""Writes in one round, as another process sees them. A burst never ends here, so its writer is as good as dead."""

from __future__ import annotations

from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock

import pytest
import trio

from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.listings import current_rows
from proxy.store.listings.late_rows import repair_row
from proxy.store.listings.pending import reader, writer
from proxy.store.listings.pending.entries import entries_of, pending_row, removal_of
from proxy.store.model import (
    ContainerNotEmpty,
    InsufficientStorage,
    ListQuery,
    NoSuchContainer,
    PutObjectRequest,
    Unavailable,
)
from proxy.store.names import CONTAINER, ObjectName, container_key
from proxy.store.policies.policy import Storage, StoragePolicy
from proxy.store.replicas.quorum import start_write
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody, BytesStream, StreamBody
from proxy.store.version_names import NULL
from ring.layouts import Layout
from storage_node.timestamp import Clock
from storage_node.wire.operations import (
    PENDING_PREFIX,
    DeleteObject,
    ForgetRow,
    GetNewest,
    GetObject,
    GetRows,
    ListRows,
    PutObject,
    PutRow,
    PutRows,
    Row,
    Status,
    Written,
)
from tests.proxy.store.test_refused_puts import losing
from tests.support.small_cluster import SmallCluster, small_cluster

PLACE = ("AUTH_a", b"c")
KEY = container_key(*PLACE)
CLEAR_LATER = reader.PendingReader.clear_later


@pytest.fixture(autouse=True)
def _no_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "BURST_GAP_S", 3_600.0)
    monkeypatch.setattr(writer, "LEASE_S", 3_600.0)
    monkeypatch.setattr(reader, "LEASE_WAIT_S", 0.0)
    monkeypatch.setattr(reader.PendingReader, "clear_later", lambda *_: None)
    monkeypatch.setattr("proxy.store.listings.containers.CACHE_S", 3_600.0)
    monkeypatch.setattr("proxy.store.listings.containers.SETTLE_S", (0.0, 1e-6, 2e-6))


class Burst:
    """One container on three devices, its writer, and another process."""

    def __init__(self, small: SmallCluster) -> None:
        self.store, self.other = small.store, ObjectStore(small.cluster)
        self.store.writes.pending.enabled = True
        self.pending = self.other.catalogs.pending
        placement = small.cluster.place(KEY)
        self.replicas, self.hash = placement.primaries, placement.hash

    async def put(self, name: bytes, size_bytes: int = 1, content_type: str = "t"):
        body = StreamBody(BytesStream(bytes(size_bytes)), size_bytes)
        return await self.store.put_object(*PLACE, name, body, PutObjectRequest(content_type))

    async def fail_put(self, name: bytes, copies: int = 0) -> None:
        """The entry is stored, but the object only on so many devices."""

        def refuse(submit, operation, on_answer, *rest) -> None:
            if isinstance(operation, PutObject):
                submit(GetObject(*operation[:2], False), lambda _: on_answer(Written(Status.BUSY)))
            else:
                submit(operation, on_answer, *rest)

        with pytest.MonkeyPatch.context() as patch:
            for replica in self.replicas[copies:]:
                patch.setattr(replica.client, "submit", partial(refuse, replica.client.submit))
            with pytest.raises(Unavailable):
                await self.put(name, 99)
        assert name in await self.entries()

    async def stored(self, prefix: bytes = b"") -> list[Row]:
        """The live rows of all replicas."""
        question = ListRows(CONTAINER, self.hash, KEY, prefix=prefix)
        return sorted({row for replica in self.replicas for row in (await replica.client.call(question)).items})

    async def entries(self) -> set[bytes]:
        return {name for row in await self.stored(PENDING_PREFIX) for name, _ in entries_of(row)}

    async def leave_entry(self, name: bytes) -> None:
        """As a writer that died before it sent the object."""
        stamp = self.store.cluster.clock.stamp()
        row = pending_row(PENDING_PREFIX + name, stamp, 1, [(name, stamp)])
        for replica in self.replicas:
            await replica.client.call(PutRows(CONTAINER, self.hash, (row,)))

    async def listed(self) -> dict[bytes, int]:
        """The sizes by name. Totals must agree with them."""
        listing = await self.other.list_objects(*PLACE, ListQuery())
        sizes = {item.name: item.size_bytes for item in listing.items}
        for info in (listing.container, await self.other.head_container(*PLACE)):
            assert not info.consistency.degraded
            assert (info.object_count, info.size_bytes) == (len(sizes), sum(sizes.values()))
        return sizes


@asynccontextmanager
async def begun(*, local: bool = False):
    """An empty container whose next write takes one round."""
    async with small_cluster(3, local=local) as small:
        burst = Burst(small)
        await small.store.create_container(*PLACE, {})
        await burst.put(b"first")
        await burst.other.delete_object(*PLACE, b"first")
        yield burst


@pytest.mark.parametrize("local", [False, True])
async def test_an_acknowledged_write_is_listed_before_its_row(local: bool) -> None:
    """Also an overwrite, and without any write by the reader. Clearing changes nothing that a client sees."""
    async with begun(local=local) as burst:
        for name, size_bytes in ((b"a", 1), (b"b", 2), (b"a", 4)):
            await burst.put(name, size_bytes)
        assert 4 not in [row.size_bytes for row in await burst.stored()]
        with losing(burst.replicas, PutRow, PutRows):
            assert await burst.listed() == {b"a": 4, b"b": 2}
        before = await burst.other.list_objects(*PLACE, ListQuery())
        await burst.pending.clear_abandoned(KEY)
        assert not await burst.entries()
        assert list((await burst.other.list_objects(*PLACE, ListQuery())).items) == list(before.items)
        await burst.put(b"c")
        assert await burst.listed() == {b"a": 4, b"b": 2, b"c": 1}


@pytest.mark.parametrize("policy", [None, StoragePolicy("coded", Layout(2, 1))], ids=["replicated", "coded"])
async def test_a_large_write_is_listed_before_its_row(policy: StoragePolicy | None) -> None:
    """Its entry travels with the commit of its data, and one that fails is not listed."""
    async with begun() as burst:
        request = PutObjectRequest(storage=Storage(policy))
        info = await burst.store.put_object(*PLACE, b"a", BytesBody(bytes(600_000)), request)
        assert (info.storage.body is None) == (policy is None)
        assert await burst.entries() == {b"a"}
        assert b"a" not in [row.name for row in await burst.stored()]
        assert await burst.listed() == {b"a": 600_000}
        if policy is not None:
            with losing(burst.replicas, PutObject), pytest.raises(Unavailable):
                await burst.store.put_object(*PLACE, b"b", BytesBody(bytes(600_000)), request)
            assert b"b" in await burst.entries()
            assert await burst.listed() == {b"a": 600_000}


@pytest.mark.parametrize("reverse", [False, True])
async def test_pages_keep_their_limit(reverse: bool) -> None:
    """A prefix that only an entry has takes its place among the rows."""
    async with begun() as burst:
        for name in (b"a", b"c", b"b/x"):
            await burst.put(name)
        query = ListQuery(delimiter=b"/", limit=1, reverse=reverse)
        for count, name in enumerate(sorted((b"a", b"b/", b"c"), reverse=reverse), 1):
            page = await burst.other.list_objects(*PLACE, query)
            assert (len(page.items), page.next_marker, page.truncated) == (1, name, count < 3)
            query = replace(query, marker=name)


async def _stored_and_deleted(burst: Burst, stored: tuple[bytes, ...], deleted: tuple[bytes, ...]) -> None:
    """The last deletion has an entry, and its object still has a row."""
    for name in stored:
        await burst.put(name)
    await burst.pending.clear_abandoned(KEY)
    async with trio.open_nursery() as nursery:
        for name in deleted:
            nursery.start_soon(burst.store.delete_object, *PLACE, name)
    assert set(deleted) & await burst.entries() & {row.name for row in await burst.stored()}


@pytest.mark.parametrize("local", [False, True])
async def test_an_acknowledged_deletion_is_unlisted_before_its_row(local: bool) -> None:
    """Totals are exact too, and the emptied container can be deleted at once."""
    async with begun(local=local) as burst:
        await _stored_and_deleted(burst, (b"a", b"b"), (b"a",))
        assert await burst.listed() == {b"b": 1}
        await burst.store.delete_object(*PLACE, b"b")
        assert await burst.listed() == {}
        await burst.other.delete_container(*PLACE)


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_prefix_goes_with_its_last_object(reverse: bool) -> None:
    """One that has another object stays, and pages keep their limit."""
    async with begun(local=True) as burst:
        await _stored_and_deleted(
            burst, (b"a/1", b"a/2", b"b/1", b"b/2", b"c/1", b"d"), (b"a/1", b"a/2", b"b/1", b"c/1")
        )
        query = ListQuery(delimiter=b"/", limit=1, reverse=reverse)
        for name in sorted((b"b/", b"d"), reverse=reverse):
            page = await burst.other.list_objects(*PLACE, query)
            assert (len(page.items), page.next_marker) == (1, name)
            query = replace(query, marker=name)
        assert not (await burst.other.list_objects(*PLACE, query)).items


async def test_a_deletion_stays_unlisted_when_versioning_begins() -> None:
    """Its writer died before the row, so nobody else would remove it."""
    async with begun() as burst:
        await _stored_and_deleted(burst, (b"a", b"b"), (b"a",))
        await burst.other.update_container(*PLACE, {VERSIONING: ENABLED})
        assert await burst.listed() == {b"b": 1}
        await burst.pending.clear_abandoned(KEY)
        assert (await burst.listed(), await burst.entries()) == ({b"b": 1}, set())


async def _store_earlier_version(burst: Burst, monkeypatch) -> None:
    """Versioning begins, and a proxy whose clock is a minute behind stores three bytes as `a`."""
    cluster = burst.store.cluster
    await burst.other.update_container(*PLACE, {VERSIONING: ENABLED})
    burst.store.containers.drop(KEY)
    behind_us = cluster.clock.now_us() - 60_000_000
    monkeypatch.setattr(cluster, "clock", Clock(2, lambda: behind_us))
    await burst.other.put_object(*PLACE, b"a", BytesBody(b"new"), PutObjectRequest())


@pytest.mark.parametrize("under_way", [False, True])
async def test_the_row_of_a_deletion_hides_no_later_version(under_way: bool, monkeypatch) -> None:
    """The version's clock is behind, and the row is still to be sent or is delayed in the network."""
    async with begun() as burst:
        await _stored_and_deleted(burst, (b"a",), (b"a",))
        pending, late = burst.store.writes.pending._writers[PLACE], []
        delayed, ended = [], trio.Event()
        monkeypatch.setattr(pending, "_list_later", late.append)
        monkeypatch.setattr(writer, "start_write", lambda *arguments: delayed.append(arguments))
        if under_way:
            pending._send()
        await _store_earlier_version(burst, monkeypatch)
        assert await burst.listed() == {b"a": 3}
        if not under_way:
            pending._send()
        for *arguments, on_decided in delayed:
            start_write(*arguments, lambda result, tell=on_decided: (tell(result), ended.set()))
            await ended.wait()
        for key in late if under_way else ():
            await repair_row(burst.store.containers, key)
        assert await burst.listed() == {b"a": 3}


async def test_a_hidden_version_is_listed_again_after_the_deleter_dies(monkeypatch) -> None:
    """The deletion's row arrives after the version's, and its entry outlasts the repair that was only in memory."""
    async with begun() as burst:
        await _stored_and_deleted(burst, (b"a",), (b"a",))
        pending, delayed, ended = burst.store.writes.pending._writers[PLACE], [], trio.Event()
        monkeypatch.setattr(pending, "_list_later", lambda _: None)
        monkeypatch.setattr(writer, "start_write", lambda *arguments: delayed.append(arguments))
        pending._send()
        await _store_earlier_version(burst, monkeypatch)
        [(*arguments, on_decided)] = delayed
        start_write(*arguments, lambda result: (on_decided(result), ended.set()))
        await ended.wait()
        monkeypatch.setattr(writer, "BURST_GAP_S", 0.0)
        with trio.fail_after(10):
            await pending._finish_burst(trio.Event())
        await burst.pending.clear_abandoned(KEY)
        assert (await burst.listed(), await burst.entries()) == ({b"a": 3}, set())


async def test_clearing_a_deletion_hides_no_later_version(monkeypatch) -> None:
    """Versioning begins after the reader has made the deletion's row, and before that row arrives."""
    async with begun() as burst:
        await _stored_and_deleted(burst, (b"a",), (b"a",))
        write_rows = burst.pending._write_rows

        async def write_late(*arguments) -> bool:
            await _store_earlier_version(burst, monkeypatch)
            return await write_rows(*arguments)

        monkeypatch.setattr(burst.pending, "_write_rows", write_late)
        await burst.pending.clear_abandoned(KEY)
        assert (await burst.listed(), await burst.entries()) == ({b"a": 3}, set())


@pytest.mark.parametrize("deleted", [False, True], ids=["put", "deletion"])
async def test_a_row_that_arrives_after_clearing_changes_nothing(deleted: bool, monkeypatch) -> None:
    """With versions, a PUT's late row does not undo the deletion, and the deletion's does not hide a version."""
    async with begun() as burst:
        await burst.put(b"a")
        pending = burst.store.writes.pending._writers[PLACE]
        put_row = pending.confirmed.pop()
        await burst.store.delete_object(*PLACE, b"a")
        late = pending.confirmed.pop() if deleted else put_row
        if deleted:
            await _store_earlier_version(burst, monkeypatch)
        else:
            await burst.other.update_container(*PLACE, {VERSIONING: ENABLED})
        await burst.pending.clear_abandoned(KEY)
        for replica in burst.replicas:
            await replica.client.call(PutRows(CONTAINER, burst.hash, (late,)))
        assert (await burst.listed(), await burst.entries()) == ({b"a": 3} if deleted else {}, set())


@pytest.mark.parametrize("lost", [GetRows, GetNewest])
async def test_an_entry_stays_until_the_current_version_is_listed(lost: type, monkeypatch) -> None:
    """After the rows are written, too few replicas say whether there are versions, or which is the newest."""
    async with begun() as burst:
        await _stored_and_deleted(burst, (b"a",), (b"a",))
        write_rows = burst.pending._write_rows

        async def write_and_fail(*arguments) -> bool:
            await _store_earlier_version(burst, monkeypatch)
            written = await write_rows(*arguments)
            faults.enter_context(losing(burst.replicas[1:], lost))
            return written

        monkeypatch.setattr(burst.pending, "_write_rows", write_and_fail)
        with ExitStack() as faults:
            await burst.pending.clear_abandoned(KEY)
        assert await burst.entries() == {b"a"}


async def test_a_full_device_does_not_keep_the_entry_of_a_failed_write(monkeypatch) -> None:
    """It refuses a row for a new name, and the empty container must still be deletable."""
    async with begun() as burst:
        await burst.leave_entry(b"a")
        await burst.other.update_container(*PLACE, {VERSIONING: ENABLED})
        monkeypatch.setattr(current_rows, "write_newest", AsyncMock(side_effect=InsufficientStorage("full")))
        await burst.other.delete_container(*PLACE)


async def test_a_burst_of_deletions_outlasts_its_cached_settings(monkeypatch) -> None:
    """Looking up the object renews them each HOME_CACHE_S, so a row that is sent after their first expiry counts."""
    async with begun() as burst:
        await burst.put(b"a")
        cluster, pending = burst.store.cluster, burst.store.writes.pending._writers[PLACE]
        expiry_s, _ = burst.store.containers.lease(*PLACE)
        monkeypatch.setattr(cluster, "monotonic", lambda: expiry_s - 0.1)
        await burst.store.delete_object(*PLACE, b"a")
        monkeypatch.setattr(cluster, "monotonic", lambda: expiry_s + 0.1)
        assert pending.confirmed[-1].deleted
        pending._send()
        assert not pending.failed


@pytest.mark.parametrize("reason", ["format 3", "full"])
async def test_a_deletion_that_cannot_rely_on_an_entry_writes_its_row(reason: str) -> None:
    """Release 0.3 would list an emptied prefix, and a full device has no room for entries."""
    async with begun() as burst:
        await burst.put(b"a")
        await burst.pending.clear_abandoned(KEY)
        if reason == "full":
            burst.replicas[2].client.takes_writes = False
        else:
            burst.replicas[2].client.version = 5
        await burst.store.delete_object(*PLACE, b"a")
        assert not await burst.stored()


async def test_a_refused_deletion_stays_listed() -> None:
    """Its entry alone hides nothing."""
    async with begun() as burst:
        await burst.put(b"a")
        with losing(burst.replicas, DeleteObject), pytest.raises(Unavailable):
            await burst.store.delete_object(*PLACE, b"a")
        assert await burst.listed() == {b"a": 1}


@pytest.mark.parametrize("copies", [0, 1])
async def test_a_refused_write_is_not_listed(copies: int) -> None:
    """Nor does it hide the write before it, or keep its container from being deleted."""
    async with begun() as burst:
        await burst.put(b"a")
        await burst.fail_put(b"a", copies)
        assert await burst.listed() == {b"a": 1}
        await burst.fail_put(b"b", copies)
        assert await burst.listed() == {b"a": 1}
        await burst.other.delete_object(*PLACE, b"a")
        await burst.pending.clear_finished(KEY)
        assert b"b" in await burst.entries()
        await burst.other.delete_container(*PLACE)


@pytest.mark.parametrize("reason", ["protocol", "lease", "no room", "lost entry", "long row"])
async def test_a_write_that_cannot_rely_on_an_entry_writes_its_row(reason: str, monkeypatch) -> None:
    """It takes two rounds. Many long rows would not fit one frame."""
    async with begun() as burst:
        if reason == "protocol":
            burst.replicas[2].client.version = 4
        elif reason == "lease":
            monkeypatch.setattr(writer, "LEASE_S", 0.0)
        elif reason == "no room":
            monkeypatch.setattr(writer, "ENTRIES_MAX", 0)
        with losing(burst.replicas[:2] if reason == "lost entry" else (), PutRows):
            await burst.put(b"a", 1, "t" * (8192 if reason == "long row" else 1))
        assert [row.name for row in await burst.stored()] == [b"a"]
        assert reason != "protocol" or not await burst.entries()
        assert await burst.listed() == {b"a": 1}


@pytest.mark.parametrize("behind", range(3))
async def test_totals_come_from_a_replica_that_has_the_row(behind: int) -> None:
    """Another one had the entry of that overwrite, which must not make it look as current."""
    async with begun(local=True) as burst:
        for size_bytes in (1, 5):
            await burst.put(b"a", size_bytes)
        [pending] = await burst.stored(PENDING_PREFIX)
        with losing([burst.replicas[behind]], PutRow):
            await burst.pending.clear_abandoned(KEY)
        await burst.replicas[behind].client.call(removal_of(burst.hash, pending))
        assert (await burst.entries(), await burst.listed()) == (set(), {b"a": 5})


async def test_an_entry_keeps_its_container() -> None:
    """Once the container is deleted, the rest of the burst is refused and stays out of the next container."""
    async with begun() as burst:
        await burst.put(b"a")
        with pytest.raises(ContainerNotEmpty):
            await burst.other.delete_container(*PLACE)
        await burst.other.delete_object(*PLACE, b"a")
        await burst.other.delete_container(*PLACE)
        with pytest.raises(NoSuchContainer):
            await burst.put(b"b")
        await burst.other.create_container(*PLACE, {})
        assert await burst.listed() == {}


async def test_an_unresolved_entry_keeps_its_container() -> None:
    """One replica missed the entry and another lost its disk. These two would be a majority for the deletion."""
    async with begun() as burst:
        await burst.put(b"a")
        [row] = await burst.stored(PENDING_PREFIX)
        for replica in burst.replicas[:2]:
            await replica.client.call(ForgetRow(CONTAINER, burst.hash, *row[:3]))
        burst.store.cluster.note_failure()
        with losing(burst.replicas, GetObject), pytest.raises(Unavailable):
            await burst.other.delete_container(*PLACE)
        assert await burst.listed() == {b"a": 1}


@pytest.mark.parametrize("lost", [GetObject, PutRow])
async def test_nothing_is_cleared_without_a_majority(lost: type) -> None:
    """The object's replicas must have answered, and the container's must have the row."""
    async with begun() as burst:
        await burst.put(b"a")
        with losing(burst.replicas[1:], lost):
            await burst.pending.clear_abandoned(KEY)
        assert (await burst.replicas[0].client.call(ListRows(CONTAINER, burst.hash, KEY, prefix=PENDING_PREFIX))).items


async def test_totals_are_exact_with_more_entries_than_one_question_holds(monkeypatch) -> None:
    """Four busy writers can have that many."""
    monkeypatch.setattr(reader, "NAMED_ROWS_MAX", 1)
    async with begun() as burst:
        for name in (b"a", b"b", b"c"):
            burst.store = ObjectStore(burst.store.cluster)
            burst.store.writes.pending.enabled = True
            await burst.put(name, 1)
            await burst.put(name, 5)
        assert await burst.listed() == {b"a": 5, b"b": 5, b"c": 5}


async def test_a_deleted_null_version_does_not_hide_the_current_one() -> None:
    """A writer that had not heard of versioning left an entry, which is later than the current version's row."""
    async with begun() as burst:
        await burst.put(b"a", 1)
        await burst.store.update_container(*PLACE, {VERSIONING: ENABLED})
        await burst.put(b"a", 2)
        await burst.leave_entry(b"a")
        await burst.store.delete_object(*PLACE, b"a", version=NULL)
        assert await burst.listed() == {b"a": 2}
        await burst.pending.clear_abandoned(KEY)
        assert (await burst.listed(), await burst.entries()) == ({b"a": 2}, set())


async def test_a_row_is_found_while_it_replaces_its_entry(monkeypatch) -> None:
    """One replica missed the entry and answers before the row. Another misses the row and answers after the removal."""
    async with begun() as burst:
        early, _, third = burst.replicas
        with losing([early], PutRows):
            info = await burst.put(b"a")
        [pending] = await burst.stored(PENDING_PREFIX)
        old_answer = await early.client.call(ListRows(CONTAINER, burst.hash, KEY, b"a", b"a\x00"))
        for replica in (early, third):
            await replica.client.call(PutRow(CONTAINER, burst.hash, b"a", info.timestamp, 0, False, 1, 1, b""))
        for replica in burst.replicas:
            await replica.client.call(removal_of(burst.hash, pending))
        submit = early.client.submit

        def answer_early(_operation, on_answer, *_):
            early.client.submit = submit
            on_answer(old_answer)

        monkeypatch.setattr(early.client, "submit", answer_early)
        with losing([third], ListRows):
            rows, degraded = await burst.other.containers.rows_of(ObjectName(*PLACE, b"a"))
        assert ([row.timestamp for row in rows], degraded) == ([info.timestamp], False)


async def test_a_request_to_clear_is_not_lost_behind_a_running_one(monkeypatch) -> None:
    """The running one leaves a row alone that has changed, and its writer may have died since."""
    async with begun() as burst:
        send, receive = trio.open_memory_channel(0)

        async def clear(key: bytes) -> None:
            await send.send("begun")
            await send.send("ended")

        monkeypatch.setattr(burst.pending, "clear_abandoned", clear)
        CLEAR_LATER(burst.pending, KEY)
        assert await receive.receive() == "begun"
        CLEAR_LATER(burst.pending, KEY)
        with trio.fail_after(10):
            assert [await receive.receive() for _ in range(2)] == ["ended", "begun"]


async def test_no_query_shows_a_pending_row() -> None:
    """Neither its own prefix does, nor the approximate totals."""
    async with begun() as burst:
        await burst.leave_entry(b"a")
        assert not (await burst.other.list_objects(*PLACE, ListQuery(PENDING_PREFIX))).items
        assert (await burst.other.containers.confirmed_container(*PLACE)).object_count == 0


async def test_several_writes_wait_for_one_pending_row() -> None:
    """The objects' devices can answer before the container's."""
    async with begun() as burst:
        store = burst.store
        writes = writer.PendingWrites(
            store.cluster, burst.pending, store.late_rows.add, store.containers.cached_settings
        )
        writes.enabled = True
        writes.note_listed(ObjectName(*PLACE, b"first"), 1)

        async def write(name: bytes) -> None:
            pending = writes.begin(ObjectName(*PLACE, name))
            pending.announce(2)
            assert await pending.confirm(1, b"")

        async with trio.open_nursery() as nursery:
            for name in (b"a", b"b"):
                nursery.start_soon(write, name)


async def test_a_write_in_doubt_gets_no_row() -> None:
    """One replica has it, one lacks it, and one is away. A row would outlast the loss of the only copy."""
    async with begun() as burst:
        await burst.fail_put(b"a", 1)
        with losing(burst.replicas[2:], GetObject):
            await burst.pending.clear_abandoned(KEY)
        assert (await burst.entries(), await burst.listed()) == ({b"a"}, {})


async def test_an_orderly_stop_leaves_no_entry(monkeypatch) -> None:
    """The burst's rows are written, and a later write takes two rounds."""
    async with begun() as burst:
        monkeypatch.setattr(writer, "BURST_GAP_S", 0.0)
        monkeypatch.setattr(writer._Writer, "is_usable", lambda _: True)
        await burst.put(b"a")
        await burst.store.writes.pending.close()
        assert not await burst.entries()
        await burst.put(b"b")
        assert [row.name for row in await burst.stored()] == [b"a", b"b"]
