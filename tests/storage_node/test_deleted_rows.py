"""What listings cost does not depend on what was deleted; indexes of the earlier layout are brought to the present one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgpack
import pytest

from storage_node.device.device import Device
from storage_node.device.files import rows
from storage_node.device.files.index import MOVING_KEY, STATE_KEY
from storage_node.device.reads.reader import LocalReader
from storage_node.device.settings import DeviceSettings
from storage_node.device.upkeep.migration import TOMBSTONES_AMONG_ROWS, migrate
from storage_node.device.upkeep.schedule import HIDDEN_MS_MAX, HIDDEN_ROWS_FEW, HIDDEN_ROWS_MAX
from storage_node.wire.operations import FoundRows, ListRows, PutCatalog, PutRow, Row
from tests.storage_node.devices import SMALL, StillClock, drive_all, hash_of, make_device, open_device

CATALOG = (1, hash_of(9), b"/a/c")
LONG = b"long" * 300
ROOMY = DeviceSettings(free_bytes_min=0, free_bytes_min_delete=0, index_map_bytes=1 << 28)


def put(name: bytes, timestamp: int, *, deleted: bool = False) -> PutRow:
    """A row, live or not."""
    return PutRow(1, CATALOG[1], name, timestamp, 0, deleted, not deleted, 10 * (not deleted), b"p")


def names_of(found: object) -> list[bytes]:
    """What a page shows."""
    assert isinstance(found, FoundRows)
    return [item.name if isinstance(item, Row) else item.prefix for item in found.items]


@contextmanager
def counted_rows(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """How many rows the walks and stretches take out of LMDB."""
    met = [0]
    forward, backward, stretch = rows.forward, rows.backward, rows.stretch

    def counting(walk):  # type: ignore[no-untyped-def]
        def counted(*arguments):  # type: ignore[no-untyped-def]
            for item in walk(*arguments):
                met[0] += 1
                yield item

        return counted

    def counted_stretch(*arguments):  # type: ignore[no-untyped-def]
        found = stretch(*arguments)
        met[0] += len(found or ())
        return found

    with monkeypatch.context() as patch:
        patch.setattr(rows, "forward", counting(forward))
        patch.setattr(rows, "backward", counting(backward))
        patch.setattr(rows, "stretch", counted_stretch)
        yield met


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        (ListRows(*CATALOG, limit=1), [b"z/1"]),
        (ListRows(*CATALOG, limit=1, delimiter=b"/"), [b"z/"]),
        (ListRows(*CATALOG, limit=1, end=b"zz", reverse=True), [b"z/2"]),
        (ListRows(*CATALOG, start=b"k0500", limit=1, prefix=b"z"), [b"z/1"]),
    ],
)
def test_a_page_behind_deleted_names_costs_what_it_gives(
    memory_path: Path, monkeypatch: pytest.MonkeyPatch, query: ListRows, wanted: list[bytes]
) -> None:
    """A thousand names that were deleted on either side are not met by a listing of one."""
    device = make_device(memory_path / "d", ROOMY)
    deleted = [b"k%04d" % number for number in range(1000)] + [b"zz%04d" % number for number in range(1000)]
    device.apply([PutCatalog(*CATALOG, 1, {}), put(b"z/1", 2), put(b"z/2", 2), *(put(name, 2) for name in deleted)])
    device.checkpoint()
    device.apply([put(name, 3, deleted=True) for name in deleted])
    device.checkpoint()
    with counted_rows(monkeypatch) as met:
        assert names_of(device.read(query)) == wanted
    assert met[0] <= 4
    assert len(names_of(device.read(ListRows(*CATALOG, deleted=True)))) == len(deleted) + 2
    assert device.check() == []
    device.close()


def test_deleted_names_leave_the_index_soon(memory_path: Path) -> None:
    """Until a checkpoint a listing walks over what was deleted since the last: many make one due, a few after seconds."""
    clock = StillClock()
    device = make_device(memory_path / "d", ROOMY, now=clock)
    names = [b"k%05d" % number for number in range(HIDDEN_ROWS_MAX + HIDDEN_ROWS_FEW)]
    device.apply([PutCatalog(*CATALOG, 1, {}), *(put(name, 2) for name in names)])
    drive_all(device)
    device.checkpoint()
    for few, wait_ms, due in ((HIDDEN_ROWS_FEW, 0, False), (0, HIDDEN_MS_MAX, True), (len(names), 0, True)):
        clock.now += wait_ms
        device.apply([put(name, 3, deleted=True) for name in names[:few]])
        assert device._upkeep._checkpoint_due() is due
        if due:
            device.checkpoint()
    device.close()


def test_a_row_is_either_live_or_a_tombstone(memory_path: Path) -> None:
    """Deleted and written anew, long name or short, across checkpoints: each name is listed once, as it is."""
    device = make_device(memory_path / "d")
    reader = LocalReader(memory_path / "d", settings=SMALL, now_ms=StillClock())
    names = [b"a", LONG, LONG + b"1"]
    device.apply([PutCatalog(*CATALOG, 1, {})])
    for turn in range(2, 10):
        device.apply([put(name, turn, deleted=turn % 2 == 1) for name in names])
        if turn % 3 == 0:
            device.checkpoint()
        for read in (device.read, reader.read):
            assert names_of(read(ListRows(*CATALOG))) == (names if turn % 2 == 0 else [])
            assert names_of(read(ListRows(*CATALOG, deleted=True))) == names
            assert names_of(read(ListRows(*CATALOG, deleted=True, reverse=True))) == names[::-1]
    assert device.check() == []
    reader.close()
    device.close()


def as_version_1(device: Device) -> None:
    """Put a device's index as an earlier version wrote it: tombstones among the live rows."""
    assert device.checkpoint()
    with device._parts.index_env.env.begin(write=True) as txn:
        for key, value in list(txn.cursor()):
            if 0x14 <= key[0] <= 0x16 or 0x1C <= key[0] <= 0x1E:
                txn.delete(key)
                txn.put(rows.row_twin(key), value)
        _, *state = msgpack.unpackb(txn.get(STATE_KEY))
        txn.put(STATE_KEY, msgpack.packb((TOMBSTONES_AMONG_ROWS, *state)))


