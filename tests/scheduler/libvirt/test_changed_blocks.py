"""Lists of changed blocks are given in the block size that a backup asks for."""

from hypothesis import given
from hypothesis import strategies as st

from scheduler.libvirt.controller.verbs.backups import regridded

SIZES = st.sampled_from([1, 2, 8])


@given(st.sets(st.integers(0, 20)), SIZES, SIZES, st.integers(0, 100))
def test_a_list_in_another_block_size_covers_the_same_bytes_of_the_disk(indexes, from_bytes, to_bytes, size_bytes):
    changed = [at for at in range(size_bytes) if at // from_bytes in indexes]
    assert regridded(sorted(indexes), from_bytes, to_bytes, size_bytes) == sorted({at // to_bytes for at in changed})
