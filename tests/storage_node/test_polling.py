"""Coalesced timers and change signals, on a virtual clock."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from storage_node.polling import ChangeSignal, next_change, next_poll, next_poll_s, poll_in_step


async def test_loops_that_begin_apart_wake_together(autojump_clock: MockClock) -> None:
    """Three loops cost the wake-ups of the most frequent one."""
    poll_in_step(7, 1000.0)
    woke_s = set()

    async def loop(interval_s: float) -> None:
        await trio.sleep(interval_s / 7)
        while True:
            await next_poll(interval_s)
            woke_s.add(trio.current_time())

    with trio.move_on_after(20):
        async with trio.open_nursery() as nursery:
            for interval_s in (1.0, 2.0, 5.0):
                nursery.start_soon(loop, interval_s)
    assert len(woke_s) in (19, 20)


@pytest.mark.parametrize("interval_s", [0.0, 0.05, 0.1, 0.3, 5.0])
async def test_rounding_neither_repeats_nor_skips_a_poll(autojump_clock: MockClock, interval_s: float) -> None:
    """Also for intervals that binary fractions can't express."""
    autojump_clock.jump(123_456.789)
    await next_poll(interval_s)
    began_s = trio.current_time()
    for _ in range(200):
        await next_poll(interval_s)
    assert trio.current_time() - began_s == pytest.approx(200 * interval_s)


async def test_only_processes_of_one_group_are_in_step(mock_clock: MockClock) -> None:
    """The offset of a process's own clock does not matter."""

    def wait_s(group: int) -> float:
        mock_clock.jump(0.37)
        poll_in_step(group, 1000.0)
        return round(next_poll_s(5) - trio.current_time(), 6)

    assert wait_s(1) == wait_s(1) != wait_s(2)


async def test_a_change_before_the_wait_is_not_missed(autojump_clock: MockClock) -> None:
    """It ends the wait after the debounce time, and only that one wait."""
    signal = ChangeSignal()
    change = signal.upcoming
    signal.notify()
    await next_change(change, 0.5, 10)
    assert trio.current_time() == 0.5
    await next_change(signal.upcoming, 0.5, 10)
    assert trio.current_time() == 10
