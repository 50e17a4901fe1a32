"""The label of a LUN: its first block, which marks it as ours and holds the SR's uuid. A copy lies at 512 KiB.

Invariants:
- Only a LUN that looks empty gets a label.
- A LUN whose first block is damaged is not written to until an operator asks for that: somebody may have formatted it.
"""

from __future__ import annotations

import uuid
from typing import Final

import xxhash

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.files import Unreadable
from scheduler.libvirt.agent.storage.iscsi.lun import Lun
from scheduler.libvirt.agent.storage.iscsi.register import MIB

COPIES: Final = (0, MIB // 2)
LUN_BYTES_MIN: Final = 256 * MIB
EDGE_BYTES: Final = 8 * MIB
"""This covers the seats of the register, which must start as zeros."""
SAMPLE_COUNT: Final = 256
SAMPLE_BYTES: Final = 64 << 10
_MAGIC: Final = b"Ringstead LUN 1\n"


def _label(sr: bytes) -> bytes:
    return _MAGIC + sr + xxhash.xxh3_64_digest(_MAGIC + sr)


async def _sr_at(lun: Lun, offset: int) -> str:
    """Return the SR's uuid from the label at that offset, or "" unless a whole label is there."""
    block = await lun.read(offset, lun.block_bytes)
    sr = block[len(_MAGIC) :][:16]
    return str(uuid.UUID(bytes=sr)) if block == _label(sr).ljust(lun.block_bytes, b"\0") else ""


async def read_label(lun: Lun) -> str:
    """The SR's uuid. Raises Unreadable."""
    if sr := await _sr_at(lun, COPIES[0]):
        return sr
    if not await _sr_at(lun, COPIES[1]):
        raise Unreadable(f"{lun.name} has no label of Ringstead")
    raise Unreadable(
        f"the label of {lun.name} is damaged. Unless another machine uses the LUN, restore it with"
        " `ringstead volume storage set NAME --repair`"
    )


async def write_label(lun: Lun) -> None:
    """Give an empty LUN a label. One that has a label keeps it. Raises Refused for any other."""
    if lun.size_bytes < LUN_BYTES_MIN:
        raise Refused(f"{lun.name} is smaller than {LUN_BYTES_MIN // MIB} MiB")
    sr, copy = [await _sr_at(lun, offset) for offset in COPIES]
    if not sr and not copy:
        for offset, length in samples(lun.size_bytes):
            if (await lun.read(offset, length)).count(0) != length:
                raise Refused(f"{lun.name} is not empty: it has data at {offset // MIB} MiB. Give a new LUN")
        sr = str(uuid.uuid4())
        await lun.write(COPIES[0], _label(uuid.UUID(sr).bytes))
    if not copy:
        await lun.write(COPIES[1], _label(uuid.UUID(sr).bytes))


async def repair_label(lun: Lun, sr: str) -> None:
    """Restore a damaged copy from the other, if that is this SR's. Raises Unreadable."""
    found = [await _sr_at(lun, offset) for offset in COPIES]
    if set(found) - {""} != {sr}:
        raise Unreadable(f"{lun.name} has no whole copy of this storage's label; restore the LUN")
    if "" in found:
        await lun.write(COPIES[found.index("")], _label(uuid.UUID(sr).bytes))


def samples(size_bytes: int) -> list[tuple[int, int]]:
    """Return the offset and length of each range that must be zeros on an empty LUN.

    Partition tables, file systems, RAID and volume managers all write near the start or the end. Reading everything would
    take hours, so the rest is sampled.
    """
    edges = [*range(0, EDGE_BYTES, MIB), *range(size_bytes - EDGE_BYTES, size_bytes, MIB)]
    between = {size_bytes * index // SAMPLE_COUNT // MIB * MIB for index in range(SAMPLE_COUNT)}
    return [(offset, MIB) for offset in edges] + [(offset, SAMPLE_BYTES) for offset in sorted(between)]
