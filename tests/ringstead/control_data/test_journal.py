"""Automatic failover with a journal: controllers with real databases, each with its own connection to three devices."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path

import msgpack
import pytest
import trio
from sqlalchemy import Connection

from proxy.store.encryption.sealing import SecretUnreadable
from proxy.store.model import ListQuery, StoreError, Unavailable
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.store import ObjectStore
from ringstead.control_data.group_commit import GroupCommit
from ringstead.control_data.replication import Replaced, Replication, read_marker, write_marker
from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.stored_database import CONTAINER, StoredDatabase
from ringstead.errors import RingsteadError
from ringstead.services.controller.failover import require_newest
from scheduler.records.schema import sqlite_url
from scheduler.records.tables import TASKS
from scheduler.sql import space
from scheduler.sql.database import Database, open_engine
from scheduler.tasks import tasks
from tests.proxy.store.records.site import A, B, C, Site, full, killed_while_writing, site_of
from tests.support.rotating_keys import RotatingKeys
from tests.support.small_cluster import CLUSTER_KEY

LEASE_S = 12.0


class Process:
    """One start of a controller."""

    def __init__(self, cloud: Cloud, name: str, store: ObjectStore, automatic: bool) -> None:
        self.site, self.stored, self.copy_count = cloud.site, StoredDatabase(store, cloud.keys), 0
        self.path = cloud.folder / name / "controller.db"
        self.lease = Replication(
            SqliteFile(self.path),
            self.stored,
            name=name,
            lease_s=LEASE_S,
            automatic=automatic,
            now_s=cloud.site.monotonic,
            may_journal=lambda: cloud.is_upgraded,
        )

    @cached_property
    def database(self) -> Database:
        engine = open_engine(sqlite_url(self.path), one_connection=True)
        return Database(engine, replicated=GroupCommit(self.lease, self._attempt).wait)

    async def _attempt(self, step: Callable[[], Awaitable[None]]) -> bool:
        self.copy_count += 1
        await step()
        return True

    async def add(self, number: int, size_bytes: int = 10) -> None:
        row = number, random.Random(number).randbytes(size_bytes)
        await self.database.transact(lambda c: c.exec_driver_sql("INSERT INTO t VALUES (?, ?)", row))

    async def take_over(self, **how: bool) -> list[int]:
        if not await self.lease.activate():
            self.site.elapsed_s += LEASE_S
            assert await self.lease.activate(**how)
        return await self.database.transact(numbers)

    def close(self) -> None:
        self.database.engine.dispose()
        self.lease.file.close()


class Cloud:
    def __init__(self, site: Site, folder: Path, stack: ExitStack) -> None:
        self.site, self.folder, self.stack, self.is_upgraded = site, folder, stack, True
        self.keys = RotatingKeys(CLUSTER_KEY)

    async def start(self, name: str, *reaches: int, ahead_s: int = 0, automatic: bool = True) -> Process:
        store = await self.site.proxy(*reaches, ahead_s=ahead_s)
        return self.stack.enter_context(closing(Process(self, name, store, automatic)))

    async def first(self, *reaches: int, **how) -> Process:
        one = await self.start("a", *reaches, **how)
        assert await one.lease.activate()
        await one.database.transact(lambda c: c.exec_driver_sql("CREATE TABLE t (n, data)"))
        await one.add(1)
        return one


def numbers(connection: Connection) -> list[int]:
    return sorted(connection.exec_driver_sql("SELECT n FROM t").scalars())


@pytest.fixture
async def cloud(memory_path: Path) -> AsyncIterator[Cloud]:
    async with site_of() as site:
        with ExitStack() as stack:
            yield Cloud(site, memory_path, stack)


async def test_any_two_devices_have_every_answered_change(cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds for large changes, full journals and clocks that are behind, and one replaced database is kept."""
    monkeypatch.setattr("ringstead.control_data.journal.ENTRIES_MAX", 3)
    active, answered = await cloud.first(A, B, ahead_s=1000), [1]
    for count, pair in enumerate(((B, C), (A, C), (A, B), (A, C), (B, C))):
        for index in range(5 - count):
            answered.append(len(answered) + 1)
            await active.add(answered[-1], 200_000 if index == count == 1 else 10)
        active.close()
        active = await cloud.start("ba"[count % 2], *pair, ahead_s=-100 * count)
        assert await active.take_over() == answered
    assert [path.name for path in cloud.folder.glob("*/replaced-*")] == ["replaced-last"] * 2


async def test_a_journal_goes_on_through_rotations(cloud: Cloud) -> None:
    """The first key alone opens no later change, and a standby that has run all along takes over."""
    a, b = await cloud.first(), await cloud.start("b")
    for number in (2, 3):
        cloud.keys.rotate(now=True)
        await a.add(number)
    with pytest.raises(SecretUnreadable):
        await StoredDatabase(await cloud.site.proxy(), CLUSTER_KEY).image(await a.stored.head())
    assert await b.take_over() == [1, 2, 3]


