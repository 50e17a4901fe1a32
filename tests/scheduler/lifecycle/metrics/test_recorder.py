"""Controllers that record on a simulated clock, through failovers, outages and wrong clocks."""

from __future__ import annotations

from types import SimpleNamespace
from uuid import uuid4

import pytest
import trio
from trio.testing import MockClock

from scheduler.drivers.metrics import LOAD_FIELDS, Load
from scheduler.lifecycle.metrics.histories import Histories
from scheduler.lifecycle.metrics.history import Period, Totals
from scheduler.lifecycle.metrics.points import Subject
from scheduler.lifecycle.metrics.recorder import Recorder
from scheduler.lifecycle.metrics.retention import DAY_S, HOUR_S
from scheduler.tasks.periodic import PeriodicJobs
from tests.scheduler.lifecycle.metrics.faulty_store import FaultyStore

WEB = Subject("web", "demo", 1.0)


class Recording:
    def __init__(self, store: FaultyStore) -> None:
        self.offset_s = 20_000 * DAY_S + 1
        self.tools = SimpleNamespace(
            metrics=store,
            jobs=PeriodicJobs(),
            pools=SimpleNamespace(links={"pool": None}),
            now_s=lambda: self.offset_s + trio.current_time(),
            new_id=lambda: str(uuid4()),
            has_format_4=lambda: True,
            is_time_agreed=lambda: True,
        )
        self.servers = Histories(b"s", Load, LOAD_FIELDS, self.tools.now_s)
        self.recorder = Recorder(self.tools, [self.servers])

    async def measure(self, span_s: int, cpus: float) -> None:
        for _ in range(span_s // 30):
            self.servers.add(WEB, 30, Load(cpus))
            await trio.sleep(30)

    async def run(self, span_s: int = 0, cpus: float = 0) -> Recording:
        """Start, measure, and die."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.recorder.run)
            await self.measure(span_s, cpus)
            await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        return self

    async def cpus(self, period: Period, subject: Subject = WEB) -> list[float | None]:
        return [load.cpus for load in (await self.recorder.series(self.servers, subject, period)).loads]

    def failing(self) -> set[str]:
        return {job.error for job in self.tools.jobs.statuses() if job.state == "failing"}


async def test_a_failover_loses_less_than_a_minute(autojump_clock: MockClock) -> None:
    """Graphs and alarms have the past. Another owner or creation of the id has none."""
    store = FaultyStore()
    await Recording(store).run(630, 2)
    assert len(store.objects) == 10
    second = await Recording(store).run(90, 0)
    assert await second.cpus(Period.HOUR) == [None] * 96 + [2] * 20 + [None] + [0] * 3
    assert second.servers.means(WEB, "cpus", 240, 4) == [None, 2, 2, 8 / 7]
    await trio.sleep(2 * DAY_S)
    third = await Recording(store).run(60, 1)
    assert (await third.cpus(Period.YEAR))[-4:] == pytest.approx([None, 40 / 23, None, 1])
    for period in Period:
        for other in (WEB._replace(project="other"), WEB._replace(created_s=2.0)):
            assert set(await third.cpus(period, other)) == {None}


async def test_the_five_minutes_of_a_failover_keep_their_earlier_samples(autojump_clock: MockClock) -> None:
    """The next controller goes on with their average."""
    await Recording(store := FaultyStore()).run(120, 9)
    second = await Recording(store).run()
    second.servers.add(WEB, 15, Load(0))
    assert (await second.cpus(Period.DAY))[-1] == 8


@pytest.mark.parametrize("fault", ["full", "away"])
@pytest.mark.slow
async def test_an_outage_of_hours_only_delays(fault: str, autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """The jobs say why meanwhile, and graphs show what memory has."""
    store = FaultyStore()
    first = Recording(store)
    setattr(store, f"is_{fault}", True)
    nursery.start_soon(first.recorder.run)
    await first.measure(2 * HOUR_S, 1)
    assert first.failing() == {f"the store is {fault}"}
    week = await first.recorder.series(first.servers, WEB, Period.WEEK)
    assert (week.loads[-1], bool(week.problem)) == (Load(1), fault == "away")
    setattr(store, f"is_{fault}", False)
    await first.measure(120, 1)
    assert not first.failing()
    assert (await (await Recording(store).run()).cpus(Period.DAY))[-10:] == [None] + [1] * 9


@pytest.mark.parametrize(("age_s", "end"), [(0, "repair"), (0, "deletion"), (40 * DAY_S, "time")])
async def test_a_damaged_block_is_reported(
    age_s: int, end: str, autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    """Loading or a graph finds it. Recording goes on, and the report ends."""
    await Recording(store := FaultyStore()).run(60, 1)
    await trio.sleep(age_s)
    only = await Recording(store).run()
    intact = store.objects[name := max(store.objects)]
    store.objects[name] = intact[:-1]
    nursery.start_soon(only.recorder.run)
    await only.cpus(Period.YEAR)
    await only.measure(150, 2)
    assert only.failing() == {f"the block {name} is damaged or lost, so graphs may have a gap"}
    assert 2 in await (await Recording(store).run()).cpus(Period.HOUR)
    if end == "repair":
        store.objects[name] = intact
    elif end == "deletion":
        del store.objects[name]
    else:
        autojump_clock.jump(DAY_S)
    await trio.sleep(60)
    assert not only.failing()


@pytest.mark.parametrize("days", [3650, -3650])
async def test_history_returns_with_the_clock(days: int, autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    """Even if the wrong time counted as agreed, as it does on one machine."""
    only = Recording(FaultyStore())
    nursery.start_soon(only.recorder.run)
    for jump_days, cpus in ((0, 1), (days, 2), (-days, 3)):
        only.offset_s += jump_days * DAY_S
        await only.measure(720, cpus)
    assert (await only.cpus(Period.HOUR))[-72:] == [1] * 24 + [None] * 24 + [3] * 24


@pytest.mark.parametrize("condition", ["has_format_4", "is_time_agreed"])
async def test_writing_waits_for_the_upgrade_and_the_time(condition: str, autojump_clock: MockClock) -> None:
    """Memory still has the samples."""
    only = Recording(store := FaultyStore())
    setattr(only.tools, condition, lambda: False)
    await only.run(120, 1)
    assert (store.objects, only.servers.means(WEB, "cpus", 60, 2)) == ({}, [1, 1])


async def test_totals_begin_anew_on_another_host(autojump_clock: MockClock) -> None:
    """A server that returns to a host would otherwise jump by all that it used elsewhere."""
    servers = Recording(FaultyStore()).servers
    servers.add(WEB, 10, Load(2, sent_bytes_per_s=100), "a")
    servers.add(WEB, 5, Load(1), "a")
    assert servers.current(WEB, "a")[1] == Totals(cpu_s=25, sent_bytes=1000)
    servers.add(WEB, 10, Load(0.5), "b")
    assert servers.current(WEB, "b")[1] == Totals(cpu_s=5)
