"""PutRows, GetRows, and the pending rows that a device hides from listings."""

from __future__ import annotations

from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import (
    PENDING_PREFIX,
    DeleteCatalog,
    GetRows,
    ListRows,
    PutCatalog,
    PutRows,
    Row,
    Status,
)
from tests.storage_node.devices import SMALL, StillClock, die, hash_of, make_device, open_device

CATALOG = (1, hash_of(9), b"/a/c")
LIVE = Row(b"a", 5, 0, False, 1, 10, b"p")
LONG = Row(b"b" * 1024, 5, 0, False, 1, 20, b"q")
DELETED = Row(b"c", 5, 0, True, 0, 0, b"")
PENDING = Row(PENDING_PREFIX + b"writer", 6, 2, False, 0, 0, b"entries")
CREATE = PutCatalog(*CATALOG, 1, {})


def put(*rows: Row) -> PutRows:
    return PutRows(*CATALOG[:2], rows)


@pytest.mark.parametrize("checkpoint", [False, True])
def test_pending_rows_survive_a_crash_and_stay_hidden(memory_path: Path, checkpoint: bool) -> None:
    """Only their own prefix and the replicator's listing show them, from the device and from a reader alike."""
    device = make_device(memory_path / "d")
    device.apply([CREATE, put(LIVE, LONG, DELETED, PENDING)])
    if checkpoint:
        device.checkpoint()
    die(device)
    with (
        closing(open_device(memory_path / "d")) as device,
        closing(LocalReader(memory_path / "d", settings=SMALL, now_ms=StillClock())) as reader,
    ):
        assert device.check(deep=True) == []
        for read, reverse, delimiter in product((device.read, reader.read), (False, True), (b"", b"/")):
            question = ListRows(*CATALOG, delimiter=delimiter, limit=2, reverse=reverse)
            page = read(question)
            assert (list(page.items), page.truncated) == (sorted((LIVE, LONG), reverse=reverse), False)
            assert (page.catalog.object_count, page.catalog.size_bytes) == (2, 30)
            for bounds in ({"prefix": b"\xff"}, {"prefix": PENDING.name}, {"start": PENDING.name}):
                assert not read(question._replace(**bounds)).items
        for read in (device.read, reader.read):
            assert read(ListRows(*CATALOG, prefix=PENDING_PREFIX)).items == (PENDING,)
            assert read(ListRows(*CATALOG, deleted=True)).items == (LIVE, LONG, DELETED, PENDING)
            assert read(GetRows(*CATALOG, (b"c", b"", b"missing", LONG.name))).items == (DELETED, LONG)


def test_the_last_row_gives_the_answer(memory_path: Path) -> None:
    """An overtaken row does not end the operation, and a refused one does."""
    with closing(make_device(memory_path / "d")) as device:
        assert device.read(GetRows(*CATALOG, (b"a",))).status == Status.MISSING
        for operation, status in (
            (put(PENDING), Status.NO_CATALOG),
            (CREATE, Status.APPLIED),
            (put(PENDING), Status.APPLIED),
            (DeleteCatalog(*CATALOG, 9), Status.NOT_EMPTY),
            (put(LIVE, PENDING), Status.NEWER),
            (put(LIVE, DELETED), Status.APPLIED),
            (put(LIVE._replace(timestamp=0), LONG), Status.REFUSED),
        ):
            assert device.apply([operation])[0].status == status
        assert device.read(ListRows(*CATALOG, deleted=True)).items == (LIVE, DELETED, PENDING)
