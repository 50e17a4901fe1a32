"""The promises of `Storage`, on a shared directory, on the ring, on real tgt and on real Ceph."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from scheduler.drivers.hypervisor import Gone, TryAgain, WrongState
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.libvirt.agent.disks import volumes
from scheduler.libvirt.agent.servers import backups, snapshots
from scheduler.libvirt.agent.storage.content import Content
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.network import NetworkStorage
from scheduler.libvirt.agent.storage.ring import RingStorage
from scheduler.libvirt.calls.backups import SnapshotTogether, WantedSnapshot
from scheduler.libvirt.calls.disks import MakeDisk, SnapshotDisk
from scheduler.libvirt.calls.ring import SnapshotRingDisk
from tests.scheduler.libvirt.agent.storage.kinds import MIB, Site, added, content, ring, write
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Ceph, Tgt, needs_tgt

pytestmark = pytest.mark.cluster


@dataclass
class Backend:
    """`new` makes an empty storage, unless it is the ring; `leftovers` lists what a catalog does not know."""

    new: Callable[[Path], StorageSpec] | None
    leftovers: Callable[[StorageSpec], list[str]] = lambda spec: []


@pytest.fixture(
    scope="module",
    params=[
        "directory",
        "ring",
        pytest.param("iscsi", marks=needs_tgt),
        pytest.param("iscsi-4096", marks=[full_size_only, needs_tgt]),
        pytest.param("ceph", marks=full_size_only),
    ],
)
def backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    if request.param == "directory":
        yield Backend(
            lambda folder: StorageSpec("nfs", StorageKind.SHARED, path=str(folder)),
            lambda spec: [path.name for path in Path(spec.path, "layers").iterdir()],
        )
    elif request.param == "ring":
        yield Backend(None)
    elif request.param == "ceph":
        with Ceph() as ceph:
            yield Backend(lambda folder: ceph.new_pool(), lambda spec: ceph.contents(spec.ceph_pool))
    else:
        with Tgt() as tgt:
            yield Backend(lambda folder: tgt.new_lun(256 * MIB, block_bytes=4096 if "4096" in request.param else 512))


@pytest.fixture
async def site(backend: Backend, tmp_path: Path) -> AsyncIterator[Site]:
    """Deleting all disks afterwards gives all space back."""
    (tmp_path / "export").mkdir()
    async with ring(tmp_path) if backend.new is None else added(tmp_path, backend.new(tmp_path / "export")) as made:
        yield made
        storage = made.open()
        for disk in (await storage.report()).disks:
            await storage.delete(disk.disk_id)
        if isinstance(storage, NetworkStorage):
            await storage.maintain()
            assert (await storage._catalog()).places == []
        assert backend.leftovers(made.definition.spec) == []


async def test_a_new_disk_is_unfinished_and_reads_as_zeros(site: Site) -> None:
    """Also where a deleted disk had data, and for another host."""
    here, there = site.open("a"), site.open("b")
    await site.make(here, "old", 1, 2, 3)
    await here.delete("old")
    await here.delete("old")
    await here.create(record := site.record("new", 3))
    assert await there.find("new") == replace(record, unfinished=True)
    assert await content(there, "new") == [0, 0, 0]
    report = await there.report()
    assert ([disk.disk_id for disk in report.disks], report.problem) == (["new"], "")
    assert (report.facts.uuid, report.facts.shared) == (site.definition.sr, True)
    assert (report.facts.size_bytes > 0) is not isinstance(there, RingStorage)
    with pytest.raises(TryAgain):
        await there.create(site.record("new", 1))


async def test_changes_from_several_hosts_at_once_all_count_once(site: Site) -> None:
    """A change that raises, and one of a missing disk, write nothing."""
    storages = [site.open(name) for name in "abc"]
    await site.make(storages[0], "d", 0)

    async def count(storage: Any, name: str) -> None:
        for _ in range(8):
            await storage.change("d", lambda disk: replace(disk, name=name, epoch=disk.epoch + 1))

    def refuse(disk: Any) -> Any:
        raise WrongState("no")

    async with trio.open_nursery() as nursery:
        for storage, name in zip(storages, "abc", strict=True):
            nursery.start_soon(count, storage, name)
    with pytest.raises(WrongState):
        await storages[0].change("d", refuse)
    with pytest.raises(Gone):
        await storages[0].change("missing", lambda disk: disk)
    assert (await storages[1].find("d")).epoch == 24


async def test_growth_keeps_the_content_and_the_neighbours(site: Site) -> None:
    """The first disk has another right behind it, and the second has room."""
    storage = site.open()
    first, second = await site.make(storage, "first", 1, 2), await site.make(storage, "second", 3)
    second = await storage.change("second", lambda disk: replace(disk, holder=site.host("a").uuid))
    await storage.grow(second, 3 * MIB, None)
    await storage.grow(first, 12 * MIB, None)
    assert await content(storage, "first") == [1, 2] + [0] * 10
    await write(storage, "first", *[4] * 12)
    assert await content(storage, "second") == [3, 0, 0]


async def test_snapshots_survive_writes_reverts_and_their_disk(site: Site) -> None:
    """A revert brings the size back too, and keeps later snapshots."""
    storage = site.open()
    disk = await site.make(storage, "d", 1, 0)
    await storage.snapshot(disk, early := site.record("early", 2, snapshot_of="d"), None)
    await storage.grow(disk, 3 * MIB, None)
    await write(storage, "d", 2, 2, 2)
    await storage.snapshot(disk := await storage.find("d"), site.record("late", 3, snapshot_of="d"), None)
    await storage.snapshot(disk, early, None)
    await storage.revert(disk, early)
    assert await content(storage, "d") == [1, 0]
    await write(storage, "d", 3)
    await storage.delete("d")
    assert [await content(storage, each) for each in ("early", "late")] == [[1, 0], [2, 2, 2]]


async def test_a_replacement_takes_the_id_and_the_place(site: Site) -> None:
    """It can be repeated, and a disk that another host has taken is not overwritten by a revert."""
    storage = site.open()
    old, new = await site.make(storage, "d", 1), await site.make(storage, "new", 2, 2)
    await storage.snapshot(old, snapshot := site.record("s", 1, snapshot_of="d"), None)
    other = site.host("b").uuid
    held = await site.open("b").change("d", lambda disk: replace(disk, holder=other, attached_to="server"))
    with pytest.raises(TryAgain):
        await storage.revert(old, snapshot)
    for _ in range(2):
        await storage.replace("d", "new")
    assert await storage.find("d") == replace(held, uuid=new.uuid, size_bytes=2 * MIB)
    await storage.replace("renamed", "d")
    assert [await content(storage, each) for each in ("renamed", "d", "new", "s")] == [[2, 2], None, None, [1]]


@pytest.mark.parametrize("stall", ["before deleting", "before filling"])
async def test_a_stalled_creation_leaves_the_disk_that_another_host_has_made(site: Site, stall: str) -> None:
    """The repetition through another host has finished meanwhile, and a guest has written to the disk."""
    host, here, there = site.host("a"), site.open("a"), site.open("b")
    host.storages[here.uuid] = here
    delete, create = here.delete, here.create

    async def overtake() -> None:
        await there.delete("d")
        await site.make(there, "d", 2)

    async def late_delete(*given: Any) -> None:
        await overtake()
        await delete(*given)

    async def create_and_stall(disk: Any, **options: Any) -> None:
        await create(disk, **options)
        await overtake()

    async def extents() -> AsyncIterator[tuple[int, bytes]]:
        yield 0, b"\1" * MIB

    if stall == "before deleting":
        await there.create(site.record("d", 1))
        here.delete = late_delete
        making = volumes.make_disk(host, MakeDisk(site.record("d", 1)), SimpleNamespace(progress=print))
    else:
        here.create = create_and_stall
        making = volumes.make_filled(here, site.record("d", 1), Content(MIB, MIB, extents()), print)
    with pytest.raises(TryAgain):
        await making
    assert await content(there, "d") == [2]


@pytest.mark.parametrize("is_backup", [False, True])
async def test_a_stalled_snapshot_leaves_the_one_that_another_host_has_taken(site: Site, is_backup: bool) -> None:
    """The repetition through another host was acknowledged meanwhile, so the first call must not clean it up."""
    host, here, there = site.host("a"), site.open("a"), site.open("b")
    host.storages[here.uuid] = here
    disk = await site.make(here, "d", 1)
    record = getattr(here, last_step := {Directory: "push", RingStorage: "call"}.get(type(here), "_commit"))

    async def record_late(*given: Any, **named: Any) -> Any:
        if last_step != "call" or isinstance(given[0], SnapshotRingDisk):
            await there.snapshot(disk, site.record("s", 1, snapshot_of="d"), None)
        return await record(*given, **named)

    setattr(here, last_step, record_late)
    if is_backup:
        taking = backups.snapshot_together(host, SnapshotTogether((WantedSnapshot(here.uuid, "d", "s", "s"),)), None)
    else:
        taking = snapshots.snapshot_disk(host, SnapshotDisk(here.uuid, "d", "s", "s"), None)
    with pytest.raises(TryAgain):
        await taking
    assert await content(there, "s") == [1]


async def test_a_disk_that_was_taken_since_the_caller_looked_is_not_replaced(site: Site) -> None:
    """Its space would go to other disks while a guest writes to it."""
    storage = site.open()
    seen, _ = await site.make(storage, "d", 0), await site.make(storage, "new", 0)
    held = await storage.change("d", lambda disk: replace(disk, holder=site.host("b").uuid))
    with pytest.raises(TryAgain):
        await storage.replace("d", "new", seen)
    assert await storage.find("d") == held


class Crash(BaseException):
    """The agent was killed."""


def crash_at(storage: Any, step: int) -> None:
    """Steps are the moments before and after each change of the records. After the crash, none succeeds."""
    steps = itertools.count()

    def pass_step() -> None:
        if next(steps) >= step:
            raise Crash

    if isinstance(storage, Directory):
        commit = storage.folder.commit
        storage.folder.commit = lambda *given, **named: (pass_step(), commit(*given, **named), pass_step())
        return
    store = getattr(storage, name := "call" if isinstance(storage, RingStorage) else "_store")

    async def crashing(*given: Any) -> Any:
        pass_step()
        stored = await store(*given)
        pass_step()
        return stored

    setattr(storage, name, crashing)


async def _create(site: Site, storage: Any) -> None:
    if await storage.find("d") is None:
        await storage.create(site.record("d", 2))


async def _snapshot(site: Site, storage: Any) -> None:
    await storage.snapshot(await storage.find("other"), site.record("d", 2, snapshot_of="other"), None)


async def _grow(site: Site, storage: Any) -> None:
    await storage.grow(await storage.find("d"), 8 * MIB, None)


async def _revert(site: Site, storage: Any) -> None:
    await storage.revert(await storage.find("d"), await storage.find("kept"))


async def _replace(site: Site, storage: Any) -> None:
    await storage.replace("d", "new")


async def _delete(site: Site, storage: Any) -> None:
    await storage.delete("d")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operation", "before", "after"),
    [
        (_create, None, [0, 0]),
        pytest.param(_snapshot, None, [7, 7], marks=full_size_only),
        pytest.param(_grow, [1], [1] + [0] * 7, marks=full_size_only),
        pytest.param(_revert, [1], [7, 7], marks=full_size_only),
        pytest.param(_replace, [1], [5, 5], marks=full_size_only),
        (_delete, [1], None),
    ],
)
async def test_a_crash_leaves_the_old_disk_or_the_new(site: Site, operation: Any, before: Any, after: Any) -> None:
    """At every step. A repetition finishes the work, and other disks stay as they are."""
    storage = site.open()
    other = await site.make(storage, "other", 7, 7)
    await storage.snapshot(other, site.record("kept", 2, snapshot_of="other"), None)
    for step in itertools.count():
        await storage.delete("d")
        if before is not None:
            await site.make(storage, "d", *before)
            await site.make(storage, "new", 5, 5)
        crash_at(dying := site.open(), step)
        has_crashed = True
        with suppress(Crash):
            await operation(site, dying)
            has_crashed = False
        storage = site.open()
        if isinstance(storage, NetworkStorage):
            await dying.close()
            await storage.maintain()
        assert await content(storage, "d") in (before, after), step
        await operation(site, storage)
        assert await content(storage, "d") == after, step
        await storage.delete("new")
        if not has_crashed:
            break
    assert step >= 2
    assert [await content(storage, each) for each in ("other", "kept")] == [[7, 7]] * 2
