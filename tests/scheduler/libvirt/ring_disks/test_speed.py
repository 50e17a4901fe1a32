"""What a writer concludes from the time that flushes take."""

import pytest

from scheduler.libvirt.ring_disks.speed import CELLS_AT_FIRST, SlowFlushes, next_window


@pytest.mark.parametrize("seek_s", [0.0001, 0.004, 0.05])
def test_the_window_settles_where_a_sync_takes_at_most_a_second(seek_s):
    """It gets there from its first size, and from the largest."""
    for window in (CELLS_AT_FIRST, 8192):
        for _ in range(12):
            window = next_window(window, window, window * seek_s)
        assert 0.4 <= window * seek_s <= 1.0


def test_quick_small_flushes_do_not_widen_the_window():
    """They say nothing about a large one."""
    assert next_window(CELLS_AT_FIRST, 1, 0.001) == CELLS_AT_FIRST


def test_a_copy_is_slow_only_if_it_stays_much_slower_than_both_others():
    """One good flush clears it, and so does a second slow copy."""
    slow, even = {"a": 0.02, "b": 1.0, "c": 0.02}, {"a": 0.9, "b": 1.0, "c": 0.02}
    flushes = SlowFlushes()
    found = [flushes.add(took_s) for took_s in (slow, slow, even, slow, slow, slow)]
    assert found == [None] * 5 + ["b"]


def test_one_of_two_copies_is_never_slow():
    """The disk could not go on without it."""
    flushes = SlowFlushes()
    assert not any(flushes.add({"a": 0.02, "b": 5.0}) for _ in range(10))
