"""Snapshots of a database in use, as real transactions leave its file and its write-ahead log."""

from __future__ import annotations

import io
import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ringstead.control_data.snapshots import Snapshots
from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.errors import RingsteadError

BLOCK_BYTES = 3 * 4096


class CountingFile(SqliteFile):
    read_bytes = check_count = 0

    def read(self, offset: int, size_bytes: int) -> bytes:
        self.read_bytes += size_bytes
        return super().read(offset, size_bytes)

    def check(self) -> None:
        self.check_count += 1
        super().check()


class Copy:
    """A database with a table, and an image that follows it as the store's copy does."""

    def __init__(self, file: CountingFile, db: sqlite3.Connection) -> None:
        self.file, self.db, self.snapshots = file, db, Snapshots(file, BLOCK_BYTES)
        self.blocks: dict[bytes, bytes] = {}
        self.image = io.BytesIO()

    def take_image(self, meanwhile: str = "") -> None:
        try:
            digests = self.snapshots.begin_image()
            if meanwhile:
                self.db.executescript(meanwhile)
            new = [number for number, digest in enumerate(digests) if digest not in self.blocks]
            self.blocks |= zip((digests[number] for number in new), self.snapshots.blocks(new), strict=True)
        finally:
            self.snapshots.end()
        self.image = io.BytesIO(b"".join(self.blocks[digest] for digest in digests))

    def follow(self) -> bool:
        if changes := self.snapshots.changes(1000):
            changes.write_to(self.image)
        return changes is not None

    def rows(self) -> list[tuple[int, bytes]]:
        image = self.image.getvalue()
        with closing(sqlite3.connect(":memory:")) as db:
            db.deserialize(image[:18] + b"\x01\x01" + image[20:])
            assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            return db.execute("SELECT * FROM t").fetchall()


@pytest.fixture
def copy(memory_path: Path, request: pytest.FixtureRequest) -> Iterator[Copy]:
    with (
        closing(CountingFile(memory_path / "db")) as file,
        closing(sqlite3.connect(file.path, isolation_level=None)) as db,
    ):
        db.executescript(
            f"PRAGMA page_size = {getattr(request, 'param', 4096)}; PRAGMA auto_vacuum = INCREMENTAL;"
            "PRAGMA journal_mode = WAL; PRAGMA cache_size = 2; CREATE TABLE t (n PRIMARY KEY, data)"
        )
        yield Copy(file, db)


@pytest.mark.parametrize("copy", [1024, 4096, 8192], indirect=True)
@pytest.mark.parametrize("seed", range(3))
def test_changes_and_images_equal_the_database(copy: Copy, seed: int) -> None:
    """That holds through growth, vacuums, new and cut logs, and transactions that spilled into the log unfinished."""
    db, draw, from_log = copy.db, random.Random(seed), 0
    db.executescript(f"PRAGMA wal_autocheckpoint = 60; PRAGMA secure_delete = {seed % 2}")
    db.execute("PRAGMA journal_size_limit = 280001")
    for _ in range(200):
        committed = db.execute("SELECT * FROM t").fetchall()
        db.execute("BEGIN")
        db.execute("REPLACE INTO t VALUES (?, ?)", (draw.randrange(8), draw.randbytes(draw.choice((9, 60_000)))))
        if draw.random() < 0.7:
            if draw.random() < 0.8 and copy.follow():
                from_log += 1
            else:
                copy.take_image()
            assert copy.rows() == committed
        db.execute(draw.choice(("COMMIT", "COMMIT", "ROLLBACK")))
        if draw.random() < 0.2:
            upkeep = ("VACUUM", "PRAGMA wal_checkpoint(TRUNCATE)", "PRAGMA wal_checkpoint", "PRAGMA incremental_vacuum")
            db.executescript(draw.choice(upkeep))
    assert from_log > 40


@pytest.mark.parametrize("is_checkpointed", [False, True])
def test_an_image_is_of_one_moment(copy: Copy, is_checkpointed: bool) -> None:
    """Writers and checkpoints go on while its blocks are read, and may start a new log."""
    copy.db.execute("INSERT INTO t VALUES (1, randomblob(100000))")
    before = copy.db.execute("SELECT * FROM t").fetchall()
    if is_checkpointed:
        copy.db.execute("PRAGMA wal_checkpoint")
    copy.take_image("UPDATE t SET data = randomblob(200000); PRAGMA wal_checkpoint;" * 3)
    assert copy.rows() == before
    copy.take_image()
    assert copy.rows() == copy.db.execute("SELECT * FROM t").fetchall()


def test_a_small_change_reads_little_of_a_large_database(copy: Copy) -> None:
    """That also holds when SQLite has started a new log before the end of the last one was read."""
    copy.db.execute("INSERT INTO t VALUES (0, randomblob(2000000))")
    copy.db.executescript("DELETE FROM t WHERE n = 0; INSERT INTO t VALUES (0, randomblob(2000000))")
    copy.db.execute("INSERT INTO t VALUES (1, 1)")
    copy.take_image()
    copy.db.execute("PRAGMA wal_autocheckpoint = 50")
    for number in range(2, 200, 2):
        copy.file.read_bytes = 0
        copy.db.executemany("INSERT INTO t VALUES (?, 1)", [(number,), (number + 1,)])
        copy.take_image()
        assert copy.file.read_bytes <= 10 * BLOCK_BYTES
    assert (copy.file.check_count, len(copy.rows())) == (1, 200)


def test_damage_beside_a_changed_page_is_not_copied(copy: Copy) -> None:
    """The log does not know of it, and SQLite has the good page in its cache."""
    copy.db.executescript("CREATE TABLE other (n); PRAGMA wal_checkpoint(TRUNCATE); INSERT INTO t VALUES (1, 1)")
    copy.take_image()
    (page,) = copy.db.execute("SELECT rootpage FROM sqlite_master WHERE name = 'other'").fetchone()
    with open(copy.file.path, "r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(b"\xff" * 4096)
    copy.db.execute("INSERT INTO t VALUES (2, 2)")
    with pytest.raises(RingsteadError, match=r"damaged|malformed"):
        copy.take_image()


def test_a_half_written_commit_is_left_out(copy: Copy) -> None:
    """The frame's header is there, and its page is not yet."""
    copy.take_image()
    copy.db.execute("INSERT INTO t VALUES (1, 1)")
    with open(f"{copy.file.path}-wal", "r+b") as log:
        log.seek(-100, 2)
        log.write(b"old")
    assert copy.follow()
    assert copy.rows() == []