async def test_changes_share_their_waits_and_copy_no_image(cloud: Cloud) -> None:
    """Reads of an unchanged database ask the store nothing, and a backup on another machine has the journal too."""
    a = await cloud.first()
    head, a.copy_count = await a.stored.head(), 0
    async with trio.open_nursery() as nursery:
        for number in range(2, 50):
            nursery.start_soon(a.add, number)
    copy_count = a.copy_count
    await a.database.look_up(numbers)
    assert a.copy_count == copy_count < 48
    assert await a.stored.head() == head
    assert (await a.stored.image(head))[100:] == a.lease.file.image()[100:]


@pytest.mark.parametrize("way", ["transact", "look_up", "read_cached", "error"])
async def test_what_a_read_reveals_survives(cloud: Cloud, way: str) -> None:
    """The commit that it sees has not begun its own wait."""
    a = await cloud.first()
    with a.database.engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO t VALUES (2, 2)")
    with suppress(KeyError):
        await (a.database.block(lambda: {}["taken"]) if way == "error" else getattr(a.database, way)(numbers))
    assert await (await cloud.start("b")).take_over() == [1, 2]


@pytest.mark.parametrize("successor_writes", [0, 3])
async def test_a_replaced_controller_can_neither_commit_nor_renew(cloud: Cloud, successor_writes: int) -> None:
    """Its late entry does not damage the successor's journal, although its clock is ahead."""
    a, b = await cloud.first(ahead_s=1000), await cloud.start("b")
    await b.take_over()
    for number in range(successor_writes):
        await b.add(2 + number)
    with pytest.raises(Replaced):
        await a.add(99)
    with pytest.raises(Replaced):
        await a.lease.renew()
    assert (await b.stored.head()).failed_over[0] == "a"
    assert await (await cloud.start("c")).take_over() == list(range(1, 2 + successor_writes))


@pytest.mark.parametrize("successor", ["a", "c"])
async def test_a_crash_after_the_fence_loses_nothing(cloud: Cloud, successor: str) -> None:
    """The controller that was taking over does not continue with its own older file."""
    (await cloud.first()).close()
    b, a = await cloud.start("b"), await cloud.start("a")
    await b.take_over()
    await b.add(2)

    async def crash(*_: object) -> bytes:
        raise Unavailable("killed")

    a.stored.journal.replay = crash
    with pytest.raises(Unavailable):
        await a.take_over()
    assert await (await cloud.start(successor)).take_over() == [1, 2]


@pytest.mark.parametrize("holder", ["journaling", "before upgrade finish", "changed to manual"])
async def test_tasks_go_on_at_once_only_if_nothing_can_be_missing(cloud: Cloud, holder: str) -> None:
    """The dead controller's task lease does not delay them."""
    cloud.is_upgraded = holder != "before upgrade finish"
    a, b = await cloud.first(), await cloud.start("b")
    await a.database.transact(TASKS.metadata.create_all)
    await a.database.transact(lambda c: (tasks.submit(c, "revert", "x", "demo", {}, 0.0), tasks.take(c, "a", 1, 3600)))
    await a.lease.copy()
    if holder == "changed to manual":
        assert await (await cloud.start("a", automatic=False)).lease.activate()
    assert await b.take_over(promoted=True) == [1]
    assert bool(await b.database.transact(lambda c: tasks.take(c, "b", 2, 20))) == (holder == "journaling")


async def test_a_manual_cluster_becomes_durable_after_upgrade_finish(cloud: Cloud) -> None:
    """Until then the head has the format of release 0.3. The change needs no further restart."""
    cloud.is_upgraded = False
    await (await cloud.first(automatic=False)).lease.copy(release=True)
    a = await cloud.start("a")
    await a.take_over()
    await a.lease.copy()
    version, *fields = msgpack.unpackb(
        (await cloud.site.small.store.read_object(RESERVED_ACCOUNT, CONTAINER, b"head"))[1]
    )
    assert (version, len(fields)) == (1, 6)
    cloud.is_upgraded = True
    cloud.site.elapsed_s += LEASE_S / 4
    await a.lease.copy()
    await a.add(2)
    assert await (await cloud.start("b")).take_over() == [1, 2]


async def test_the_holder_works_on_with_a_dead_device_and_a_locked_head(cloud: Cloud) -> None:
    """Its heartbeats keep the standby out."""
    a, b = await cloud.first(), await cloud.start("b")
    with killed_while_writing():
        await b.stored.write_head(await b.stored.head())
    await cloud.site.stop(C)
    await a.add(2)
    for _ in range(5):
        cloud.site.elapsed_s += LEASE_S / 2
        await a.lease.renew()
        assert not await b.lease.activate(promoted=True)
    assert a.lease.has_lease
    assert b.lease.holder_seen_alive


async def test_nothing_is_answered_without_a_majority(cloud: Cloud) -> None:
    """One device is not enough."""
    a = await cloud.first()
    await cloud.site.stop(B, C)
    with pytest.raises(StoreError):
        await a.add(2)


