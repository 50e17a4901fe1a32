"""Backing off on busy processors."""

from itertools import count

import pytest
import trio

from replicator.contention import WAITING_SHARE, Contention


@pytest.mark.parametrize(("step_s", "expected_s"), [(0.0, 1.0), (0.01, 1 / WAITING_SHARE - 1)])
async def test_waiting_for_a_processor_is_held_to_its_share(autojump_clock, step_s, expected_s):
    """Without such waiting nothing is slowed. The first second's share is free."""
    contention = Contention(count(0.0, step_s).__next__, lambda: 0.0)
    for _ in range(100):
        autojump_clock.jump(0.01)
        await contention.back_off()
    assert trio.current_time() == pytest.approx(expected_s, abs=0.02)


@pytest.mark.parametrize(("idle_from_s", "expected_s"), [(0.5, 0.6), (100.0, 0.3 / WAITING_SHARE - 1)])
async def test_a_pause_ends_when_a_processor_falls_idle(autojump_clock, idle_from_s, expected_s):
    """For every task that waits."""
    contention = Contention(count(0.0, 0.3).__next__, lambda: max(0.0, trio.current_time() - idle_from_s))
    autojump_clock.jump(0.01)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(contention.back_off)
    assert trio.current_time() == pytest.approx(expected_s, abs=0.02)
