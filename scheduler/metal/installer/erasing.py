"""Erasing a disk, or only what would make an old partition, array or file system reappear."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from scheduler.metal.installer.contents import Area, read_areas
from scheduler.metal.installer.drive import ZERO_STEP_BYTES, Drive
from scheduler.metal.installer.work import MIB, InstallError, Progress

_EDGE_BYTES: Final = 8 * MIB
"""Signatures lie at an area's ends. The deepest that blkid knows is LUKS2's second header, at 4 MiB."""


def erase_signatures(drive: Drive, areas: Sequence[Area]) -> None:
    """Zero both ends of each area, where its signatures are, and check that the disk then shows none.

    The partition table goes last, so that a repetition still finds the partitions.
    """
    for area in reversed(areas):
        edge_bytes = min(_EDGE_BYTES, area.size_bytes)
        for at in (area.at + area.size_bytes - edge_bytes, area.at):
            drive.zero(at, edge_bytes)
            drive.check_zeros(at, edge_bytes)
    drive.sync()
    if left := read_areas(drive.disk)[0].words():
        raise InstallError(f"the disk {drive.disk.serial} still has {left[0]} after its signatures were erased")


def erase_all(drive: Drive, progress: Progress) -> None:
    """Zero the whole disk, and then read all of it back to check that."""
    size_bytes = drive.disk.size_bytes
    for verb, act in (("erasing", drive.zero), ("checking", drive.check_zeros)):
        progress.begin(f"{verb} the disk {drive.disk.serial}", size_bytes)
        for at in range(0, size_bytes, ZERO_STEP_BYTES):
            step_bytes = min(ZERO_STEP_BYTES, size_bytes - at)
            act(at, step_bytes)
            progress.advance(step_bytes)
        drive.sync()
