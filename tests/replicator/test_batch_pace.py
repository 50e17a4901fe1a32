"""Deletions begin in batches, within the pace."""

from __future__ import annotations

from collections import Counter

import pytest
import trio

from replicator.batch_pace import BatchPace
from replicator.pace import Pace


@pytest.mark.parametrize(("rate_per_s", "batch"), [(2, 1), (200, 50), (1000, 64)])
async def test_tasks_begin_together_and_keep_to_the_rate(rate_per_s: int, batch: int, autojump_clock) -> None:
    """After the first second's allowance, one batch begins at a time."""
    pace, begun = BatchPace(Pace(rate_per_s)), Counter[float]()

    async def work() -> None:
        while True:
            await pace.take()
            begun[trio.current_time()] += 1

    with trio.move_on_after(3.001):
        async with trio.open_nursery() as nursery:
            for _ in range(64):
                nursery.start_soon(work)
    assert 4 * rate_per_s - batch <= begun.total() <= 4 * rate_per_s
    assert {count for at_s, count in begun.items() if at_s} == {batch}


async def test_a_pause_holds_tokens_that_were_granted(autojump_clock) -> None:
    """The rest of a batch waits until the pace is resumed."""
    limit = Pace(1000)
    pace = BatchPace(limit)
    await pace.take()
    limit.pause()
    with trio.move_on_after(60) as scope:
        await pace.take()
    assert scope.cancelled_caught
    limit.resume()
    with trio.fail_after(1):
        await pace.take()
