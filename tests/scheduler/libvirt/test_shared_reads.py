"""Callers that wait for a host's report share one read, but none that began before they asked."""

import pytest
import trio

from scheduler.libvirt.controller.hosts import REPORT_S_MAX
from tests.support.model_hosts import model_hosts


@pytest.fixture
def hosts():
    with model_hosts(1) as made:
        yield made


async def refresh_side_by_side(pool, count):
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(pool.hosts.refresh)


async def test_callers_that_wait_together_share_a_read(autojump_clock, hosts, monkeypatch):
    pool, reads = hosts.pool(), []
    await pool.hosts.refresh()
    answer = hosts[0].reporter.answer
    monkeypatch.setattr(hosts[0].reporter, "answer", lambda *arguments: reads.append(1) or answer(*arguments))
    hosts[0].report_stall_s = 0.5
    await refresh_side_by_side(pool, 20)
    assert 1 <= len(reads) <= 2


async def test_callers_do_not_repeat_a_hung_read_one_after_another(autojump_clock, hosts):
    pool = hosts.pool()
    await pool.hosts.refresh()
    hosts[0].report_stall_s = 10 * REPORT_S_MAX
    with trio.fail_after(2 * REPORT_S_MAX + 1):
        await refresh_side_by_side(pool, 10)
    assert not pool.hosts.view.is_live("h1")


async def test_a_caller_does_not_inherit_a_failure_that_began_before_it(autojump_clock, hosts):
    """The host is back while an earlier read still waits for its timeout."""
    pool = hosts.pool()
    await pool.hosts.refresh()
    hosts[0].is_silent = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pool.hosts.refresh)
        await trio.sleep(29)
        hosts[0].is_silent = False
        hosts[0].add_guest("web")
        view = await pool.hosts.refresh(["h1"])
    assert view.is_live("h1")
    assert "web" in view.vms
