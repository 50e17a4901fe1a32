"""Which sets get a worker."""

import math

import pytest

from scheduler.libvirt.ring_disks.workers.policy import DEATHS_MAX, FORGIVEN_S, Limits, Load, Plan, Setbacks, plan

LIMITS = Limits(busy_per_s=1000, quiet_s=60, worker_count_max=2)


def load_of(*rates):
    """Return the load after a second at each of these rates."""
    load = Load()
    for rate in rates:
        load = load.after(rate, 1.0, LIMITS)
    return load


@pytest.mark.parametrize(
    ("rates", "is_lent"),
    [([1000, 1000], True), ([0, 50_000], False), ([50_000, 999] * 10, False), ([999] * 100, False)],
)
def test_only_a_lasting_load_gets_a_worker(rates, is_lent):
    assert plan({"x": load_of(*rates)}, [], ["x"], LIMITS) == Plan(lend=("x",) * is_lent)


@pytest.mark.parametrize(
    ("rates", "returns"),
    [([99] * 60, True), ([0] * 59, False), ([100] * 600, False), (([100] + [0] * 59) * 10, False)],
)
def test_only_a_long_quiet_ends_a_loan(rates, returns):
    assert plan({"x": load_of(5000, 5000, *rates)}, ["x"], ["x"], LIMITS) == Plan(take_back=("x",) * returns)


def test_a_set_that_cannot_move_stays():
    loads = {"busy": load_of(5000, 5000), "quiet": load_of(*[0] * 60)}
    assert plan(loads, ["quiet"], [], LIMITS) == Plan()


def test_the_busiest_get_the_workers_that_are_left():
    loads = {name: load_of(rate, rate) for name, rate in {"w": 1500, "x": 2000, "y": 3000, "z": 2500}.items()}
    assert plan(loads, [], loads, LIMITS) == Plan(lend=("y", "z"))
    assert plan(loads, ["w"], loads, LIMITS) == Plan(lend=("y",))
    assert plan(loads, ["w", "x"], loads, LIMITS) == Plan()


def test_a_flood_displaces_the_least_busy_and_is_not_displaced_in_turn():
    loads = {name: load_of(*[rate] * 10) for name, rate in {"x": 2000, "y": 1000, "flood": 30_000}.items()}
    assert plan(loads, ["x", "y"], loads, LIMITS) == Plan(take_back=("y",))
    assert plan(loads, ["x"], loads, LIMITS) == Plan(lend=("flood",))
    assert plan(loads, ["x", "flood"], loads, LIMITS) == Plan()


def test_a_set_whose_workers_keep_dying_stays_in_the_service():
    setbacks = Setbacks()
    for _ in range(DEATHS_MAX):
        assert setbacks.until_s < math.inf
        setbacks = setbacks.after_failure(100.0).after_death(100.0, lived_s=5.0)
    assert setbacks.until_s == math.inf


def test_rare_deaths_are_forgiven():
    setbacks = Setbacks()
    for _ in range(2 * DEATHS_MAX):
        setbacks = setbacks.after_death(100.0, lived_s=FORGIVEN_S)
    assert 100.0 < setbacks.until_s < 110.0


def test_failed_starts_come_ever_more_seldom():
    first = Setbacks().after_failure(0.0)
    assert 0 < first.until_s < first.after_failure(0.0).until_s < math.inf
