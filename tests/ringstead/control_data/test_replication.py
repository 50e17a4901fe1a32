"""Controllers' databases in a real store, step by step on a clock that the test moves."""

from __future__ import annotations

import random
import shutil
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from proxy.store.model import ListQuery, StoreError, Unavailable
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from ringstead.control_data.replication import Marker, NoCopy, Replaced, Replication, write_marker
from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.stored_database import CONTAINER, Block, Head, StoredDatabase
from ringstead.errors import RingsteadError
from scheduler.records import store
from scheduler.records.schema import sqlite_url
from scheduler.records.tables import TASKS
from scheduler.records.types import TaskRecord
from scheduler.sql.database import open_engine
from scheduler.tasks import tasks
from scheduler.tasks.holds import is_held
from tests.proxy.store.records.site import full
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster, small_cluster

LEASE_S = 20.0


class Breaking(StoredDatabase):
    """The real store, whose answer to one write gets lost."""

    writes_left = -1
    block_count = 0

    async def write_head(self, head: Head) -> Head:
        written = await super().write_head(head)
        self._count()
        return written

    async def write_piece(self, block: Block, piece: bytes) -> bool:
        on_majority = await super().write_piece(block, piece)
        self.block_count += 1
        self._count()
        return on_majority

    def _count(self) -> None:
        self.writes_left -= 1
        if self.writes_left == 0:
            raise Unavailable("the answer was lost")


class Site:
    def __init__(self, small: SmallCluster, folder: Path) -> None:
        self.small, self.folder, self.now_s = small, folder, 0.0
        self.stored = Breaking(small.store, CLUSTER_KEY)
        self.files: dict[str, SqliteFile] = {}

    def start(self, name: str, *, automatic: bool = True) -> Replication:
        file = self.files.setdefault(name, SqliteFile(self.folder / name / "controller.db"))
        file.close()
        return Replication(file, self.stored, name=name, lease_s=LEASE_S, automatic=automatic, now_s=lambda: self.now_s)

    async def first(self, *, automatic: bool = True) -> Replication:
        one = self.start("a", automatic=automatic)
        assert await one.activate()
        add(one, 1)
        await one.copy()
        return one

    async def after_lease(self, one: Replication, **how: bool) -> bool:
        await one.activate()
        self.now_s += LEASE_S
        return await one.activate(**how)


@pytest.fixture
async def site(memory_path: Path) -> AsyncIterator[Site]:
    async with small_cluster(3, local=False) as small:
        made = Site(small, memory_path)
        yield made
        for file in made.files.values():
            file.close()


def add(one: Replication, number: int, size_bytes: int = 50_000) -> None:
    one.file.path.parent.mkdir(exist_ok=True)
    with closing(sqlite3.connect(one.file.path, isolation_level=None)) as connection:
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("CREATE TABLE IF NOT EXISTS t (n, data)")
        connection.execute("INSERT INTO t VALUES (?, ?)", (number, random.Random(number).randbytes(size_bytes)))


def rows(path: Path) -> list[int]:
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return [number for (number,) in connection.execute("SELECT n FROM t")]


async def test_a_diverged_copy_never_comes_back(site: Site) -> None:
    """The old controller's time is up before the standby starts; what it alone has is set aside."""
    a, b = await site.first(), site.start("b")
    add(a, 2)
    assert not await b.activate()
    site.now_s = a.deadline_s
    assert not await b.activate(promoted=True)
    assert await site.after_lease(b)
    with pytest.raises(Replaced, match="b has taken over"):
        await a.copy()
    a = site.start("a")
    assert not await a.activate()
    add(b, 3)
    await b.copy(release=True)
    assert await a.activate()
    assert rows(a.file.path) == [1, 3]
    assert [rows(path) for path in site.folder.glob("a/replaced-*/controller.db")] == [[1, 2]]


async def test_a_living_controller_keeps_its_lease(site: Site) -> None:
    """Even an idle one, and even against an operator."""
    a, b = await site.first(), site.start("b")
    for _ in range(5):
        site.now_s += LEASE_S / 2
        await a.copy()
        assert not await b.activate(promoted=True)


