"""What only a LUN has: foreign data, a label that can be damaged, and extents that are reused."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.hypervisor import NextSr, Refused, TryAgain
from scheduler.libvirt.agent.storage import network
from scheduler.libvirt.agent.storage.catalog import Place
from scheduler.libvirt.agent.storage.iscsi import storage as iscsi
from scheduler.libvirt.agent.storage.iscsi.extents import disk_bytes, extent_bytes, gaps
from tests.scheduler.libvirt.agent.storage.kinds import MIB, added, connected, content, write
from tests.support.storage_servers import Tgt, needs_tgt

pytestmark = [pytest.mark.cluster, needs_tgt]

LUN_BYTES = 256 * MIB


@pytest.fixture(scope="module")
def tgt() -> Iterator[Tgt]:
    with Tgt() as made:
        yield made


def read(path: Path, place: Place) -> bytes:
    with path.open("rb") as file:
        file.seek(place.offset)
        return file.read(place.length)


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


@pytest.mark.parametrize("offset", [510, 1080, 64 << 10, 100 * MIB, LUN_BYTES - 512])
async def test_a_lun_with_foreign_data_is_not_taken(tgt: Tgt, tmp_path: Path, offset: int) -> None:
    """Where a partition table, ext4, btrfs, a file and RAID leave their marks. Nothing is written."""
    spec = tgt.new_lun(LUN_BYTES)
    overwrite(path := tgt.file(spec.lun), offset, b"x")
    before = path.stat()
    with pytest.raises(Refused, match="is not empty"):
        async with added(tmp_path, spec):
            pass
    assert (path.stat().st_mtime_ns, path.stat().st_blocks) == (before.st_mtime_ns, before.st_blocks)


@pytest.mark.parametrize(
    ("change", "reason"),
    [({"lun": 200}, "LOGICAL_UNIT_NOT_SUPPORTED"), ({"target": "iqn.2001-04.com.example:no"}, "Target not found")],
)
async def test_a_wrong_address_is_named(tgt: Tgt, tmp_path: Path, change: dict[str, object], reason: str) -> None:
    """With the target's own reason."""
    with pytest.raises(NextSr, match=reason):
        async with added(tmp_path, replace(tgt.new_lun(LUN_BYTES), **change)):
            pass


async def test_a_damaged_label_stops_all_writes_until_it_is_repaired(tgt: Tgt, tmp_path: Path) -> None:
    """Adding the LUN again does not format it either."""
    async with added(tmp_path, spec := tgt.new_lun(LUN_BYTES)) as site:
        await site.make(storage := site.open(), "d", 1)
        overwrite(tgt.file(spec.lun), 0, bytes(512))
        assert "--repair" in (await storage.report()).problem
        for refused in (storage.delete("d"), site.probe(is_first=True)):
            with pytest.raises(Refused, match="is damaged"):
                await refused
        assert await site.probe(repair=True) == storage.uuid
        assert await content(storage, "d") == [1]


async def test_an_extent_that_a_host_has_open_goes_to_no_other_disk(tgt: Tgt, tmp_path: Path) -> None:
    """Another host deletes the disk, and the first one goes on writing to it."""
    async with added(tmp_path, tgt.new_lun(LUN_BYTES)) as site:
        here, there = site.open("a"), site.open("b")
        await here.create(site.record("old", 1))
        async with connected(here, "old", writable=True) as stalled:
            await there.delete("old")
            await there.maintain()
            await site.make(there, "new", 2)
            await stalled.write(0, b"\1" * MIB)
            await stalled.flush()
        assert await content(there, "new") == [2]


@pytest.mark.parametrize("operation", ["snapshot", "grow"])
async def test_a_copy_of_a_disk_that_another_host_used_meanwhile_is_dropped(
    tgt: Tgt, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    """It would be a torn snapshot, or a grown disk without those writes. The record reads as before by then."""
    async with added(tmp_path, tgt.new_lun(LUN_BYTES)) as site:
        here, there, fill = site.open("a"), site.open("b"), network.fill
        disk = await site.make(here, "d", 0)
        await site.make(here, "neighbour", 0)

        async def fill_and_use(*given) -> None:
            await fill(*given)
            await there.change("d", lambda found: replace(found, holder="b"))
            await write(there, "d", 2)
            await there.change("d", lambda found: replace(found, holder=""))

        monkeypatch.setattr(network, "fill", fill_and_use)
        wanted = site.record("s", 1, snapshot_of="d") if operation == "snapshot" else 8 * MIB
        with pytest.raises(TryAgain):
            await getattr(here, operation)(disk, wanted, None)
        assert [await content(here, each) for each in ("d", "s")] == [[2], None]


async def test_growth_does_not_write_to_an_image_that_another_host_can_open(tgt: Tgt, tmp_path: Path) -> None:
    """The disk is detached, and there is room behind it."""
    async with added(tmp_path, spec := tgt.new_lun(LUN_BYTES)) as site:
        here, there = site.open("a"), site.open("b")
        disk = await site.make(here, "d", 1)
        async with there.kept(disk):
            place = (await there._entry(disk)).place
            before = read(tgt.file(spec.lun), place)
            await here.grow(disk, 2 * MIB, None)
            assert hash(read(tgt.file(spec.lun), place)) == hash(before)
        assert await content(there, "d") == [1, 0]


async def test_an_extent_is_erased_before_it_is_free(tgt: Tgt, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In several rounds, by the last host that has it open. Its neighbour stays as it is."""
    monkeypatch.setattr(iscsi, "ERASE_BYTES_MAX", 4 * MIB)
    async with added(tmp_path, spec := tgt.new_lun(LUN_BYTES)) as site:
        here, there = site.open("a"), site.open("b")
        disk = await site.make(here, "d", 1, 2)
        await site.make(here, "neighbour", 3)
        place = (await here._entry(disk)).place
        overwrite(path := tgt.file(spec.lun), place.offset + place.length - 1, b"x")
        async with there.kept(disk):
            await here.delete("d")
            assert read(path, place).count(2) >= MIB
        assert [each.place for each in (await here._catalog()).spares] == [Place(place.offset, 3 * MIB)]
        await there.maintain()
        assert (read(path, place).count(0), (await here._catalog()).spares) == (place.length, ())
        assert await content(here, "neighbour") == [3]


async def test_a_restarted_target_is_used_again(tgt: Tgt, tmp_path: Path) -> None:
    """Meanwhile the storage has a problem, and never looks empty."""
    async with added(tmp_path, tgt.new_lun(LUN_BYTES)) as site:
        await site.make(storage := site.open(), "d", 0)
        tgt.kill()
        assert "Connection refused" in (await storage.report()).problem
        with pytest.raises(NextSr):
            await storage.find("d")
        tgt.start()
        assert [disk.disk_id for disk in (await storage.report()).disks] == ["d"]


@given(st.lists(st.builds(Place, st.integers(0, 40), st.integers(1, 9))), st.integers(0, 10), st.integers(10, 40))
def test_gaps_are_exactly_what_is_not_taken(taken: list[Place], start: int, end: int) -> None:
    """Also where extents overlap, or lie beyond the end of a LUN that has shrunk."""

    def cells(places: list[Place]) -> list[int]:
        return [cell for place in places for cell in range(place.offset, place.offset + place.length)]

    assert cells(gaps(taken, start, end)) == sorted(set(range(start, end)) - set(cells(taken)))


@given(st.integers(5 * MIB, 1 << 45))
def test_the_space_that_is_reported_can_be_used(length: int) -> None:
    """A disk of the size that a gap is said to hold fits into it."""
    assert extent_bytes(disk_bytes(length)) <= length
