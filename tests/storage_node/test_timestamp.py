"""Timestamps, and how far one of them moves the others."""

from __future__ import annotations

from storage_node.timestamp import NAMES_AHEAD_MAX, PULL_US_MAX, Clock, from_microseconds, microseconds

NOW_US = 1_700_000_000_000_000
FAR = from_microseconds(NOW_US + 600_000_000, 9)


def test_a_timestamp_in_the_future_moves_only_its_name() -> None:
    """Each later stamp of that name is later still; other names keep to the clock."""
    clock = Clock(1, lambda: NOW_US)
    clock.observe(FAR, b"one")
    first, other, second = clock.stamp(b"one"), clock.stamp(b"other"), clock.stamp(b"one")
    assert FAR < first < second <= clock.latest
    assert microseconds(other) - NOW_US < 10
    assert microseconds(clock.stamp()) - NOW_US < 10


def test_small_steps_do_not_add_up() -> None:
    """The bound is counted from the clock, not from the last timestamp."""
    clock = Clock(1, lambda: NOW_US)
    for step in range(1, 100):
        clock.observe(from_microseconds(NOW_US + step * 1_000_000), b"one")
    assert microseconds(clock.stamp(b"other")) == NOW_US + PULL_US_MAX + 1


def test_a_name_follows_its_group_and_not_the_reverse() -> None:
    """One object in the future does not move its container."""
    clock = Clock(1, lambda: NOW_US)
    clock.observe(FAR, b"c/")
    clock.observe(2 * FAR, b"c/one")
    assert clock.stamp(b"c/one", b"c/") > 2 * FAR
    assert FAR < clock.stamp(b"c/two", b"c/") < clock.stamp(b"c/two", b"c/") < FAR + from_microseconds(10)


def test_names_in_the_future_are_limited_and_forgotten_in_time() -> None:
    """A group that is in use stays."""
    now_us = NOW_US
    clock = Clock(1, lambda: now_us)
    clock.observe(FAR, b"c/")
    for number in range(2 * NAMES_AHEAD_MAX):
        assert clock.stamp(b"c/%d" % number, b"c/") > FAR
    assert len(clock.ahead_us) == NAMES_AHEAD_MAX
    now_us += 700_000_000
    assert microseconds(clock.stamp(b"c/new", b"c/")) == now_us
    assert b"c/" not in clock.ahead_us
