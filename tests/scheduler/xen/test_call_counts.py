"""How many XenAPI calls a server takes. Each costs the controller and the pool's master time, so none is added unnoticed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import DiskSpec, PowerAction, PowerState
from scheduler.xen.api import tasks
from scheduler.xen.pool import context
from scheduler.xen.verbs import transfer
from tests.scheduler.xen.simulated import MIB, Image, Simulation, driving, server_spec, shared_sr

IN_THE_BACKGROUND = ("event.from", "session.", "host.", "pool.get_", "VM.get_uuid")
"""How often these are called depends on timing."""


async def test_the_calls_of_a_new_server(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    """A cloned image, an uploaded drive and a start take a fixed number, and nothing is asked that events have shown."""
    for module in (tasks, context, transfer):
        monkeypatch.setattr(module, "EVENT_S_MAX", 60.0)
    async with driving(sim.xen_pool()) as pool:
        inventory = await pool.inventory()
        drive = DiskSpec("drive", "drive", 4 * MIB, shared_sr(inventory).uuid, Image(b"x" * 512))
        root = replace(drive, disk_id="s1-root", image_id="i1")
        await pool.create_disk(replace(root, disk_id="earlier"))
        sim.site.calls.clear()
        made = await pool.create_server(server_spec(inventory, root=root, disks=(drive,)), inventory.hosts[0].uuid)
        started = await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    assert (made.unfinished, started.power) == (False, PowerState.RUNNING)
    calls = {method: count for method, count in sim.site.calls.items() if not method.startswith(IN_THE_BACKGROUND)}
    assert not [method for method in calls if ".get_" in method]
    assert sum(calls.values()) == 27, calls
