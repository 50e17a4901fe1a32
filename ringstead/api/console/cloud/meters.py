"""The load of a host or server, and the use of storage, as cells of a table."""

from __future__ import annotations

from ringstead.api.console.frame.view import Cell, Meter
from ringstead.settings.sizes import size_text
from scheduler.drivers.metrics import Load


def cpu_cell(load: Load | None, cpu_count: int) -> Cell:
    """Empty if it was not measured."""
    if load is None or load.cpus is None:
        return ""
    share = load.cpus / (cpu_count or 1)
    return Meter(share, f"{share:.0%} of {cpu_count}")


def memory_cell(load: Load | None, memory_bytes: int) -> Cell:
    """Empty if it was not measured."""
    if load is None or load.memory_bytes is None:
        return ""
    share = load.memory_bytes / (memory_bytes or 1)
    return Meter(share, f"{share:.0%} of {size_text(memory_bytes).replace('.0 ', ' ')}")


def size_meter(used_bytes: float, size_bytes: int) -> Meter:
    """`1.0 GiB of 4.0 GiB`."""
    return Meter(used_bytes / (size_bytes or 1), f"{size_text(used_bytes)} of {size_text(size_bytes)}")
