"""Measurements from the simulator's hosts."""

from __future__ import annotations

import time

import pytest

from scheduler.drivers.hypervisor import Gone
from scheduler.xen.driver import XenPool
from tests.scheduler.xen.simulated import Simulation


async def test_each_row_is_read_once_whatever_the_hosts_clock_does(sim: Simulation, pool: XenPool) -> None:
    """Requests continue after the last row. A jump of the clock, either way, costs one sample."""
    now_s = time.time() // 5 * 5 + 1
    sim.pool().clock = lambda: now_s
    host = (await pool.inventory()).hosts[1]
    first = await pool.metrics.sample(host.uuid)
    assert first.span_s == 15
    assert 0 < first.host.cpus < host.vcpu_count
    assert first.host.memory_bytes == host.memory_total_bytes - host.memory_free_bytes
    assert all(first.host.values())
    spans = []
    for passed_s in (0, 20, 7200, 5, -3600, 10):
        now_s += passed_s
        sample = await pool.metrics.sample(host.uuid)
        spans.append(sample and sample.span_s)
    assert spans == [None, 20, None, 15, None, 10]


async def test_a_lost_session_is_replaced(sim: Simulation, pool: XenPool) -> None:
    """Without a failed sample. A host that the pool lacks is Gone."""
    first, second = (await pool.inventory()).hosts
    assert await pool.metrics.sample(first.uuid)
    for session in sim.rows("session"):
        sim.pool().database.remove(session)
    assert await pool.metrics.sample(second.uuid)
    with pytest.raises(Gone):
        await pool.metrics.sample("nowhere")
