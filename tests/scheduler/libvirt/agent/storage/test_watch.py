"""Reports of a host whose storage hangs."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from scheduler.drivers.hypervisor import SrFacts
from scheduler.libvirt.agent.storage.watch import ANSWER_S_MAX, Watch
from scheduler.libvirt.model import SrReport


@dataclass
class Slow:
    """A storage whose report takes `delay_s`, and cannot be cancelled."""

    uuid: str
    delay_s: float = 0.0
    problem: str = ""
    name: str = "slow"
    shared: bool = True
    is_usable: bool = False
    began: list[float] = field(default_factory=list)

    async def report(self) -> SrReport:
        self.began.append(trio.current_time())
        with trio.CancelScope(shield=True):
            await trio.sleep(self.delay_s)
        facts = SrFacts(self.uuid, self.name, "nfs", True, 1, 0, 0, frozenset())
        return SrReport(facts, problem=self.problem, is_usable=self.is_usable)


async def timed(watch: Watch, *storages: Slow) -> tuple[float, list[bool]]:
    """How long a report takes, and which storage has a problem."""
    began = trio.current_time()
    reports = await watch.reports(storages)
    return trio.current_time() - began, [bool(report.problem) for report in reports]


async def test_a_hanging_storage_delays_one_report_and_gets_one_call(autojump_clock: object) -> None:
    """Other storage is reported, and both the failure and the recovery are announced."""
    changes = []
    watch, dead, well = Watch(lambda: changes.append(trio.current_time())), Slow("dead", 100), Slow("well")
    assert await timed(watch, dead, well) == (ANSWER_S_MAX, [True, False])
    assert await timed(watch, dead, well) == (0, [True, False])
    assert (dead.began, watch.hangs("dead"), watch.hangs("well")) == ([0], True, False)
    dead.delay_s = 0
    await trio.sleep(100)
    assert await timed(watch, dead, well) == (0, [False, False])
    assert changes == [ANSWER_S_MAX, 100]


async def test_a_storage_that_times_out_by_itself_delays_one_report(autojump_clock: object) -> None:
    """It is tried again in the background."""
    watch, away = Watch(lambda: None), Slow("away", 8, "no answer")
    assert [await timed(watch, away) for _ in range(2)] == [(8, [True]), (0, [True])]
    await trio.sleep(1)
    assert away.began == [0, 8]
    away.delay_s, away.problem = 0, ""
    await trio.sleep(8)
    assert await timed(watch, away) == (0, [False])


async def test_a_report_is_never_older_than_the_question(autojump_clock: object) -> None:
    """Those who ask during a reading share the next one."""
    watch, storage = Watch(lambda: None), Slow("busy", 2)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(watch.reports, [storage])
            await trio.sleep(0.5)
    assert (storage.began, trio.current_time()) == ([0, 2], 4)


async def test_a_slow_list_that_is_only_incomplete_does_not_close_the_ring(autojump_clock: object) -> None:
    """The list is slow at the very moment when another host falls silent, and its servers need the ring."""
    watch = Watch(lambda: None)
    assert await timed(watch, Slow("ring", 4, "two zones are silent", is_usable=True)) == (4, [True])
    assert not watch.hangs("ring")
