"""Reports of database guests as a history, on a virtual clock."""

from __future__ import annotations

import trio

from scheduler.drivers.metrics import DATABASE_FIELDS, DatabaseLoad
from scheduler.lifecycle.metrics.databases import DatabaseReports
from scheduler.lifecycle.metrics.histories import INTERVAL_S, Histories
from scheduler.lifecycle.metrics.points import Subject

SHOP = Subject("shop", "demo")


async def means(counts: dict[int, int], field: str, slot_count: int) -> list[float | None]:
    """The slots of 30 s, after the guest has reported these counts of transactions at these seconds."""
    histories = Histories(b"d", DatabaseLoad, DATABASE_FIELDS, trio.current_time)
    reports = DatabaseReports(histories)
    for now_s in range(30 * slot_count):
        if now_s % INTERVAL_S == 0:
            reports.repeat()
        if now_s in counts:
            reports.take(SHOP, DatabaseLoad(connections=3), counts[now_s])
        await trio.sleep(1)
    return histories.means(SHOP, field, 30, slot_count)


async def test_a_slow_guest_leaves_no_gap_and_a_silent_one_does(autojump_clock) -> None:
    """No report arrives in the second slot, and none after the fourth."""
    assert await means({29: 0, 61: 0, 93: 0}, "connections", 7) == [3, 3, 3, 3, 3, None, None]


async def test_a_rate_needs_two_close_reports_of_one_counter(autojump_clock) -> None:
    """A restart and a long silence make no spike, and neither do reports in quick succession."""
    counts = {0: 0, 30: 300, 31: 5000, 60: 900, 90: 5, 120: 35, 300: 10**9}
    found = await means(counts, "transactions_per_s", 11)
    assert found[:5] == [None, 10, 20, None, 1]
    assert found[5:] == [None] * 6
