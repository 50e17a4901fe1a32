"""The instrument with which other tests find steps that hold the loop."""

import time

import trio

from tests.support.loop_time import measured_loop


def burn(cpu_s):
    until_s = time.thread_time() + cpu_s
    while time.thread_time() < until_s:
        pass


async def test_the_longest_step_is_named():
    """The instrument names the task that held the loop, and where it waited next."""

    async def greedy():
        burn(0.03)
        await trio.lowlevel.checkpoint()

    with measured_loop() as loop:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(greedy, name="the greedy one")
    assert loop.longest.cpu_s >= 0.03
    assert loop.longest.task == "the greedy one"
    assert "greedy" in loop.longest.place


async def test_a_block_without_checkpoints_is_measured():
    """The measuring task's own step counts, and `take` begins anew."""
    with measured_loop() as loop:
        burn(0.03)
        assert loop.take().cpu_s >= 0.03
        burn(0.001)
    assert 0.001 <= loop.longest.cpu_s < 0.03


async def test_other_threads_do_not_count():
    """Work in a thread is not charged to the loop."""
    with measured_loop() as loop:
        await trio.to_thread.run_sync(burn, 0.05)
    assert loop.longest.cpu_s < 0.05