async def test_manual_failover_waits_for_the_operator(site: Site) -> None:
    """A holder that has not promised to stop is not replaced, whatever the standby's own setting is."""
    await site.first(automatic=False)
    b = site.start("b")
    assert not await site.after_lease(b)
    assert await b.activate(promoted=True)
    assert rows(b.file.path) == [1]


async def test_without_the_store_only_a_promoted_manual_holder_starts(site: Site) -> None:
    """Standbys, new controllers and those with automatic failover wait, even for an operator."""
    await site.first(automatic=False)
    assert not await site.start("b", automatic=False).activate()
    for node in site.small.nodes.values():
        await node.stop()
    with pytest.raises(StoreError):
        await site.start("a", automatic=False).activate()
    with pytest.raises(StoreError):
        await site.start("a", automatic=False).activate(promoted=True)
    assert await site.start("a", automatic=False).activate(promoted=True, keep_local=True)
    for one in (site.start("a"), site.start("b", automatic=False), site.start("new", automatic=False)):
        with pytest.raises(StoreError):
            await one.activate(promoted=True, keep_local=True)


async def test_a_holder_counts_as_alive_once_it_renews(site: Site) -> None:
    """A new standby cannot tell a living holder from one that died long ago."""
    a, b = await site.first(automatic=False), site.start("b")
    alive = []
    for renews in (False, False, True, False, False):
        site.now_s += LEASE_S / 2
        if renews:
            await a.copy()
        await b.activate()
        alive.append(b.holder_seen_alive)
    assert alive == [False, False, True, True, False]


@pytest.mark.parametrize("orderly", [False, True])
async def test_a_takeover_after_a_crash_holds_destructive_tasks(site: Site, orderly: bool) -> None:
    """Other tasks go on, and so do all after an orderly stop."""
    a, b = await site.first(), site.start("b")
    engine = open_engine(sqlite_url(a.file.path))
    with engine.begin() as connection:
        TASKS.metadata.create_all(connection)
        for kind in ("revert", "snapshot"):
            tasks.submit(connection, kind, kind, "demo", {}, 0.0)
    engine.dispose()
    await a.copy(release=orderly)
    assert await site.after_lease(b)
    engine = open_engine(sqlite_url(b.file.path))
    with engine.begin() as connection:
        assert [is_held(task) for task in store.all_of(connection, TaskRecord)] == [not orderly, False]
        assert tasks.take(connection, "b", 1e12, 20).kind == ("revert" if orderly else "snapshot")
    engine.dispose()


async def test_of_two_clones_one_is_active(site: Site) -> None:
    """A copy of the whole folder does not make a second holder."""
    a = await site.first()
    shutil.copytree(site.folder / "a", site.folder / "clone")
    assert await site.start("clone").activate()
    add(a, 2)
    with pytest.raises(Replaced):
        await a.copy()


async def test_records_from_before_replication_are_not_dropped(site: Site) -> None:
    """They wait for an operator, who can make them the stored ones."""
    a, old = await site.first(), site.start("old")
    add(old, 7)
    assert not await site.after_lease(old)
    assert await old.activate(promoted=True, keep_local=True)
    await old.copy(release=True)
    assert await a.activate()
    assert rows(a.file.path) == [7]


async def test_a_restored_database_replaces_a_copy_that_has_lost_blocks(site: Site) -> None:
    """The head has survived a loss of disks, and lists a block that the backup has too."""
    a, b = await site.first(), site.start("b")
    add(a, 2, 500_000)
    await a.copy()
    head = await site.stored.head()
    assert await site.stored.is_whole(head)
    await site.stored.discard(head.blocks[2:3])
    assert not await site.stored.is_whole(head)
    b.file.install(a.file.image())
    write_marker(b.file.path, Marker(standby=True, restored=True))
    assert await site.after_lease(b, promoted=True, keep_local=True)
    await b.copy(release=True)
    assert await (c := site.start("c")).activate()
    assert rows(c.file.path) == [1, 2]


async def test_damage_is_not_copied(site: Site) -> None:
    """The stored copy stays good, and comes back when the damaged file is removed."""
    await site.first()
    a = site.start("a")
    data = a.file.path.read_bytes()
    a.file.path.write_bytes(data[:4096] + b"\xff" * (len(data) - 4096))
    with pytest.raises(RingsteadError, match=r"damaged|cannot be read"):
        await a.copy()
    a.file.path.unlink()
    assert await site.start("a").activate()
    assert rows(a.file.path) == [1]


