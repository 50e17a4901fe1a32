"""An object's bytes on their way from one server to the other. A thread holds one chunk of them at a time."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Final

from ringstead.commands.imports.endpoints import Failure, Stopped
from ringstead.commands.imports.workers import Limit, Progress

CHUNK_BYTES: Final = 256 * 1024
WHOLE_BYTES_MAX: Final = 1024**2
"""Up to this size an object is read before it is sent: one request less to wait for, and it can be sent again."""


class Body:
    """A response of the source as the body of a request: hashed, counted, and held to the limit."""

    def __init__(
        self,
        read: Callable[[int], bytes],
        close: Callable[[], None],
        size_bytes: int | None,
        limit: Limit,
        progress: Progress,
    ) -> None:
        """`read` raises Failure where the response breaks off."""
        self._read = read
        self._close = close
        self._size_bytes = size_bytes
        self._limit = limit
        self._progress = progress
        self._hash = hashlib.md5(usedforsecurity=False)
        self._read_bytes = 0
        self._failure: Exception | None = None
        self.sent = False

    @property
    def digest(self) -> str:
        """The digest of what was read so far."""
        return self._hash.hexdigest()

    @property
    def complete(self) -> bool:
        """All of it was read."""
        return self._read_bytes == self._size_bytes

    def read(self, _: int = -1) -> bytes:
        """The next piece. Its size is ours: HTTP clients ask for little and take more."""
        try:
            piece = self._read(CHUNK_BYTES)
            self._limit.take(len(piece))
        except (Failure, Stopped) as error:
            self._failure = error
            raise
        self._hash.update(piece)
        self._read_bytes += len(piece)
        self._progress.add(size_bytes=len(piece))
        return piece

    def read_all(self) -> bytes:
        """All of it, for small objects."""
        pieces = []
        while piece := self.read():
            pieces.append(piece)
        return b"".join(pieces)

    def raise_failure(self) -> None:
        """Raise what went wrong at the source; a client reports it as a failure of the request that it was the body of."""
        if self._failure is not None:
            raise self._failure

    def __enter__(self) -> Body:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()
        if not self.sent:
            self._progress.add(size_bytes=-self._read_bytes)
