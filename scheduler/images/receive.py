"""From a stream of bytes to objects in the store, through a temporary folder: converters need a file.

Clients compare the checksum of what they sent and expect the same bytes back. So a file that is converted for the pools is
stored twice. Archives and compressed files are refused here, since nothing bounds what they unpack to.
"""

from __future__ import annotations

import contextlib
import hashlib
import shutil
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

import structlog
import trio

from scheduler.errors import RequestError, SchedulerError
from scheduler.images import formats, sandbox
from scheduler.images.allow_list import AllowList
from scheduler.images.download import Connected, download
from scheduler.images.library import ImageLibrary, ImageUnreadable
from scheduler.images.prepare import Prepared, identify, prepare
from scheduler.images.scratch import scratch_folder

FORMATS: Final = ("raw", "qcow2", "vhd", "vhdx", "vmdk", "iso")
PIECE_BYTES: Final = 1 << 20
RESERVE_BYTES: Final = 256 << 20
"""Left free in the temporary folder: the controller's database may be on the same disk."""
UNDO_S_MAX: Final = 30.0
_ALGORITHMS: Final = {32: "md5", 64: "sha256", 128: "sha512"}

log = structlog.get_logger("scheduler.images")


class TooLarge(SchedulerError):
    """The caller's: the file, with what it is converted to, is beyond the limit."""


class NoScratchRoom(SchedulerError):
    """The operator's: the temporary folder is full."""


@dataclass(frozen=True, slots=True)
class Stored:
    """An object; `md5` in hex."""

    name: str
    size_bytes: int
    md5: str


@dataclass(frozen=True, slots=True)
class Received:
    """`disk` is what pools import. It is the `original`, of `format`, unless that was converted."""

    original: Stored
    format: str
    sha512: str
    disk: Stored
    prepared: Prepared


async def receive(
    library: ImageLibrary, name: str, pieces: AsyncIterator[bytes], declared: str, bytes_max: int
) -> Received:
    """Check, convert and store a file of the `declared` format, or of any if that is empty. A failure leaves nothing.

    RequestError, TooLarge, NoScratchRoom, ImageUnreadable, OSError.
    """

    async def fill(path: Path) -> str:
        async with await trio.open_file(path, "wb") as file:
            return await _spool(pieces, file.wrapped, lambda: _check_room(path.parent, bytes_max))

    return await _receive(library, name, fill, declared, bytes_max)


class _Connections:
    """The sockets of a download.

    Closing wakes its thread, which a server that sends endless headers would otherwise keep.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._is_closed = False
        self._open: list[socket.socket] = []

    def add(self, made: socket.socket) -> None:
        with self._lock:
            self._open.append(made.dup())  # TLS takes the original's descriptor
        if self._is_closed:
            self.close()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            while self._open:
                with self._open.pop() as each, suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)


def algorithm_of(checksum: str) -> str:
    """The name of the hash function that has digests of this length. RequestError."""
    if len(checksum) not in _ALGORITHMS or checksum.strip("0123456789abcdef"):
        raise RequestError("a checksum is the file's MD5, SHA-256 or SHA-512, in hexadecimal digits")
    return _ALGORITHMS[len(checksum)]


async def receive_url(
    library: ImageLibrary, name: str, url: str, allowed: AllowList, declared: str, bytes_max: int, checksum: str = ""
) -> Received:
    """Download a URL, and store the file as `receive` does. It must have the `checksum`, if one is given."""

    def fetch(path: Path, connected: Connected) -> str:
        def watch(done: float) -> None:
            trio.from_thread.check_cancelled()
            _check_room(path.parent, bytes_max)

        download(url, path, watch, allowed, connected)
        watch(1.0)
        with path.open("rb") as file:
            if checksum and (found := hashlib.file_digest(file, algorithm_of(checksum)).hexdigest()) != checksum:
                raise formats.BadImage(f"its checksum is {found}, not {checksum}")
            file.seek(0)
            return hashlib.file_digest(file, "sha512").hexdigest()

    async def fill(path: Path) -> str:
        with closing(_Connections()) as connections:
            return await trio.to_thread.run_sync(fetch, path, connections.add, abandon_on_cancel=True)

    return await _receive(library, name, fill, declared, bytes_max)


async def _receive(
    library: ImageLibrary, name: str, fill: Callable[[Path], Awaitable[str]], declared: str, bytes_max: int
) -> Received:
    """Take in a file, check and convert it, and store it. `fill` writes the file, and returns its SHA-512."""
    with scratch_folder() as folder:
        path = Path(folder, "upload")
        sha512 = await fill(path)
        found, prepared = await trio.to_thread.run_sync(_prepare, path, declared, bytes_max)
        original = disk = await _save(library, name, path)
        try:
            if prepared.disks[0].path != path:
                disk = await _save(library, f"{name}.vhd", prepared.disks[0].path)
        except BaseException:
            await discard(library, original)
            raise
    return Received(original, found, sha512, disk, prepared)


async def discard(library: ImageLibrary, *objects: Stored) -> None:
    """Remove objects that no record names, as far as that can be done now."""
    with trio.move_on_after(UNDO_S_MAX, shield=True), contextlib.suppress(ImageUnreadable):
        for each in {*objects}:
            await library.delete(each.name)


def _check_room(folder: Path, bytes_max: int) -> None:
    if sum(each.stat().st_size for each in folder.iterdir()) > bytes_max:
        raise TooLarge
    if shutil.disk_usage(folder).free < RESERVE_BYTES:
        raise NoScratchRoom("its temporary folder is full")


async def _spool(pieces: AsyncIterator[bytes], file: BinaryIO, check: Callable[[], None]) -> str:
    digest, waiting = hashlib.sha512(), bytearray()

    def write() -> None:
        digest.update(waiting)
        file.write(waiting)
        file.flush()
        waiting.clear()
        check()

    async for piece in pieces:
        waiting.extend(piece)
        if len(waiting) >= PIECE_BYTES:
            await trio.to_thread.run_sync(write)
    await trio.to_thread.run_sync(write)
    return digest.hexdigest()


def _prepare(path: Path, declared: str, bytes_max: int) -> tuple[str, Prepared]:
    found, head = identify(path)
    if found not in FORMATS:
        raise formats.BadImage(f"it is {found}; unpack it, or import it with `ringstead image create`")
    if declared == "raw":  # the default of clients, so it is no wish to skip the checks
        formats.check_declared_raw(head, path.stat().st_size)
    elif declared not in ("", found):
        raise formats.mismatch(found, declared)

    def watch(step: str, done: float) -> None:
        trio.from_thread.check_cancelled()
        _check_room(path.parent, bytes_max)

    for gap, remedy in sandbox.gaps():
        log.warning("qemu-img is not fully confined", can=gap, remedy=remedy)
    return declared or found, prepare(path, path.parent, declared or "auto", watch)


async def _save(library: ImageLibrary, name: str, path: Path) -> Stored:
    async with await trio.open_file(path, "rb") as file:

        async def pieces() -> AsyncIterator[bytes]:
            while piece := await file.read(PIECE_BYTES):
                yield piece

        return Stored(name, *await library.save(name, pieces()))
