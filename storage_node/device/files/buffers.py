"""Reusable, page-aligned buffers for objects on their way to the disk.

Problem: direct I/O needs aligned memory, and fresh memory costs a page fault for every 4 KiB, which is more than the copy
into it.

Idea: anonymous maps of the size of a huge page, kept while uploads come and given back to the kernel when they stop.

Invariant: a buffer has one user at a time. It still holds the bytes of the last one.
"""

from __future__ import annotations

import mmap
from collections import deque
from contextlib import suppress
from typing import Final

BUFFER_BYTES: Final = 2 * 1024 * 1024
IDLE_COUNT_MAX: Final = 16


class BufferPool:
    """Buffers of one size, a multiple of BUFFER_BYTES. `give_back` may be called from any thread."""

    def __init__(self, size_bytes_min: int = 0) -> None:
        self._size_bytes = max(1, -(-size_bytes_min // BUFFER_BYTES)) * BUFFER_BYTES
        self._idle: deque[memoryview] = deque(maxlen=IDLE_COUNT_MAX)
        self._used = False

    def take(self) -> memoryview:
        """The buffer that was used last, or a new one."""
        self._used = True
        if self._idle:
            return self._idle.pop()
        memory = mmap.mmap(-1, self._size_bytes, flags=mmap.MAP_PRIVATE)
        with suppress(OSError):  # a kernel without huge pages
            memory.madvise(mmap.MADV_HUGEPAGE)
        return memoryview(memory)

    def give_back(self, buffer: memoryview) -> None:
        """Keep it for the next upload."""
        self._idle.append(buffer)

    def trim(self) -> None:
        """Free the idle buffers if none was taken since the last call."""
        if not self._used:
            self._idle.clear()
        self._used = False
