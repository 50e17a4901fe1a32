"""Comparing copies and correcting them, while a guest writes.

Requests travel in the stream of writes. So two copies that are asked in one step answer for the same moment, and blocks that
are equal then stay equal.

Invariants:
- What the guest has written since a block was read from the source is not overwritten.
- Two stamps are made equal only after the whole region is.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from random import Random
from typing import Final, TypeAlias

import trio

from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.link import Link, LinkFailed
from scheduler.libvirt.ring_disks.messages import (
    DIGEST_BYTES,
    DIGESTS,
    EXTENTS,
    FLUSH,
    NO_DIGEST,
    PAIR,
    READ,
    STAMPS,
    TAG_MASK,
    WRITE,
    ZERO,
    split_key,
)
from scheduler.libvirt.ring_disks.spans import Spans, data_runs
from scheduler.libvirt.ring_disks.stream import Stream

Turn: TypeAlias = Callable[[int], AbstractAsyncContextManager[None]]
"""Around one step of background work on that many bytes."""

REST_FACTOR: Final = 4.0
"""While guests are busy, background work rests this many times as long as it has worked."""
_REST_S_MAX: Final = 1.0
_PAGES_PER_SYNC: Final = 8


@asynccontextmanager
async def at_once(size_bytes: int) -> AsyncIterator[None]:
    """The `Turn` of a repair that a guest waits for."""
    yield


class Pace:
    """One host's background work: one step at a time, within the operator's rate, and behind the guests."""

    def __init__(self, guest_requests: Callable[[], int]) -> None:
        """`guest_requests` changes with each request of a guest."""
        self.bytes_per_s = 0
        self._guest_requests, self._lock = guest_requests, trio.Lock()
        self._seen, self._next_s = 0, 0.0

    @asynccontextmanager
    async def turn(self, size_bytes: int) -> AsyncIterator[None]:
        """A `Turn`. The lock is not held during the step, so a disk that waits for its copies holds up no other."""
        async with self._lock:
            while trio.current_time() < self._next_s:  # noqa: ASYNC110 - a step that ends meanwhile moves it
                await trio.sleep_until(self._next_s)
            began_s = trio.current_time()
            self._next_s = began_s + (size_bytes / self.bytes_per_s if self.bytes_per_s else 0.0)
        yield
        now_s, seen, self._seen = trio.current_time(), self._seen, self._guest_requests()
        if seen != self._seen:
            rest_s = min((now_s - began_s) * REST_FACTOR, _REST_S_MAX)
            self._next_s = max(self._next_s, min(max(self._next_s, now_s) + rest_s, now_s + _REST_S_MAX))


async def differing(source: Link, target: Link, files: Collection[int]) -> list[int]:
    """The keys of the regions in which two copies may differ."""
    answers = source.ask(STAMPS), target.ask(STAMPS)
    ours, theirs = [dict(PAIR.iter_unpack(await answer.get())) for answer in answers]
    keys = (key for key in ours.keys() | theirs.keys() if ours.get(key, 0) != theirs.get(key, 0))
    return sorted(key for key in keys if split_key(key)[0] in files)


@dataclass
class Repair:
    """The methods raise LinkFailed."""

    stream: Stream
    geometry: Geometry
    random: Random
    turn: Turn
    accepts_loss: bool = False
    """Whether a block that no source can read becomes zeros."""
    copied_bytes: int = 0
    _unsynced_pages: int = 0

    async def region(self, sources: Sequence[Link], target: Link, key: int) -> None:
        """Make one region of the target equal to the first source's. The others stand in where that cannot read."""
        file, region = split_key(key)
        start, size = region * self.geometry.region_bytes, self.geometry.block_bytes
        for page in await self._pages([sources[0], target], key):
            async with self.turn(self.geometry.page_bytes):
                ours, theirs = await self._digests([sources[0], target], file, page)
                wrong = Spans()
                for index, digest in enumerate(ours):
                    if digest != theirs[index] or digest == NO_DIGEST:
                        wrong.add(page + index * size, page + (index + 1) * size)
                for span in wrong:
                    await self._copy(sources, target, file, *span, self.random.getrandbits(64))
                self._unsynced_pages += any(wrong)
                if self._unsynced_pages >= _PAGES_PER_SYNC:
                    self._unsynced_pages = 0
                    await target.ask(FLUSH).get()
        answers = sources[0].ask(STAMPS, file, start, 1), target.ask(STAMPS, file, start, 1)
        (_, wanted), (_, found) = [PAIR.unpack(await answer.get()) for answer in answers]
        await target.ask(WRITE, file, start, 0, (wanted - found) & TAG_MASK).get()

    async def scrub_region(self, copies: Sequence[Link], key: int) -> tuple[int, int]:
        repaired = doubtful = 0
        for page in await self._pages(copies, key):
            async with self.turn(self.geometry.page_bytes):
                counts = await self.scrub_page(copies, split_key(key)[0], page)
            repaired, doubtful = repaired + counts[0], doubtful + counts[1]
        return repaired, doubtful

    async def scrub_page(self, copies: Sequence[Link], file: int, page: int) -> tuple[int, int]:
        """Correct current copies where most of those that can read agree. Counts the blocks repaired, and those in doubt."""
        repaired = doubtful = 0
        size = self.geometry.block_bytes
        for index, digests in enumerate(zip(*await self._digests(copies, file, page), strict=True)):
            readable = Counter(digest for digest in digests if digest != NO_DIGEST)
            right, count = readable.most_common(1)[0] if readable else (NO_DIGEST, 0)
            if 2 * count <= readable.total():
                doubtful += 1
            elif count < len(copies):
                sources = [link for link, digest in zip(copies, digests, strict=True) if digest == right]
                for target in (link for link in copies if link not in sources):
                    await self._copy(sources, target, file, page + index * size, page + (index + 1) * size, 0)
                    await target.ask(FLUSH).get()
                repaired += 1
        return repaired, doubtful

    async def _pages(self, links: Sequence[Link], key: int) -> list[int]:
        """The offsets of a region's pages in which any of these copies has data."""
        (file, region), size, page_bytes = split_key(key), self.geometry.region_bytes, self.geometry.page_bytes
        pages: set[int] = set()
        for answer in [link.ask(EXTENTS, file, region * size, size, size) for link in links]:
            for start, end in PAIR.iter_unpack(await answer.get()):
                pages.update(range(start - start % page_bytes, end, page_bytes))
        return sorted(pages)

    async def _digests(self, links: Sequence[Link], file: int, page: int) -> list[list[bytes]]:
        answers = [link.ask(DIGESTS, file, page, self.geometry.page_bytes) for link in links]
        bodies = [await answer.get() for answer in answers]
        return [[body[at : at + DIGEST_BYTES] for at in range(0, len(body), DIGEST_BYTES)] for body in bodies]

    async def _copy(self, sources: Sequence[Link], target: Link, file: int, start: int, end: int, tag: int) -> None:
        with self.stream.watching(file) as written:
            data = await self._read(sources, file, start, end)
        self._put(target, file, start, data, written, tag)
        self.copied_bytes += end - start

    def _put(self, target: Link, file: int, start: int, data: bytes, written: Spans, tag: int) -> None:
        for gap_start, gap_end in written.gaps(start, start + len(data)):
            for low, high, has_data in data_runs(data, gap_start - start, gap_end - start, self.geometry.grain_bytes):
                body = memoryview(data)[low:high] if has_data else b""
                target.ask(WRITE if has_data else ZERO, file, start + low, high - low, tag, body)

    async def _read(self, sources: Sequence[Link], file: int, start: int, end: int) -> bytes:
        """What a stand-in has read is written to the first source too, so that the two agree afterwards."""
        with self.stream.watching(file) as written:
            for source in sources:
                if (data := await source.ask(READ, file, start, end - start).readable()) is not None:
                    if source is not sources[0]:
                        self._put(sources[0], file, start, data, written, self.random.getrandbits(64))
                    return data
        if end - start > (size := self.geometry.grain_bytes):
            return b"".join([await self._read(sources, file, at, at + size) for at in range(start, end, size)])
        if not self.accepts_loss:
            raise Unreadable(f"no current copy can read byte {start:,} of layer {file // 2}")
        for source in sources:
            source.ask(ZERO, file, start, size, self.random.getrandbits(64))
        return bytes(size)


class Unreadable(LinkFailed):
    """A block that a repair needs cannot be read anywhere."""
