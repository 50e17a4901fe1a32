"""Makes glibc's malloc reuse the memory of request bodies, and give it back when it is no longer needed.

Problem: by default a large block is unmapped, or the heap shrunk, as soon as it is freed. The next piece of a body then
pays a page fault for every 4 KiB. Free memory in the middle of the heap, however, is never given back.

Idea: free nothing at once, and trim the whole heap every few seconds. Other C libraries are left as they are.

Source: mallopt(3), malloc_trim(3).
"""

from __future__ import annotations

import ctypes
from typing import Final

from storage_node.polling import next_poll

TRIM_INTERVAL_S: Final = 5.0
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_SETTINGS: Final = {
    _M_TRIM_THRESHOLD: 64 << 20,
    _M_MMAP_THRESHOLD: 4 << 20,
    _M_ARENA_MAX: 1,  # malloc_trim shrinks the main arena only, and Python's threads hardly allocate at the same time
}


async def manage_heap() -> None:
    libc = ctypes.CDLL(None)
    if not hasattr(libc, "malloc_trim"):
        return
    for parameter, value in _SETTINGS.items():
        libc.mallopt(parameter, value)
    while True:
        await next_poll(TRIM_INTERVAL_S)
        libc.malloc_trim(ctypes.c_size_t(0))
