"""The time of a majority of the machines, from given readings."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage_node.cluster_time import FRESH_US, MajorityClock
from storage_node.timestamp import microseconds

NOW_US = 1_700_000_000_000_000
YEAR_US = 365 * 86_400_000_000


class Process:
    """One process, whose wall clock is `skew_us` ahead."""

    def __init__(self, skew_us: int = 0) -> None:
        self.skew_us, self.passed_us = skew_us, 0
        self.clock = MajorityClock(1, lambda: self.true_us + self.skew_us, lambda: self.passed_us)
        self.time = self.clock.time

    @property
    def true_us(self) -> int:
        return NOW_US + self.passed_us

    def read(self, *skews_us: int | None) -> None:
        """One round. None is a machine that does not answer."""
        for number, skew_us in enumerate(skews_us):
            if skew_us is not None:
                self.time.note(f"m{number}", self.true_us + skew_us, self.passed_us)
        self.time.conclude([f"m{number}" for number in range(len(skews_us))])


@given(st.integers(1, 7), st.data())
def test_a_minority_never_makes_it_later(count: int, data: st.DataObject) -> None:
    """Whichever machines answer, and even if half of the clocks are wrong."""
    wrong = data.draw(st.lists(st.integers(-YEAR_US, YEAR_US), max_size=count // 2))
    skews = [data.draw(st.sampled_from((skew, None))) for skew in [*wrong, *[0] * (count - len(wrong))]]
    process = Process(data.draw(st.sampled_from([0, *wrong])))
    process.read(*skews)
    assert process.time.reached_us() <= NOW_US


@pytest.mark.parametrize("skew_us", [YEAR_US, -YEAR_US])
def test_a_wrong_clock_stamps_by_the_others(skew_us: int) -> None:
    """And its offset is reported."""
    process = Process(skew_us)
    process.read(skew_us, 0, 0)
    assert microseconds(process.clock.stamp()) == process.time.reached_us() == process.time.agreed_us() == NOW_US
    assert process.time.report().offsets_s == {"m0": skew_us / 1e6, "m1": 0, "m2": 0}


def test_a_jump_between_two_readings_changes_nothing() -> None:
    """Not even before the next round."""
    process = Process()
    process.read(0, 0, 0)
    process.passed_us, process.skew_us = 3_000_000, YEAR_US
    assert process.time.now_us() == process.time.reached_us() == process.true_us


def test_without_a_majority_nothing_is_old_and_the_time_runs_on() -> None:
    """Before the first readings too. A machine that is alone does not follow its own jump."""
    process = Process()
    assert (process.time.reached_us(), process.time.agreed_us()) == (0, None)
    process.read(0, 0, 0)
    process.passed_us, process.skew_us = FRESH_US + 1, YEAR_US
    process.read(YEAR_US, None, None)
    assert (process.time.reached_us(), process.time.agreed_us(), process.time.now_us()) == (0, None, process.true_us)


def test_a_new_process_does_not_follow_the_only_clock_that_answers() -> None:
    """Two others outvote it, even if they are no majority."""
    process = Process()
    process.read(YEAR_US, None, None, None, None)
    assert process.time.now_us() == NOW_US
    process.read(YEAR_US, YEAR_US, None, None, None)
    assert (process.time.now_us(), process.time.reached_us()) == (NOW_US + YEAR_US, 0)


@pytest.mark.parametrize("skew_us", [YEAR_US, -YEAR_US])
def test_two_machines_ignore_the_clock_that_jumps(skew_us: int) -> None:
    """They delete by the slower one, and agree on no time."""
    process = Process()
    process.read(0, 0)
    process.skew_us = skew_us
    process.read(skew_us, 0)
    assert process.time.now_us() == NOW_US
    assert process.time.reached_us() == NOW_US + min(0, skew_us)
    assert process.time.agreed_us() is None


def test_one_machine_stops_stamping_the_future_when_its_clock_is_set_right() -> None:
    """It is its own majority, and needs no restart."""
    process = Process(YEAR_US)
    process.read(YEAR_US)
    ahead = process.clock.stamp()
    process.skew_us = 0
    process.read(0)
    assert microseconds(process.clock.stamp()) == NOW_US
    assert process.clock.latest >= ahead


def test_a_slow_answer_counts_for_its_earliest_time_or_not_at_all() -> None:
    """The clock may have been read at the very end of the round trip."""
    process = Process()
    process.passed_us = 1_000_000
    assert process.time.note("m0", process.true_us, 0)
    process.time.conclude(["m0"])
    assert process.time.reached_us() == process.true_us
    process.passed_us = 9_000_000
    assert not process.time.note("m0", process.true_us, 0)
