"""Failovers share their catch-ups, and stay apart from repairs."""

import trio
from trio.testing import wait_all_tasks_blocked

from scheduler.libvirt.controller.takeover_lock import TakeoverLock


async def run_in_turn(names: list[str]) -> list[tuple[str, float]]:
    """Ask for each in this order, and return when each began. All take a second. `repair` runs alone."""
    lock, began = TakeoverLock(), []

    async def work(name: str) -> None:
        began.append((name, trio.current_time()))
        await trio.sleep(1)

    async def ask(name: str) -> None:
        async with lock.alone() if name == "repair" else lock.beside_others(name, lambda: work("catch up")):
            await work(name)

    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(ask, name)
            await wait_all_tasks_blocked()
    return began


async def test_failovers_that_wait_together_share_one_catch_up(autojump_clock):
    """Those that arrive during a catch-up need another: its reports may be older than their request."""
    began = await run_in_turn(["a", "b", "c", "d"])
    assert began == [("catch up", 0), ("a", 1), ("catch up", 2), ("b", 3), ("c", 3), ("d", 3)]


async def test_a_repair_and_a_repeated_failover_run_alone(autojump_clock):
    """The repetition gets new reports, which show what the first attempt has done."""
    began = await run_in_turn(["repair", "a", "a", "repair"])
    assert began == [("repair", 0), ("catch up", 1), ("a", 2), ("catch up", 3), ("a", 4), ("repair", 5)]