@pytest.mark.parametrize("piece_rows", [1, 3, 50_000])
def test_an_index_of_the_earlier_layout_is_migrated(memory_path: Path, piece_rows: int) -> None:
    """All rows are what they were, whether it takes one piece or many; so is what was written since the last checkpoint."""
    device = make_device(memory_path / "d")
    names = [b"%02d" % number for number in range(20)] + [LONG, LONG + b"2", LONG + b"3"]
    device.apply([PutCatalog(*CATALOG, 1, {}), *(put(name, 2) for name in names)])
    device.apply([put(name, 3, deleted=True) for name in names[::3]])
    wanted = device.read(ListRows(*CATALOG, deleted=True))
    as_version_1(device)
    env = device._parts.index_env.env
    migrate(env, piece_rows)
    with env.begin() as txn:
        assert txn.get(MOVING_KEY) is None
    device._parts.let_go_of_index()
    assert device.read(ListRows(*CATALOG, deleted=True)) == wanted
    assert names_of(device.read(ListRows(*CATALOG))) == [name for name in names if name not in names[::3]]
    assert device.check() == []
    device.close()


def test_a_migration_that_was_cut_short_goes_on(memory_path: Path) -> None:
    """A device whose process ended between two pieces is whole once it is opened again."""
    device = make_device(memory_path / "d")
    names = [b"%02d" % number for number in range(20)]
    device.apply([PutCatalog(*CATALOG, 1, {}), *(put(name, 2, deleted=True) for name in names)])
    as_version_1(device)
    env, pieces = device._parts.index_env.env, iter(range(3))

    class Dying:
        """LMDB, until the process ends."""

        def begin(self, write: bool = False) -> object:
            if write and next(pieces, None) is None:
                raise KeyboardInterrupt
            return env.begin(write=write)

    with pytest.raises(KeyboardInterrupt):
        migrate(Dying(), 4)  # type: ignore[arg-type]
    device._closed = True
    device._parts.close()
    device = open_device(memory_path / "d")
    assert names_of(device.read(ListRows(*CATALOG, deleted=True))) == names
    assert device.check() == []
    device.close()


@pytest.mark.medium
def test_listing_a_page_and_deleting_it_is_linear(memory_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over a whole container listings meet each name a few times, however many were deleted before it."""
    device = make_device(memory_path / "d", ROOMY)
    count, page = 20_000, 500
    device.apply([PutCatalog(*CATALOG, 1, {}), *(put(b"%06d" % number, 2) for number in range(count))])
    device.checkpoint()
    with counted_rows(monkeypatch) as met:
        while names := names_of(device.read(ListRows(*CATALOG, limit=page))):
            device.apply([put(name, 3, deleted=True) for name in names])
            drive_all(device)
    # A page meets at most HIDDEN_ROWS_MAX names that are still in the index, in each environment.
    assert met[0] <= 2 * (count + count // page * (HIDDEN_ROWS_MAX + 2 * 2048))
    device.close()
