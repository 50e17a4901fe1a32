"""The rings of a history, against a model that keeps every sample."""

from __future__ import annotations

from collections import defaultdict
from statistics import fmean

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.drivers.metrics import Load
from scheduler.lifecycle.metrics.history import SLOTS, History, Period, Totals

PAUSES = st.sampled_from([0, 1, 15, 30, 899, 3570, 3600, 86_000, 200_000])


@settings(max_examples=50, deadline=None)
@given(st.lists(st.tuples(PAUSES, st.none() | st.integers(0, 64)), max_size=20), PAUSES)
def test_slots_hold_the_averages_of_their_samples(samples: list[tuple[int, int | None]], later_s: int) -> None:
    """Slots without a sample are gaps, also after the ring has gone round."""
    now_s = measured_s = 1000
    history, taken = History(now_s), []
    for pause_s, cpus in samples:
        now_s = measured_s = now_s + pause_s
        history.add(now_s, 15, Load(cpus), "host")
        taken += [] if cpus is None else [(now_s, cpus)]
    for period, (step_s, count) in SLOTS.items():
        slots = defaultdict(list)
        for time_s, cpus in taken:
            slots[time_s // step_s].append(cpus)
        last = max(measured_s // step_s, (now_s + later_s) // step_s - 1)
        expected = [fmean(slots[slot]) if slots[slot] else None for slot in range(last - count + 1, last + 1)]
        loads = history.series(period, now_s + later_s).loads
        assert [load.cpus for load in loads] == pytest.approx(expected, abs=1e-3)
        assert {load.memory_bytes for load in loads} == {None}


def test_totals_begin_anew_on_another_host_and_graphs_go_on() -> None:
    """A server that returns to a host would otherwise jump by all that it used elsewhere."""
    history = History(0)
    history.add(0, 10, Load(2, sent_bytes_per_s=100), "a")
    history.add(30, 5, Load(1), "a")
    assert history.totals == Totals(cpu_s=25, sent_bytes=1000)
    history.add(60, 10, Load(0.5), "b")
    assert history.totals == Totals(cpu_s=5)
    assert [load.cpus for load in history.series(Period.HOUR, 60).loads[-4:]] == [None, 2, 1, 0.5]
