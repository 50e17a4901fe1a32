"""Streams an image from the cluster to a disk, in a few buffers of memory.

Problem: an image can be larger than the memory. So it is written before its MD5 is known, and a half-written disk must
not boot.

Idea: receiving, hashing and writing run in three threads, so the slowest of them sets the rate. All three spend their
time in C or in the kernel, without Python's lock. Long runs of zeros are zeroed, not written.

Invariants:
- `feed` never writes the disk's head. It is kept back for the caller.
- A download ends without an error only if its MD5 is right.
- A buffer is filled again only after all its consumers are done with it.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from io import BufferedReader
from subprocess import DEVNULL, PIPE, Popen
from typing import Final, cast

from scheduler.formats.installer_protocol import Download
from scheduler.metal.installer.cluster import Cluster, Reader
from scheduler.metal.installer.drive import SECTOR_BYTES, ZERO_STEP_BYTES, ZEROS, Buffer, Drive
from scheduler.metal.installer.layouts import Extent
from scheduler.metal.installer.partitions import HEAD_BYTES
from scheduler.metal.installer.work import MIB, InstallError, Progress

_BUFFER_COUNT: Final = 4
_GRAIN_BYTES: Final = 256 << 10
"""Shorter runs of zeros are written like data. Skipping them would cost more commands than it saves."""


class Writer:
    """Takes a file's bytes in order, and writes those of its extents. It keeps `head` for the caller."""

    def __init__(self, drive: Drive, extents: Iterator[Extent], progress: Progress) -> None:
        self.head = bytearray(HEAD_BYTES)
        self._drive = drive
        self._extents = extents
        self._progress = progress
        self._extent = next(extents, None)
        self._file_at = 0
        self._zeros_at = self._zeros_end = 0

    def feed(self, view: memoryview) -> None:
        """Take the file's next bytes, and write those that belong to an extent. `view` is the start of a Buffer."""
        start = self._file_at
        end = start + len(view)
        self._file_at = end
        while (extent := self._extent) is not None and extent.file_at < end:
            skipped = max(0, start - extent.file_at)
            extent_end = extent.file_at + extent.size_bytes
            piece = view[extent.file_at + skipped - start : extent_end - start]
            self._place(extent.disk_at + skipped, piece)
            if extent_end > end:
                break
            self._extent = next(self._extents, None)

    def _place(self, at: int, view: memoryview) -> None:
        """Put bytes at an offset of the disk. Those of its head are kept back, and long runs of zeros go to `zero`."""
        kept = min(HEAD_BYTES - at, len(view))
        if kept > 0:
            self.head[at : at + kept] = view[:kept]
            at += kept
            view = view[kept:]
        data_from = 0
        for start in range(0, len(view), _GRAIN_BYTES):
            grain = view[start : start + _GRAIN_BYTES]
            if ZEROS.startswith(grain):
                if data_from < start:
                    self._drive.write(at + data_from, view[data_from:start])
                self.zero(at + start, len(grain))
                data_from = start + len(grain)
        if data_from < len(view):
            self._drive.write(at + data_from, view[data_from:])

    def zero(self, at: int, size_bytes: int) -> None:
        """Note that a range of the disk is to be zeroed. Neighbouring ranges are joined, and `flush` zeroes the last."""
        if at != self._zeros_end or self._zeros_end - self._zeros_at >= ZERO_STEP_BYTES:
            self.flush()
            self._zeros_at = at
        self._zeros_end = at + size_bytes

    def flush(self) -> None:
        """Zero the range that `zero` has gathered. This does not sync the disk."""
        for at in range(self._zeros_at, self._zeros_end, ZERO_STEP_BYTES):
            self._progress.advance(0)
            self._drive.zero(at, min(ZERO_STEP_BYTES, self._zeros_end - at))
        self._zeros_at = self._zeros_end

    def feed_padded(self, buffer: memoryview, count: int) -> None:
        """Feed the first `count` bytes of a Buffer, with their last sector filled up with zeros."""
        padding = -count % SECTOR_BYTES
        buffer[count : count + padding] = bytes(padding)
        self.feed(buffer[: count + padding])


def _pump(fill: Callable[[memoryview], int], *consumers: Callable[[memoryview, int], object]) -> None:
    """Call `fill` on one buffer after another until it returns 0, and give each with its count of bytes to all consumers.

    Each consumer has a thread of its own.
    """
    busy: deque[tuple[Buffer, list[Future[object]]]] = deque((Buffer(), []) for _ in range(_BUFFER_COUNT))
    with ExitStack() as stack:
        threads = [ThreadPoolExecutor(1) for _ in consumers]
        for thread in threads:
            stack.callback(thread.shutdown, cancel_futures=True)
        is_ended = False
        while busy:
            buffer, futures = busy.popleft()
            for future in futures:
                future.result()
            count = 0 if is_ended else fill(buffer.view)
            if count:
                jobs = zip(threads, consumers, strict=True)
                futures = [thread.submit(consumer, buffer.view, count) for thread, consumer in jobs]
                busy.append((buffer, futures))
            else:
                is_ended = True


def download(
    cluster: Cluster, file: Download, progress: Progress, consume: Callable[[memoryview, int], object]
) -> None:
    """Download a file, and give each buffer and its count of bytes to `consume`. Raises InstallError if the MD5 differs."""
    md5 = hashlib.md5(usedforsecurity=False)

    def count_in(buffer: memoryview, count: int) -> None:
        md5.update(buffer[:count])
        progress.advance(count)

    with closing(Reader(cluster, file, progress)) as reader:
        _pump(reader.readinto, count_in, consume)
    if md5.hexdigest() != file.md5:
        raise InstallError(f"the image is damaged: its MD5 is {md5.hexdigest()}, and should be {file.md5}")


def download_compressed(cluster: Cluster, file: Download, progress: Progress, writer: Writer) -> None:
    """Download a raw image in Zstandard, and feed it to the writer unpacked.

    The program zstd unpacks it, because Python has no Zstandard before 3.14.
    """
    zstd = Popen(("zstd", "-dc", "--no-check"), stdin=PIPE, stdout=PIPE, stderr=DEVNULL, pipesize=MIB)
    source = zstd.stdin
    output = cast(BufferedReader, zstd.stdout)
    assert source is not None

    def feed() -> None:
        with suppress(BrokenPipeError), source:  # the exit code tells
            download(cluster, file, progress, lambda buffer, count: source.write(buffer[:count]))

    with zstd, ThreadPoolExecutor(1) as thread:
        feeding = thread.submit(feed)
        with output:  # closing it ends zstd, and so the download
            _pump(output.readinto, writer.feed_padded)
        feeding.result()
    if zstd.returncode:
        raise InstallError("the node's system is damaged; run `ringstead machine image` again")
