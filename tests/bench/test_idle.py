"""What the benchmark of idle nodes reads of processes."""

from __future__ import annotations

import mmap
import os
import time
from pathlib import Path

from bench.idle import file_bytes
from bench.systems.usage import activity_of


def test_a_file_counts_once_however_often_it_is_mapped(tmp_path: Path) -> None:
    """And in full, where PSS would give each mapping its share."""
    path, size_bytes = tmp_path / "file", 8 << 20
    path.write_bytes(bytes(size_bytes))
    before = file_bytes([os.getpid()])
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as one, mmap.mmap(file.fileno(), 0) as two:
        assert one[:] == two[:]
        assert round((file_bytes([os.getpid()]) - before) / size_bytes) == 1


def test_processor_time_is_that_of_the_process() -> None:
    """The clock's id is computed from the pid."""
    assert time.process_time() <= activity_of(os.getpid()).cpu_s <= time.process_time()
