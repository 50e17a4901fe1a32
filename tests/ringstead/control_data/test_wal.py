"""SQLite's write-ahead log, as real transactions leave it."""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.wal import read_changes


@pytest.fixture
def opened(memory_path: Path) -> Iterator[tuple[sqlite3.Connection, SqliteFile]]:
    with (
        closing(SqliteFile(memory_path / "db")) as file,
        closing(sqlite3.connect(file.path, isolation_level=None)) as db,
    ):
        db.executescript("PRAGMA journal_mode = WAL; PRAGMA cache_size = 2; CREATE TABLE t (n PRIMARY KEY, data)")
        yield db, file


def rows_of(image: bytearray) -> list[tuple[int, bytes]]:
    with closing(sqlite3.connect(":memory:")) as db:
        db.deserialize(image[:18] + b"\x01\x01" + image[20:])
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return db.execute("SELECT * FROM t").fetchall()


@pytest.mark.parametrize("seed", range(3))
def test_the_changes_keep_an_image_equal_to_the_database(opened, seed: int) -> None:
    """That holds through growth, vacuums, new logs, and open or rolled back transactions that spilled into the log."""
    (db, file), draw, image, position, from_log = opened, random.Random(seed), bytearray(), None, 0
    db.execute("PRAGMA wal_autocheckpoint = 100")
    for _ in range(100):
        committed = db.execute("SELECT * FROM t").fetchall()
        db.execute("BEGIN")
        db.execute("REPLACE INTO t VALUES (?, ?)", (draw.randrange(8), draw.randbytes(draw.choice((9, 60_000)))))
        if position and (found := read_changes(file.path, position)):
            found[0].apply(image)
            position, from_log = found[1], from_log + 1
        else:
            image[:], position = file.image_with_position()
        assert rows_of(image) == committed
        db.execute(draw.choice(("COMMIT", "COMMIT", "ROLLBACK")))
        if draw.random() < 0.1:
            db.execute(draw.choice(("VACUUM", "PRAGMA wal_checkpoint(TRUNCATE)")))
    assert 50 < from_log < 99


def test_a_half_written_commit_is_left_out(opened) -> None:
    """The frame's header is there, and its page is not yet."""
    db, file = opened
    _, position = file.image_with_position()
    db.execute("INSERT INTO t VALUES (1, 1)")
    with open(f"{file.path}-wal", "r+b") as log:
        log.seek(-100, 2)
        log.write(b"old")
    assert read_changes(file.path, position) == ((0, []), position)
