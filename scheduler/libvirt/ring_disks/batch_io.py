"""Many reads or writes of files in one call.

Problem: Python gives up the interpreter's lock for each system call. On the writer's host, a copy's thread and the event
loop then wake each other several times for each request.

Idea: C makes all system calls of a batch with one release of the lock. Both versions stop at the first call that fails or
is short, and raise nothing. The caller repeats that one by itself, and so gets its error.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from scheduler.libvirt.ring_disks.spans import Buffer
from storage_node.native import extensions

if TYPE_CHECKING:
    from scheduler.libvirt.ring_disks import _batch_io as _compiled
else:
    _compiled = extensions.load("scheduler.libvirt.ring_disks._batch_io")


def write_all(writes: list[tuple[int, int, Buffer]]) -> int:
    """Write in order, each with a descriptor, an offset and data. Return how many were written whole."""
    if _compiled is not None and (count := _compiled.write_all(writes)) is not None:
        return count
    count = 0
    with suppress(OSError):
        for descriptor, offset, data in writes:
            if os.pwrite(descriptor, data, offset) < len(data):
                break
            count += 1
    return count


def read_all(reads: list[tuple[int, int, int]]) -> list[bytes]:
    """Read in order, each with a descriptor, an offset and a length. Return those that were read whole."""
    if _compiled is not None and (results := _compiled.read_all(reads)) is not None:
        return results
    results = []
    with suppress(OSError):
        for descriptor, offset, length in reads:
            data = os.pread(descriptor, length, offset)
            if len(data) < length:
                break
            results.append(data)
    return results
