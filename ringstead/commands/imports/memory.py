"""What an import remembers: for each object that it copied, what the source and Ringstead called it.

Problem: an import of days is killed and goes on; weeks later it runs again and should copy what changed, and only that.

Idea: an SQLite file. A note is written before each copy and completed behind it, so after `kill -9` at most the objects
that were on their way are copied again. `compare` decides from these notes.

Rejected: notes in the objects' own metadata, which clients would see; none at all, see `compare`.

Invariants:
- One import uses a file at a time. The kernel releases the lock when the process ends, however it ends.
- After a loss of power the last notes may be missing; then objects count as written by somebody else, and are left alone.
"""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Iterator
from dataclasses import astuple
from pathlib import Path
from typing import Any, Final

from proxy.store.version_names import NULL
from ringstead.commands.imports.compare import Copied, CopiedVersion, Listed
from ringstead.errors import ClusterBusy, RingsteadError, UsageError

_FORMAT: Final = 1
_PAGE: Final = 1000
_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS import (format INTEGER, source TEXT, target TEXT);
CREATE TABLE IF NOT EXISTS buckets (name TEXT PRIMARY KEY, source TEXT) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS objects (
    bucket TEXT, key TEXT, source_etag TEXT, source_modified_s INTEGER, etag TEXT, complete INTEGER,
    PRIMARY KEY (bucket, key)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS versions (
    bucket TEXT, key TEXT, identity TEXT, version_id TEXT, etag TEXT, locks TEXT, PRIMARY KEY (bucket, key, identity)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS settings (
    bucket TEXT, name TEXT, source TEXT, here TEXT, PRIMARY KEY (bucket, name)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS receipts (bucket TEXT, key TEXT, receipt TEXT, PRIMARY KEY (bucket, key, receipt)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS acls (
    bucket TEXT, key TEXT, version_id TEXT, grants TEXT, lost TEXT, PRIMARY KEY (bucket, key, version_id)
) WITHOUT ROWID;
"""


class Memory:
    """The notes on one pair of servers. Threads may share it."""

    def __init__(self, path: Path, source: str, target: str) -> None:
        self._lock = threading.Lock()
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            self._database = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
            self._database.execute("PRAGMA locking_mode = EXCLUSIVE")
            self._database.execute("PRAGMA journal_mode = WAL")
            self._database.execute("PRAGMA synchronous = NORMAL")
            self._database.executescript(_SCHEMA)
            row = self._database.execute("SELECT format, source, target FROM import").fetchone()
            if row is None:
                self._database.execute("INSERT INTO import VALUES (?, ?, ?)", (_FORMAT, source, target))
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF in (
                sqlite3.SQLITE_BUSY,
                sqlite3.SQLITE_LOCKED,
            ):  # the low byte is the kind
                raise ClusterBusy(f"another import is running ({path} is in use)") from error
            raise RingsteadError(f"{path}: {error}") from error
        except sqlite3.DatabaseError as error:
            raise RingsteadError(f"{path} is not the state of an import: {error}") from error
        if row is not None and row != (_FORMAT, source, target):
            raise UsageError(f"{path} is the state of the import from {row[1]} to {row[2]}; name another file")

    def close(self) -> None:
        """Release the file."""
        self._database.close()

    def source_of(self, bucket: str) -> str | None:
        """The bucket at the source that is imported into this one; None if none is yet."""
        row = self._one("SELECT source FROM buckets WHERE name = ?", bucket)
        return None if row is None else str(row[0])

    def begin_bucket(self, bucket: str, source: str, empty: bool) -> None:
        """Note that the import writes to this bucket from now on.

        What it knew of one that was deleted since is forgotten.
        """
        if empty:
            for table in ("objects", "versions", "settings", "receipts", "acls"):
                self._run(f"DELETE FROM {table} WHERE bucket = ?", bucket)
        self._run("INSERT OR REPLACE INTO buckets VALUES (?, ?)", bucket, source)

    def objects(self, bucket: str) -> Iterator[Copied]:
        """All notes on a bucket by key, a page at a time: others may be written meanwhile."""
        last = ""
        while True:
            with self._lock:
                rows = self._database.execute(
                    "SELECT key, source_etag, source_modified_s, etag, complete FROM objects"
                    " WHERE bucket = ? AND key > ? ORDER BY key LIMIT ?",
                    (bucket, last, _PAGE),
                ).fetchall()
            for key, source_etag, modified_s, etag, complete in rows:
                yield Copied(key, source_etag, modified_s, etag, bool(complete))
            if len(rows) < _PAGE:
                return
            last = rows[-1][0]

    def copied(self, bucket: str, key: str) -> Copied | None:
        """The note on one object."""
        statement = "SELECT source_etag, source_modified_s, etag, complete FROM objects WHERE bucket = ? AND key = ?"
        row = self._one(statement, bucket, key)
        return None if row is None else Copied(key, row[0], row[1], row[2], bool(row[3]))

    def begin(self, bucket: str, source: Listed) -> None:
        """This version is about to be copied."""
        self._run(
            "INSERT INTO objects VALUES (?, ?, ?, ?, NULL, 0) ON CONFLICT DO UPDATE"
            " SET source_etag = excluded.source_etag, source_modified_s = excluded.source_modified_s, complete = 0",
            *(bucket, source.key, source.etag, source.modified_s),
        )

    def complete(self, bucket: str, source: Listed, etag: str) -> None:
        """This version is here, under this etag."""
        self._run(
            "INSERT OR REPLACE INTO objects VALUES (?, ?, ?, ?, ?, 1)",
            *(bucket, source.key, source.etag, source.modified_s, etag),
        )

    def forget(self, bucket: str, key: str) -> None:
        """The copy was deleted, like its source."""
        self._run("DELETE FROM objects WHERE bucket = ? AND key = ?", bucket, key)

    def versions(self, bucket: str, key: str) -> list[CopiedVersion]:
        """The notes on the versions of a key."""
        statement = "SELECT identity, version_id, etag, locks FROM versions WHERE bucket = ? AND key = ?"
        with self._lock:
            return [CopiedVersion(*row) for row in self._database.execute(statement, (bucket, key))]

    def note_version(self, bucket: str, key: str, note: CopiedVersion) -> None:
        """This version is in Ringstead, or was deleted there."""
        self._run("INSERT OR REPLACE INTO versions VALUES (?, ?, ?, ?, ?, ?)", bucket, key, *astuple(note))

    def forget_version(self, bucket: str, key: str, identity: str) -> None:
        """The copy of a version was deleted, like its source."""
        self._run("DELETE FROM versions WHERE bucket = ? AND key = ? AND identity = ?", bucket, key, identity)

    def keys(self, bucket: str) -> Iterator[str]:
        """All keys with a note, in order."""
        statement = (
            "SELECT key FROM objects WHERE bucket = :bucket AND key > :last"
            " UNION SELECT key FROM versions WHERE bucket = :bucket AND key > :last ORDER BY key LIMIT :count"
        )
        rows = [("",)]
        while rows:
            with self._lock:
                rows = self._database.execute(
                    statement, {"bucket": bucket, "last": rows[-1][0], "count": _PAGE}
                ).fetchall()
            yield from (key for (key,) in rows)

    def has_used(self, bucket: str, key: str, receipt: str) -> bool:
        """Whether this deletion by a lifecycle rule was undone before."""
        statement = "SELECT 1 FROM receipts WHERE bucket = ? AND key = ? AND receipt = ?"
        return self._one(statement, bucket, key, receipt) is not None

    def reopen(self, bucket: str, key: str, identity: str, receipt: str) -> None:
        """An object, or the version of this identity, counts as not copied yet. Then its receipt, if any, is used up."""
        if not identity or identity.startswith(NULL):
            self._run("UPDATE objects SET complete = 0 WHERE bucket = ? AND key = ?", bucket, key)
        self.forget_version(bucket, key, identity)
        if receipt:
            self._run("INSERT OR IGNORE INTO receipts VALUES (?, ?, ?)", bucket, key, receipt)

    def acl(self, bucket: str, key: str, version_id: str) -> tuple[str, str] | None:
        """The grants that a copy got, and what it could not get; None if its source was not asked yet."""
        statement = "SELECT grants, lost FROM acls WHERE bucket = ? AND key = ? AND version_id = ?"
        row = self._one(statement, bucket, key, version_id)
        return None if row is None else (row[0], row[1])

    def note_acl(self, bucket: str, key: str, version_id: str, grants: str, lost: str) -> None:
        """An object's ACL was copied."""
        self._run("INSERT OR REPLACE INTO acls VALUES (?, ?, ?, ?, ?)", bucket, key, version_id, grants, lost)

    def forget_acl(self, bucket: str, key: str, version_id: str) -> None:
        """A new copy, which is private, is about to be written."""
        self._run("DELETE FROM acls WHERE bucket = ? AND key = ? AND version_id = ?", bucket, key, version_id)

    def setting(self, bucket: str, name: str) -> tuple[str, str] | None:
        """A setting at the source and in Ringstead, when it was last copied."""
        row = self._one("SELECT source, here FROM settings WHERE bucket = ? AND name = ?", bucket, name)
        return None if row is None else (row[0], row[1])

    def note_setting(self, bucket: str, name: str, source: str, here: str) -> None:
        """A setting was copied."""
        self._run("INSERT OR REPLACE INTO settings VALUES (?, ?, ?, ?)", bucket, name, source, here)

    def _run(self, statement: str, *values: object) -> None:
        with self._lock:
            self._database.execute(statement, values)

    def _one(self, statement: str, *values: object) -> Any:
        with self._lock:
            return self._database.execute(statement, values).fetchone()
