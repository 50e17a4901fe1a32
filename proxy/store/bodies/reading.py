"""Streams of an object's stored bytes, wherever they are.

`BodyStream` joins the units of a body's stripes. `StoredStream` reads either that or the record's own data, and follows a
transition: if the bytes disappear and the same version is now stored another way, it goes on there at the same offset.

Invariants: no byte is sent twice or left out; all bytes are of one version; at most one stripe is held, or four
after a read from the disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from proxy.store.bodies.fragments import Fragment
from proxy.store.bodies.units import UnitReader
from proxy.store.model import Overwritten, Unavailable
from proxy.store.policies.body import Body, unpack_body
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.newest import Version, find_version
from proxy.store.streams import VersionStream
from storage_node.device.writes.retention import without_lock
from storage_node.fragments import body_id_of

_MOVES_MAX: Final = 4
"""How often a stream looks for its bytes again without getting any."""


class BodyStream:
    """Bytes start..stop of one body. `fragments`: where they are, if the caller knows."""

    def __init__(
        self,
        cluster: Cluster,
        body: Body,
        record_key: bytes,
        start: int,
        stop: int,
        fragments: Iterable[Fragment] | None = None,
    ) -> None:
        self._body = body
        self._data_count = body.layout.data_count
        self._units = UnitReader(cluster, body, record_key, fragments)
        self._position, self._stop = start, min(stop, body.size_bytes)
        self._pieces: deque[memoryview] = deque()

    async def begin(self) -> None:
        """Read the first stripe, which opens its fragments. Raises Unavailable."""
        if not self._pieces and self._position < self._stop:
            await self._read_stripe()

    async def read(self) -> bytes | memoryview:
        """The next piece, verified; empty at the end. Raises Unavailable."""
        await self.begin()
        return self._pieces.popleft() if self._pieces else b""

    async def _read_stripe(self) -> None:
        first, start, stop, offset = self._body.locate(self._position)
        last, last_start, last_stop, last_offset = self._body.locate(self._stop - 1)
        wanted = range(first, last + 1 if last_start == start else self._data_count)
        if last_start == start and first == last and self._is_first_read():
            start, stop, offset = start + offset, start + last_offset + 1, 0
            last_stop = stop

        def until(index: int) -> int:
            return last_start if last < index < self._data_count else last_stop

        for unit in await self._units.read(wanted, start, stop, until):
            piece = memoryview(unit)[offset : offset + self._stop - self._position]
            self._pieces.append(piece)
            self._position += len(piece)
            offset = 0

    def _is_first_read(self) -> bool:
        """Whether nothing was read yet.

        Only then is part of a unit asked for: later reads go on with transfers of whole units.
        """
        return not self._units.read_bytes

    async def aclose(self) -> None:
        self._position = self._stop
        self._pieces.clear()
        await self._units.aclose()


class StoredStream:
    """Stored bytes start..stop of one version of an object."""

    __slots__ = ("_cluster", "_position", "_source", "_stop", "_version")

    def __init__(self, cluster: Cluster, version: Version, start: int, stop: int) -> None:
        self._cluster = cluster
        self._version = version
        self._position = start
        self._stop = stop
        self._source = self._open()

    def _open(self) -> BodyStream | VersionStream:
        version, span = self._version, (self._position, self._stop)
        assert version.entry is not None
        body = unpack_body(without_lock(version.entry.meta))
        if body is not None:
            return BodyStream(self._cluster, body, version.key, *span)
        return VersionStream(
            self._cluster, version.placement, version.key, version.entry.timestamp, version.sources, *span
        )

    async def begin(self) -> None:
        """Open the bytes. Raises Overwritten where the version is gone, Unavailable."""
        for _ in range(_MOVES_MAX):
            try:
                return await self._source.begin()
            except Unavailable as error:
                await self._follow(error)
        return await self._source.begin()

    async def read(self) -> bytes | memoryview:
        """The next piece, verified; empty at the end. Raises Unavailable."""
        moves = 0
        while True:
            try:
                piece = await self._source.read()
            except Unavailable as error:
                moves += 1
                if moves > _MOVES_MAX:
                    raise
                await self._follow(error)
            else:
                self._position += len(piece)
                return piece

    async def _follow(self, error: Unavailable) -> None:
        """Go on where the version's bytes are now. Raises `error` if they have not moved, Overwritten."""
        await self._source.aclose()
        old = self._version.entry
        found = await find_version(self._cluster, self._version.key, data=False)
        assert old is not None
        if found.entry is None or found.entry.timestamp < old.timestamp:
            raise error
        if found.entry.deleted or found.entry.timestamp > old.timestamp:
            raise Overwritten("other requests keep overwriting the object; retry") from error
        if body_id_of(found.entry.meta) == body_id_of(old.meta):
            raise error
        self._version = found
        self._source = self._open()

    async def aclose(self) -> None:
        await self._source.aclose()
