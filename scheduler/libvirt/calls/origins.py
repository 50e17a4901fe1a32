"""Calls with which a disk service reads the origin of a lazy disk. Its host's backup worker answers them.

They raise HypervisorError for anything that may pass or be repaired as a whole, such as a store that is away.
"""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.drivers.origins import Origin
from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class ListOriginBlocks(Call[list[int]]):
    """Ask for the indexes in a range of the blocks that have data, or that may have had some before they were lost."""

    changes = False
    cancellable = True

    origin: Origin
    first: int
    end: int


@dataclass(frozen=True)
class ReadOriginBlock(Call[bytes | None]):
    """Ask for a block of 2 MiB. The answer has no bytes if all are zeros, and is None if the block is certainly lost."""

    changes = False
    cancellable = True

    origin: Origin
    index: int
