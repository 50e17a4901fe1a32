"""A SQLite database, copied while it is in use, and put in place of another. Everything here blocks.

A copy is called an *image*. It is a file, so the database's size costs no memory. `image` and `install` take it as bytes,
for small databases.

Invariants: an image is the state after some transaction, and passed SQLite's own check; a database that is replaced is
kept beside the new one.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from ring.durable import sync_directory
from ringstead.errors import RingsteadError
from ringstead.settings.config import ControllerConfig

IMAGE_BYTES_MAX: Final = 1024**3
"""The largest image that is held in memory."""
_URL_PREFIX: Final = "sqlite:///"
_HEADER_BYTES: Final = 100
_SIZE_QUERY: Final = "SELECT page_size, page_count FROM pragma_page_size, pragma_page_count"
_SUFFIXES: Final = ("", "-wal", "-shm", "-journal")
"""A database, and the files that SQLite keeps beside it."""


def sqlite_path(config: ControllerConfig) -> Path | None:
    """The controller's database file; None where it uses PostgreSQL."""
    if not config.database:
        return config.data_dir / "controller.db"
    return Path(config.database.removeprefix(_URL_PREFIX)) if config.database.startswith(_URL_PREFIX) else None


def write_whole(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace a file durably. Nobody else can read it meanwhile, and a failure leaves nothing. Raises OSError."""
    descriptor, draft = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        os.replace(draft, path)
    finally:
        Path(draft).unlink(missing_ok=True)
    sync_directory(path.parent)


def sync_file(path: Path) -> None:
    """Make a file's content durable. This process must not have it open in SQLite. Raises OSError."""
    with open(path, "rb") as file:
        os.fsync(file.fileno())


def _digest_after_header(image: Path) -> bytes:
    with open(image, "rb") as file:
        file.seek(_HEADER_BYTES)
        return hashlib.file_digest(file, "sha256").digest()


def _files_of(database: Path) -> list[Path]:
    return [database.with_name(database.name + suffix) for suffix in _SUFFIXES]


def _remove(database: Path) -> None:
    for file in _files_of(database):
        file.unlink(missing_ok=True)


class SqliteFile:
    """One database file. Methods raise RingsteadError and OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._connection: sqlite3.Connection | None = None
        self._descriptor: int | None = None

    @property
    def exists(self) -> bool:
        """An empty file does not count: SQLite would take it for a database without tables."""
        return self.path.exists() and self.path.stat().st_size > 0

    def version(self) -> int:
        """A number that changes with every commit. Comparable until `close`."""
        try:
            return int(self._open().execute("PRAGMA data_version").fetchone()[0])
        except sqlite3.Error as error:
            raise RingsteadError(f"{self.path} cannot be read: {error}") from error

    def image(self) -> bytes:
        """A consistent copy, in memory. Writers do not wait for it."""
        if self.path.stat().st_size > IMAGE_BYTES_MAX:
            raise RingsteadError(f"{self.path} is larger than {IMAGE_BYTES_MAX >> 30} GiB; use PostgreSQL")
        try:
            with closing(sqlite3.connect(":memory:")) as copy:
                self._open().backup(copy)
                self._check(copy)
                return copy.serialize()
        except sqlite3.Error as error:
            raise RingsteadError(f"{self.path} cannot be read: {error}") from error

    def copy_to(self, image: Path) -> None:
        """Write a consistent copy to a file, which is replaced and not synced. Writers do not wait for it."""
        _remove(image)
        image.touch(0o600)
        try:
            with closing(sqlite3.connect(image)) as copy:
                copy.execute("PRAGMA journal_mode = OFF")
                copy.execute("PRAGMA synchronous = OFF")
                self._open().backup(copy)
                self._check(copy)
        except sqlite3.Error as error:
            raise RingsteadError(f"{self.path} cannot be copied to {image}: {error}") from error

    @contextmanager
    def reading(self) -> Iterator[tuple[int, int]]:
        """Hold a read transaction. Yields the size of a page, and the number of pages."""
        try:
            connection = self._open()
            connection.execute("BEGIN")
            try:
                yield connection.execute(_SIZE_QUERY).fetchall()[0]
            finally:
                connection.rollback()
        except sqlite3.Error as error:
            raise RingsteadError(f"{self.path} cannot be read: {error}") from error

    def check(self) -> None:
        """Let SQLite check the whole database, as the disk has it."""
        try:
            self._open().execute("PRAGMA shrink_memory")
            self._check(self._open())
        except sqlite3.Error as error:
            raise RingsteadError(f"{self.path} cannot be read: {error}") from error

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Bytes of the file itself, without its log.

        The file stays open until `close`, which must come after this process's other connections have been closed:
        closing it ends their locks.
        """
        if self._descriptor is None:
            self._descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        return os.pread(self._descriptor, size_bytes, offset)

    @contextmanager
    def draft(self, purpose: str) -> Iterator[Path]:
        """An empty file beside the database, removed after the block. What a crash has left is removed first."""
        self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        path = self.path.with_name(f".{self.path.name}.{purpose}")
        _remove(path)
        path.touch(0o600)
        try:
            yield path
        finally:
            _remove(path)

    def copy_file_to(self, draft: Path) -> None:
        """Copy the file as it is, without its log and unchecked, if it can be read. Nobody may have it open."""
        self.close()
        with suppress(OSError):
            shutil.copyfile(self.path, draft)

    def install(self, image: bytes, *, routine: bool = False) -> Path | None:
        """`install_file` for an image in memory."""
        with self.draft("installed") as draft:
            draft.write_bytes(image)
            return self.install_file(draft, routine=routine)

    def install_file(self, image: Path, *, routine: bool = False) -> Path | None:
        """Move an image into the place of the database, which nobody may have open. Use a `draft` for the image.

        Returns the folder that holds the previous database. If both are equal, nothing changes.
        `routine`: the image has all that counts of the previous one, which is kept only until the next such call.
        """
        same = not routine and self.exists and self._equals(image)
        self.close()
        if same:
            return None
        sync_file(image)
        kept = None
        if self.exists:
            kept = self._folder_for_replaced(routine)
            for file in filter(Path.exists, _files_of(self.path)):
                shutil.move(file, kept)
        _remove(self.path)  # an old log would be replayed onto the new database
        os.replace(image, self.path)
        sync_directory(self.path.parent)
        return kept

    def close(self) -> None:
        """Close the connection. The next use opens another."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def _check(self, connection: sqlite3.Connection) -> None:
        (verdict,) = connection.execute("PRAGMA quick_check(1)").fetchone()
        if verdict != "ok":
            raise RingsteadError(f"{self.path} is damaged: {verdict}")

    def _equals(self, image: Path) -> bool:
        """Whether a copy would have the same bytes after its header, which has counters. A damaged one equals nothing."""
        with suppress(RingsteadError), self.draft("compared") as copy:
            with self.reading() as (page_bytes, page_count):
                if page_bytes * page_count != image.stat().st_size:
                    return False
            self.copy_to(copy)
            return _digest_after_header(copy) == _digest_after_header(image)
        return False

    def _folder_for_replaced(self, routine: bool) -> Path:
        if not routine:
            return Path(tempfile.mkdtemp(prefix="replaced-", dir=self.path.parent))
        folder = self.path.with_name("replaced-last")
        with suppress(FileNotFoundError):
            shutil.rmtree(folder)
        folder.mkdir(0o700)
        return folder

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            uri = f"{self.path.absolute().as_uri()}?mode=rw"
            self._connection = sqlite3.connect(uri, uri=True, check_same_thread=False)
        return self._connection