async def test_a_full_store_stops_neither_commits_nor_a_takeover(cloud: Cloud) -> None:
    """The devices have room only for deletions."""
    a = await cloud.first()
    with full(*cloud.site.small.nodes.values()):
        await a.add(2, 200_000)
        await a.add(3)
        await a.lease.renew()
        assert await (await cloud.start("b")).take_over() == [1, 2, 3]


async def test_a_controller_that_stepped_down_is_the_last_resort(cloud: Cloud) -> None:
    """It waits for the others, also after a restart."""
    a = await cloud.first()
    await a.lease.step_down()
    await a.lease.copy(release=True)
    a.lease.disown()
    a.close()
    a = await cloud.start("a")
    assert not await a.lease.activate()
    assert await a.take_over() == [1]


async def test_a_restored_standby_waits_for_the_operator(cloud: Cloud) -> None:
    """A takeover would replace the restored records by the store's."""
    (await cloud.first()).close()
    b, a = await cloud.start("b"), await cloud.start("a")
    await b.take_over()
    await b.add(2)
    await b.lease.copy(release=True)
    write_marker(a.path, replace(read_marker(a.path), restored=True))
    assert await a.take_over(promoted=True, keep_local=True) == [1]
    assert not a.lease.has_own_records
    assert await (await cloud.start("c")).take_over() == [1]


async def test_a_restored_machine_is_a_standby_for_a_running_cluster(cloud: Cloud) -> None:
    """It takes over when the holder crashes, and keeps the restored database in a folder of its own."""
    a, b = await cloud.first(), await cloud.start("b")
    b.lease.file.install(a.lease.file.image())
    assert not await b.lease.activate()
    cloud.site.elapsed_s += 1
    await a.add(2)
    await a.lease.renew()
    assert await b.take_over() == [1, 2]
    (kept,) = cloud.folder.glob("b/replaced-*")
    assert kept.name != "replaced-last"


async def test_controllers_that_share_a_file_count_as_one(cloud: Cloud) -> None:
    """Neither replaces the other, and the changes of both survive."""
    one, other = await cloud.first(), await cloud.start("a")
    await other.take_over()
    for number, each in enumerate((one, other, other, one), 2):
        await each.add(number)
        await each.lease.renew()
    assert await (await cloud.start("b")).take_over() == [1, 2, 3, 4, 5]


async def test_a_crashed_holder_does_not_trust_its_own_file(cloud: Cloud) -> None:
    """The file has lost an answered change, and the same machine becomes active again."""
    first = await cloud.first(A, B, C)
    older = first.lease.file.image()
    await first.add(2)
    first.close()
    first.lease.file.install(older)
    again = await cloud.start("a", A, B, C)
    again.lease.shares_file = False
    assert await again.take_over() == [1, 2]


async def test_a_replaced_controller_cannot_turn_failover_off(cloud: Cloud) -> None:
    """It would go on with old records. The active one can."""
    first, second = await cloud.first(A, B, C), await cloud.start("b", A, B, C)
    await second.take_over()
    await require_newest(second.path, second.stored)
    with pytest.raises(RingsteadError, match="b has newer records"):
        await require_newest(first.path, first.stored)


@pytest.mark.slow
async def test_failover_works_beyond_the_limit_of_images_and_while_the_file_shrinks(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each step of the shrinking is followed by a takeover. The store gives the room back too."""
    monkeypatch.setattr("ringstead.control_data.sqlite_file.IMAGE_BYTES_MAX", 100_000)
    monkeypatch.setattr(space, "SPARE_BYTES", 0)
    monkeypatch.setattr(space, "STEP_PAGES", 200)
    active, count = await cloud.first(), 0
    await active.add(2, 3_000_000)
    await active.add(3, 300_000)
    await active.database.transact(lambda c: c.exec_driver_sql("DELETE FROM t WHERE n = 2"))
    while await active.database.block(partial(space.shrink, active.database.engine)):
        active.close()
        active, count = await cloud.start("ba"[count % 2]), count + 1
        assert await active.take_over() == [1, 3]
        assert await active.database.transact(lambda c: c.exec_driver_sql("PRAGMA integrity_check").scalar()) == "ok"
    assert count == 4
    assert active.path.stat().st_size < 400_000
    listing = await (await cloud.site.proxy()).list_objects(RESERVED_ACCOUNT, CONTAINER, ListQuery())
    assert len(listing.items) <= 2 * 4 + 1


async def test_the_journal_goes_on_when_sqlite_starts_a_new_log(cloud: Cloud) -> None:
    """No image is stored for that."""
    a = await cloud.first()
    await a.database.transact(lambda c: c.exec_driver_sql("PRAGMA wal_autocheckpoint = 20").close())
    head = await a.stored.head()
    for number in range(2, 60):
        await a.add(number)
    assert await a.stored.head() == head
    assert await (await cloud.start("b")).take_over() == list(range(1, 60))
