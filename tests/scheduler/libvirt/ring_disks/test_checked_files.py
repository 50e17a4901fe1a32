"""Files with checksums, against a plain array of bytes."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.libvirt.ring_disks.checked_files import CheckedFiles, file_name
from scheduler.libvirt.ring_disks.checksums import sums_of
from scheduler.libvirt.ring_disks.folder import CopyFiles
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES, Geometry

FILE = 2
SECTORS = 32
BLOCK_SECTORS = Geometry().grain_bytes // SECTOR_BYTES
STEPS = st.tuples(st.sampled_from(["write", "zero", "lose", "rot"]), st.integers(0, SECTORS - 1), st.integers(1, 20))


@pytest.mark.medium
@given(st.lists(STEPS, max_size=12))
def test_a_sector_reads_as_it_was_written_unless_it_is_damaged(steps):
    """Then it fails, until that very sector is written again."""
    model: list[int | None] = [0] * SECTORS
    with tempfile.TemporaryDirectory() as folder:
        files = CopyFiles(Path(folder))
        layers = CheckedFiles(files, Geometry(), ())
        layers.is_on = True
        for value, (kind, first, count) in enumerate(steps, 1):
            count = min(count, SECTORS - first)
            offset, length = first * SECTOR_BYTES, count * SECTOR_BYTES
            if kind == "write":
                layers.write(FILE, offset, bytes([value]) * length)
            elif kind == "rot":
                files.write(file_name(FILE), offset, bytes([value]))
                first, count = first - first % BLOCK_SECTORS, BLOCK_SECTORS
            else:
                getattr(layers, kind)(FILE, offset, length)
            model[first : first + count] = [{"write": value, "zero": 0}.get(kind)] * count
        extents = layers.extents(FILE, 0, SECTORS * SECTOR_BYTES, SECTORS)
        for sector, value in enumerate(model):
            offset = sector * SECTOR_BYTES
            may_be_a_hole = value == 0 or (value is None and any(step[0] == "rot" for step in steps))
            assert may_be_a_hole or any(start <= offset < end for start, end in extents)
            if value is None:
                with pytest.raises(OSError, match="damaged"):
                    layers.read(FILE, offset, SECTOR_BYTES)
            else:
                assert layers.read(FILE, offset, SECTOR_BYTES) == bytes([value]) * SECTOR_BYTES
        files.close()


def test_checksums_do_not_depend_on_how_many_blocks_are_hashed_at_once():
    """A block of zeros has the checksum 0, as a hole in their file does."""
    blocks = [bytes([value]) * 4096 for value in (1, 0, 2)]
    assert sums_of(b"".join(blocks), 4096) == b"".join(sums_of(block, 4096) for block in blocks)
    assert sums_of(blocks[1], 4096) == bytes(8)
