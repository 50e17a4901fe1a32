"""What years of nightly pulls cost."""

import pytest

from scheduler.libvirt.agent.storage.layers import CHAIN_MAX
from scheduler.libvirt.agent.storage.pulls import PACED_S, SPARE_MAX, Measured, Pace, depth, excess

GIB, SIZE = 1 << 30, 8 << 40
TOP = Measured(SIZE, 0)


def spare(*gibs: float) -> list[Measured]:
    return [Measured(SIZE, int(each * GIB), is_spare=True) for each in gibs]


@pytest.mark.parametrize("nightly", [0.01, 1, 20])
def test_a_thousand_backups_copy_each_change_a_few_times(nightly: float) -> None:
    """A disk has 1,000 GiB, and no change covers another. Its chain stays short, and takes at most half as much again."""
    sizes, copied = [1000.0], 0.0
    for _ in range(1000):
        sizes.insert(0, nightly)
        if count := depth(TOP, spare(*sizes), excess(len(sizes) - 1, len(sizes) + 1), SIZE):
            sizes[:count] = [min(1000, sum(sizes[:count]))]
            copied += sizes[0]
        assert len(sizes) <= SPARE_MAX
        assert sum(sizes) <= 1500
    assert copied < 10 * 1000 * nightly


def test_a_pull_takes_what_fits() -> None:
    """A full chain shrinks without its large base, and in parts if space is short."""
    below = spare(*[1] * 62, 1000)
    assert [depth(TOP, below, excess(62, 64), room * GIB) for room in (5000, 10, 1)] == [62, 10, 0]
    assert depth(Measured(SIZE, 5 << 20), below, excess(62, 64), GIB) == 0, "one layer alone shortens nothing"


def test_a_pull_that_loses_its_top_halves_the_next_ones_for_a_while() -> None:
    """One that was only interrupted goes on."""
    pace = Pace("a", 100 * GIB)
    limits = [min(SIZE, pace.bytes_max(*each)) for each in (("a", 0), ("b", 0), ("c", 1), ("d", PACED_S))]
    assert limits == [SIZE, 50 * GIB, 50 * GIB, SIZE]


def test_large_layers_are_not_copied_for_a_small_gain() -> None:
    """Neither for a tiny layer below, nor the terabytes of zeros behind a layer from before a growth."""
    assert depth(TOP, spare(1000, 0.001), 0, SIZE) == 0
    assert depth(TOP, [*spare(1, 1), Measured(GIB, GIB, is_spare=True)], 0, SIZE) == 2


@pytest.mark.parametrize(("kept", "hidden", "pulled"), [(1, SPARE_MAX, 0), (1, 9, 10), (CHAIN_MAX - 2, 1, 63)])
def test_snapshots_are_copied_only_if_the_chain_is_too_long(kept: int, hidden: int, pulled: int) -> None:
    """That is when many hidden layers lie below them, or when no further snapshot fits."""
    below = [Measured(SIZE, GIB)] * kept + spare(*[1] * hidden)
    assert depth(TOP, below, excess(hidden, len(below) + 1), SIZE) == pulled
