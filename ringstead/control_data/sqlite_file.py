"""A SQLite database as bytes (an *image*): copied while it is in use, and put in place of another. Everything here blocks.

Invariants: an image is the state after some transaction, and passed SQLite's own check; a database that is replaced is
kept beside the new one.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from ring.durable import sync_directory
from ringstead.control_data.wal import Position, read_changes, start_of_log
from ringstead.errors import RingsteadError
from ringstead.settings.config import ControllerConfig

IMAGE_BYTES_MAX: Final = 1024**3
"""Images are held in memory."""
_URL_PREFIX: Final = "sqlite:///"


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


class SqliteFile:
    """One database file. Methods raise RingsteadError and OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._connection: sqlite3.Connection | None = None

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
        """A consistent copy. Writers do not wait for it."""
        if self.path.stat().st_size > IMAGE_BYTES_MAX:
            raise RingsteadError(f"{self.path} is larger than {IMAGE_BYTES_MAX >> 30} GiB; use PostgreSQL")
        try:
            with closing(sqlite3.connect(":memory:")) as copy:
                self._open().backup(copy)
                (verdict,) = copy.execute("PRAGMA quick_check(1)").fetchone()
                if verdict != "ok":
                    raise RingsteadError(f"{self.path} is damaged: {verdict}")
                return copy.serialize()
        except sqlite3.Error as error:
            raise RingsteadError(f"{self.path} cannot be read: {error}") from error

    def image_with_position(self) -> tuple[bytes, Position]:
        """An image, and where the commits after it are in the write-ahead log."""
        self.version()  # the log stays while a connection is open
        start = start_of_log(self.path)
        image = bytearray(self.image())
        if (found := read_changes(self.path, start)) is None:
            return bytes(image), Position(b"")
        changes, position = found
        changes.apply(image)
        return bytes(image), position

    def install(self, image: bytes, *, routine: bool = False) -> Path | None:
        """Make the image the database, which nobody may have open; -> the folder that holds the previous one.

        `routine`: the image has all that counts of the previous one, which is kept only until the next such call.
        """
        same = False
        with suppress(RingsteadError):
            same = not routine and self.exists and self.image() == image
        self.close()
        if same:
            return None
        self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        files = [self.path.with_name(self.path.name + suffix) for suffix in ("", "-wal", "-shm")]
        kept = None
        if self.exists:
            kept = self._folder_for_replaced(routine)
            for file in filter(Path.exists, files):
                shutil.move(file, kept)
        for file in files:  # an old log would be replayed onto the new database
            file.unlink(missing_ok=True)
        write_whole(self.path, image)
        return kept

    def close(self) -> None:
        """Close the connection. The next use opens another."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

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
