"""The pure decisions of groups."""

import itertools

import pytest

from scheduler.stacks.types.heat.group_rules import adjusted_size, batches, cooldown_left_s, survivors

PERCENT = "percent_change_in_capacity"


@pytest.mark.parametrize(
    ("kind", "amount", "step", "size"),
    [
        ("exact_capacity", 3, None, 3),
        ("change_in_capacity", -2, None, 8),
        (PERCENT, 29, None, 12),
        (PERCENT, -29, None, 8),
        (PERCENT, -1, None, 9),
        (PERCENT, 10, 4, 14),
        (PERCENT, 0, 4, 10),
    ],
)
def test_adjustments(kind, amount, step, size):
    """A percentage of ten members is rounded towards zero, but never to no change."""
    assert (
        adjusted_size(10, {"adjustment_type": kind, "scaling_adjustment": amount, "min_adjustment_step": step}) == size
    )


def test_a_wrong_clock_does_not_block_scaling():
    """A small skew between controllers still leaves the cooldown in force."""
    assert [cooldown_left_s(1000, scaled_s, 60) for scaled_s in (900, 990, 1002, 1e9)] == [0, 50, 62, 0]


def test_the_order_of_shrinking():
    """The unhealthy member goes first, then the oldest of the fuller zone, then the oldest."""
    zones = dict(zip("abcde", "12221", strict=True))
    assert ["".join(survivors("abcde", size, "e", zones)) for size in range(6)] == [
        "",
        "d",
        "ad",
        "acd",
        "abcd",
        "abcde",
    ]


def test_batches_keep_enough_members_in_service():
    """For all small groups, also while they grow or shrink, each wanted member is changed exactly once."""
    for old, new, size, least, sick in itertools.product(range(5), range(5), range(1, 4), range(5), ("", "0", "3")):
        present, wanted = dict.fromkeys("01234"[:old], False), list("01234"[:new])
        serving, changed = set(present) - {sick}, []
        floor, policy = min(least, new, len(serving)), {"max_batch_size": size, "min_in_service": least}
        for batch in batches(wanted, present, set(present) - serving, iter("vwxyz"), policy):
            serving &= set(batch.kept)
            assert len(serving) >= floor
            assert len(batch.changed) <= size
            serving |= set(batch.changed)
            changed += batch.changed
        assert sorted(filter(str.isdigit, changed)) == wanted
