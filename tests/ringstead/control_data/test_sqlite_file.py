"""Databases are copied and installed as files, whatever their size."""

from __future__ import annotations

import sqlite3
import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest

from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.errors import RingsteadError

MIB = 1 << 20


def test_a_database_is_copied_and_installed_without_its_size_in_memory(
    memory_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The copy has the commits that are only in the log, and the limit of images in memory does not apply."""
    monkeypatch.setattr("ringstead.control_data.sqlite_file.IMAGE_BYTES_MAX", MIB)
    source, target = SqliteFile(memory_path / "db"), SqliteFile(memory_path / "new" / "db")
    with closing(sqlite3.connect(source.path, isolation_level=None)) as db, closing(source), closing(target):
        db.executescript(f"PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT randomblob({8 * MIB}) AS data")
        db.execute("INSERT INTO t VALUES (1)")
        tracemalloc.start()
        for _ in range(2):
            with target.draft("test") as image:
                source.copy_to(image)
                target.install_file(image)
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak_bytes < MIB
    assert not list(target.path.parent.glob(".*"))
    with closing(sqlite3.connect(target.path)) as db:
        assert db.execute("SELECT length(data) FROM t").fetchall() == [(8 * MIB,), (1,)]


def test_a_damaged_database_is_not_copied(memory_path: Path) -> None:
    """SQLite checks the copy."""
    file = SqliteFile(memory_path / "db")
    with closing(sqlite3.connect(file.path)) as db:
        db.executescript("CREATE TABLE t AS SELECT zeroblob(50000)")
    data = file.path.read_bytes()
    file.path.write_bytes(data[:4096] + b"\xff" * (len(data) - 4096))
    with closing(file), pytest.raises(RingsteadError, match=r"damaged|malformed"):
        file.copy_to(memory_path / "copy")
