"""The hub's clock: it ticks for those who want it, and rests while nobody does. And its calls in threads."""

from __future__ import annotations

import select
import threading
from contextlib import closing
from itertools import pairwise

import pytest
import trio
from trio.testing import MockClock

from storage_node.wire.hub import TICK_S, EpollHub


async def test_a_hub_rests_while_nothing_is_due(autojump_clock: MockClock) -> None:
    """It wakes once a second and still counts the time, except for a stall of its own process."""
    hub = EpollHub()
    async with trio.open_nursery() as nursery:
        await nursery.start(hub.run)
        called: list[int] = []
        hub.add_tick(lambda: called.append(hub.ticks) or True)
        await trio.sleep(3.5)
        assert (called, hub.ticks) == ([1, 20, 40, 60], 70)
        autojump_clock.jump(100)
        await trio.sleep(TICK_S / 10)
        assert hub.ticks == 80
        nursery.cancel_scope.cancel()
    hub.close()


async def test_a_hub_ticks_from_the_moment_it_is_wanted(autojump_clock: MockClock) -> None:
    """Whoever asks to be called is, first after one tick and then at every other, however long the hub rested."""
    hub = EpollHub()
    called_s: list[float] = []

    def call() -> None:
        called_s.append(round(trio.current_time() - began_s, 3))

    async with trio.open_nursery() as nursery:
        await nursery.start(hub.run)
        for rested_s in (0.0, 10.3, 7.77):
            await trio.sleep(rested_s)
            called_s.clear()
            began_s = trio.current_time()
            ticks = hub.ticks
            hub.add_tick(call)
            await trio.sleep(10.5 * TICK_S)
            hub.remove_tick(call)
            assert len(called_s) in (9, 10, 11)
            assert called_s[0] <= TICK_S + 0.001
            assert hub.ticks - ticks == len(called_s)
            assert all(later - earlier <= TICK_S + 0.002 for earlier, later in pairwise(called_s))
        nursery.cancel_scope.cancel()
    hub.close()


async def test_a_call_that_blocks_holds_up_no_other_and_outlasts_cancellation() -> None:
    """Each result, or error, is delivered once, and the hub ends only after its calls and threads."""
    hub, gate, results, second = EpollHub(), threading.Event(), [], trio.Event()
    assert not hub.call_in_thread(int, results.append)
    before = set(threading.enumerate())
    async with trio.open_nursery() as nursery:
        await nursery.start(hub.run)
        assert hub.call_in_thread(gate.wait, results.append)
        hub.call_in_thread(lambda: 1 / 0, lambda result: (results.append(result), second.set()))
        await second.wait()
        nursery.cancel_scope.cancel()
        gate.set()
    hub.close()
    assert isinstance(results[0].error, ZeroDivisionError)
    assert [result.unwrap() for result in results[1:]] == [True]
    assert set(threading.enumerate()) <= before


async def test_a_busy_caller_does_not_wake_the_others(autojump_clock: MockClock) -> None:
    """They are still called once a second, also when the hub goes back to rest."""
    hub = EpollHub()
    resting: list[int] = []
    busy: list[int] = []
    async with trio.open_nursery() as nursery:
        await nursery.start(hub.run)
        hub.add_tick(lambda: resting.append(hub.ticks) or True)
        hub.add_tick(lambda: busy.append(hub.ticks) or hub.ticks >= 50)
        await trio.sleep(3.5)
        assert busy[:50] == list(range(1, 51))
        assert resting == [1, 21, 41, 51, 60]
        nursery.cancel_scope.cancel()
    hub.close()


async def test_a_bug_in_the_hub_loses_no_result_of_a_thread() -> None:
    """Else a committer would wait for its sync for ever, and the process would not end."""
    results = []
    with closing(EpollHub()) as hub, pytest.RaisesGroup(pytest.RaisesGroup(ZeroDivisionError)):
        async with trio.open_nursery() as nursery:
            await nursery.start(hub.run)
            hub.call_in_thread(int, results.append)
            threads = hub._threads
            select.select([threads.fd], [], [])
            on_ready = threads.on_ready
            threads.on_ready = lambda events: (on_ready(events), 1 / 0)
    assert [result.unwrap() for result in results] == [0]