@pytest.mark.slow
async def test_only_changes_are_written(site: Site) -> None:
    """A small change costs a few blocks, and the store holds two copies at most."""
    a = await site.first()
    add(a, 2, 2_000_000)
    await a.copy()
    for number in range(3, 23):
        site.stored.block_count = 0
        add(a, number, 10)
        await a.copy()
        assert 1 <= site.stored.block_count <= 3
    assert len((await site.small.store.list_objects(RESERVED_ACCOUNT, CONTAINER, ListQuery())).items) < 30


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_a_crash_at_any_write_loses_nothing_that_was_copied(site: Site, seed: int) -> None:
    """Whoever continues has a whole database, with all of the last completed copy; a restart loses nothing."""
    draw, active, safe = random.Random(seed), await site.first(), [1]
    for number in range(2, 20):
        add(active, number)
        written, site.stored.writes_left = rows(active.file.path), draw.randint(1, 8)
        with suppress(Unavailable):
            await active.copy()
            safe = written
        following = site.start(draw.choice("abc"))
        with suppress(Unavailable):
            await site.after_lease(following)
        site.stored.writes_left = -1
        assert await site.after_lease(following)
        found = rows(following.file.path)
        assert found == written[: len(found)]
        assert len(found) >= len(written if following.name == active.name else safe)
        active = following


async def test_a_manual_holder_starts_when_most_devices_are_full(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its last renewal reached only the device that had room. It must start, so that images can be deleted."""
    monkeypatch.setattr("storage_node.device.writes.reserve._OF_DELETIONS", ())  # as release 0.3 treats the head
    one = await site.first(automatic=False)
    with full(*site.small.primaries(ObjectName(RESERVED_ACCOUNT, CONTAINER, b"head").key)[1:]):
        site.now_s += LEASE_S
        with pytest.raises(StoreError):
            await one.copy()
        assert await site.start("a", automatic=False).activate()


async def test_a_first_start_needs_its_head_stored(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A controller that is cut off before its first write stands by: a second one would find no head, and start too."""

    async def cut_off(head: Head) -> Head:
        raise Unavailable("too few devices answer")

    one = site.start("a", automatic=False)
    one.file.path.parent.mkdir()
    add(one, 1)
    with monkeypatch.context() as patch:
        patch.setattr(site.stored, "write_head", cut_off)
        with pytest.raises(Unavailable):
            await one.activate()
    assert await one.activate()
    assert not await site.start("b", automatic=False).activate()


@pytest.mark.parametrize("has_own", [False, True])
@pytest.mark.parametrize("copy", ["never made", "lost"])
async def test_a_standby_without_a_copy_needs_keep_local(site: Site, copy: str, has_own: bool) -> None:
    """Promotion alone is refused with advice, whether it would start empty or with an older database of its own."""
    a, b = site.start("a", automatic=False), site.start("b", automatic=False)
    assert await a.activate()
    add(a, 1)
    if has_own:
        add(b, 7)
    assert not await site.after_lease(b)
    async with small_cluster(1, local=False) as emptied:
        if copy == "lost":
            site.stored = Breaking(emptied.store, CLUSTER_KEY)
            b = site.start("b", automatic=False)
        with pytest.raises(NoCopy, match=f"--keep-local` to go on with {'this' if has_own else 'an empty'}"):
            await b.activate(promoted=True)
        assert not await b.activate()
        assert await b.activate(promoted=True, keep_local=True)
    assert b.file.exists == has_own


async def test_after_a_refused_promotion_the_first_controller_goes_on(site: Site) -> None:
    """It still has the lease. Once its database is copied, the standby cannot overwrite that with none."""
    a, b = site.start("a", automatic=False), site.start("b", automatic=False)
    assert await a.activate()
    add(a, 1)
    with pytest.raises(NoCopy, match="Start a again"):
        await site.after_lease(b, promoted=True)
    a = site.start("a", automatic=False)
    assert await a.activate()
    await a.copy(release=True)
    with pytest.raises(RingsteadError, match="no database at"):
        await b.activate(promoted=True, keep_local=True)
    assert await b.activate(promoted=True)
    assert rows(b.file.path) == [1]
