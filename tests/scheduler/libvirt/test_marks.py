"""The marks of tasks on hosts that come and go."""

from __future__ import annotations

import random
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
import trio

from scheduler.drivers.hypervisor import Unreachable
from scheduler.libvirt import marks
from scheduler.libvirt.calls.marks import WriteMarks
from scheduler.libvirt.controller.verbs.task_marks import ALL_EVERY_S, WITNESS_COUNT, TaskMarks

HOSTS = ("a", "b", "c")


@pytest.mark.parametrize("seed", range(20))
def test_the_newest_mark_is_seen_and_no_replaced_one_comes_back(seed: int) -> None:
    """Any one host may be away, or lose a write. Tombstones grow only with absences, and go once all are back."""
    chance, stored = random.Random(seed), dict.fromkeys(HOSTS, ())
    away, newest, absences = "", [], 0
    for number in range(200):
        if chance.random() < 0.1 or number >= 195:
            away = chance.choice(("", *HOSTS)) if number < 195 else ""
            absences += 1
        seen = {host: entries for host, entries in stored.items() if host != away}
        assert marks.current(seen) == newest
        change = marks.plan(seen, {away}, str(number), newest)
        lost = chance.choice(HOSTS) if not away and number < 195 and chance.random() < 0.2 else ""
        stored |= {host: marks.applied(entries, change) for host, entries in seen.items() if host != lost}
        newest = [str(number)]
        assert max(map(len, stored.values())) <= 6 + absences
    assert [[entry.text for entry in entries] for entries in stored.values()] == [["198", "199"]] * 3


class Host:
    """A link to a host, and its agent."""

    until_lost = nullcontext

    def __init__(self, zone: int) -> None:
        self.agent, self.report = self, SimpleNamespace(host=SimpleNamespace(zone=(1, zone)))
        self.answers = self.is_up = True
        self.entries, self.call_count = (), 0

    async def call(self, call):
        await trio.lowlevel.checkpoint()
        self.call_count += 1
        if not self.is_up:
            raise Unreachable("it is down")
        if isinstance(call, WriteMarks):
            self.entries = marks.applied(self.entries, call.change)
        return self.entries


def large_pool() -> SimpleNamespace:
    """Thirty hosts, whose zones follow their names."""
    return SimpleNamespace(owner="cluster", links={f"h{number:02}": Host(number // 10) for number in range(30)})


async def replace_marks(verbs: TaskMarks, mark: str) -> None:
    await verbs.write(mark, await verbs.read())


async def test_a_stage_calls_only_the_witnesses(autojump_clock) -> None:
    """They are in all zones. The other hosts are read at the start, and once a minute."""
    pool = large_pool()
    verbs, hosts = TaskMarks(pool), pool.links.values()
    for number in range(10):
        await replace_marks(verbs, str(number))
    witnesses = [host for host in hosts if host.entries]
    assert (len(witnesses), len({host.report.host.zone for host in witnesses})) == (WITNESS_COUNT, 3)
    assert {host.call_count for host in hosts if not host.entries} == {1}
    pool.links["h29"].entries = (marks.MarkEntry("from another controller", ("h29",)),)
    await trio.sleep(ALL_EVERY_S)
    assert await verbs.read() == ["9", "from another controller"]


@pytest.mark.parametrize("seed", range(10))
async def test_witnesses_may_change_with_each_failure_and_controller(autojump_clock, seed: int) -> None:
    """Up to four hosts are down, noticed or not. Each controller sees just the newest mark, and few hosts keep entries."""
    chance, pool, newest = random.Random(seed), large_pool(), []
    verbs = TaskMarks(pool)
    for number in range(60):
        if chance.random() < 0.3 or number >= 55:
            having = [host for host in pool.links.values() if host.entries]
            down = chance.sample(having, min(len(having), chance.randrange(WITNESS_COUNT))) if number < 55 else ()
            for host in pool.links.values():
                host.is_up = host not in down
                host.answers = host.is_up or chance.random() < 0.3
        if chance.random() < 0.1:
            verbs = TaskMarks(pool)
        assert await verbs.read() == newest
        await verbs.write(str(number), newest)
        newest = [str(number)]
    assert sum(bool(host.entries) for host in pool.links.values()) == WITNESS_COUNT
