"""Lists of changed blocks: their marks in slices, and the block size that a backup asks for."""

import random
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.calls.backups import ChangedBlocks
from scheduler.libvirt.calls.ring import RingMark
from scheduler.libvirt.controller.verbs.backups import Backups, regridded
from scheduler.libvirt.model import Disk
from scheduler.libvirt.tracking import SLICES_PER_BLOCK, Mark, Tracking, packed, unpacked
from scheduler.libvirt.wire import pack

SIZES = st.sampled_from([1, 2, 8])
SLICE_BYTES = BLOCK_BYTES // SLICES_PER_BLOCK


@given(st.sets(st.integers(0, 20)), SIZES, SIZES, st.integers(0, 100))
def test_a_list_in_another_block_size_covers_the_same_bytes_of_the_disk(indexes, from_bytes, to_bytes, size_bytes):
    changed = [at for at in range(size_bytes) if at // from_bytes in indexes]
    assert regridded(sorted(indexes), from_bytes, to_bytes, size_bytes) == sorted({at // to_bytes for at in changed})


@given(st.lists(st.sets(st.integers(0, 200), max_size=5), min_size=1, max_size=8))
def test_the_newest_marks_have_the_written_slices_and_older_ones_their_blocks(rounds):
    tracking = Tracking()
    for number, written in enumerate(rounds):
        tracking = tracking.with_mark(f"{BACKUP_DISK}{number}", in_slices=True)
        tracking = tracking.with_slices(sum(1 << index for index in written))
    for number, mark in enumerate(tracking.marks):
        since = set().union(*rounds[number:])
        assert mark.is_in_slices == (number >= len(rounds) - 3)
        assert unpacked(mark.blocks) == sorted(since if mark.is_in_slices else {index // 8 for index in since})


@pytest.mark.parametrize("slices", [1 << (1 << 22), random.Random(1).getrandbits(1 << 19)], ids=["far", "many"])
def test_a_large_mark_falls_back_to_blocks(slices):
    (mark,) = Tracking().with_mark(BACKUP_DISK, in_slices=True).with_slices(slices).marks
    data = slices.to_bytes(1 << 20, "little").rstrip(b"\0")
    assert not mark.is_in_slices
    assert unpacked(mark.blocks) == [index for index, byte in enumerate(data) if byte]


def test_a_mark_in_blocks_is_stored_as_release_0_4_stores_it():
    assert pack(Mark("s", "text")) == pack({"snapshot_id": "s", "blocks": "text", "lost": ""})


async def changed_slices(answers):
    """Ask a host with these answers about a ring disk whose second block has only two slices."""

    async def disk(disk_id):
        return Disk(disk_id, "owner", disk_id, RING_SR, disk_id, BLOCK_BYTES + 2 * SLICE_BYTES)

    async def call(host, call):
        if type(call) not in answers:
            raise Refused(f"host h runs an earlier version of Ringstead, which lacks {type(call).__name__}; upgrade it")
        return answers[type(call)]

    hosts = SimpleNamespace(disk=disk, call=call, host_of_disk=lambda disk: "h")
    return await Backups(hosts, None).changed_blocks("old", "new", SLICE_BYTES)


async def test_a_host_answers_in_slices_or_in_blocks():
    assert await changed_slices({RingMark: Mark("old", packed([1, 9]), is_in_slices=True)}) == [1, 9]
    assert await changed_slices({RingMark: Mark("old", packed([1]))}) == [8, 9]


async def test_a_host_of_release_0_4_answers_in_blocks():
    assert await changed_slices({ChangedBlocks: [1]}) == [8, 9]
