"""A ring, against a model that keeps every sample."""

from __future__ import annotations

from statistics import fmean

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from scheduler.lifecycle.metrics.retention import TIERS
from scheduler.lifecycle.metrics.ring import Ring

PAUSES = st.sampled_from([0, 1, 15, 30, 899, 3570, 3600, 3780, 200_000])


@settings(max_examples=50, deadline=None)
@given(st.lists(st.tuples(PAUSES, st.none() | st.integers(0, 64)), max_size=20), st.sampled_from([0, -100, 100, 9000]))
def test_slots_hold_the_averages_of_their_samples(samples: list[tuple[int, int | None]], later_s: int) -> None:
    """Slots without a sample are gaps, also after the ring has gone round or the clock has gone back."""
    ring, now_s, slots = Ring(TIERS[0], 1), 1000, {}
    for pause_s, value in samples:
        ring.move_to(now_s := now_s + pause_s)
        ring.add(b"key", [value])
        if value is not None:
            slots.setdefault(now_s // 30 * 30, []).append(value)
    ring.move_to(now_s := now_s + later_s)
    found = {int(each["start_s"]): each["values"][0] for each in ring.points(now_s - 3600, now_s + 3600)}
    assert found == pytest.approx({at_s: fmean(each) for at_s, each in slots.items() if 0 <= now_s - at_s <= 3600})
