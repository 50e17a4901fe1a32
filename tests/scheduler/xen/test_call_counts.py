"""How many XenAPI calls a server takes. Each costs the controller and the pool's master time, so none is added unnoticed."""

from __future__ import annotations

import pytest

from scheduler.drivers.hypervisor import DiskSpec, PowerAction
from scheduler.xen.api import tasks
from tests.scheduler.xen.simulated import MIB, Image, Simulation, driving, server_spec, shared_sr

IN_THE_BACKGROUND = ("event.from", "session.", "host.", "pool.get_")
"""How often these are called depends on timing."""


async def test_the_calls_of_a_new_server(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    """Building from an image and starting take a fixed number, and only the upload's task is polled."""
    monkeypatch.setattr(tasks, "FIRST_POLL_S", 60.0)
    async with driving(sim.xen_pool()) as pool:
        inventory = await pool.inventory()
        root = DiskSpec("s1-root", "root", 4 * MIB, shared_sr(inventory).uuid, Image(b"x" * MIB))
        sim.site.calls.clear()
        await pool.create_server(server_spec(inventory, root=root), inventory.hosts[0].uuid)
        await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    calls = {method: count for method, count in sim.site.calls.items() if not method.startswith(IN_THE_BACKGROUND)}
    assert calls.pop("task.get_record") <= 2
    assert sum(calls.values()) == 26, calls
