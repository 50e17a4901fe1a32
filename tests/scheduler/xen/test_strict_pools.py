"""The driver where pools refuse what looks harmless: guests without tools, tracked disks, odd vCPUs, busy pools."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import trio

from scheduler.drivers.hypervisor import (
    DiskSpec,
    Migration,
    MigrationFailed,
    PowerAction,
    PowerState,
    Refused,
    WrongState,
)
from scheduler.xen.driver import XenPool
from scheduler.xen.verbs import guest_tools
from scheduler.xen.verbs.building import socket_cores
from scheduler.xensim.model.latency import Latencies
from tests.scheduler.xen.simulated import MIB, Simulation, driving, local_sr, server_spec, shared_sr, simulation
from tests.scheduler.xen.verbs.test_migration import crossing, running

BOOTING = Latencies(factor=0.01, boot_s=60.0)
"""Guests whose tools come after 0.6 s."""


@pytest.fixture
async def two(tmp_path: Path) -> AsyncIterator[tuple[Simulation, XenPool, XenPool]]:
    """Two pools of one host, and a driver at each."""
    async with (
        simulation(tmp_path, pools=2, hosts=1, shared_bytes=0) as sim,
        driving(sim.xen_pool(0)) as first,
        driving(sim.xen_pool(1)) as second,
    ):
        yield sim, first, second


async def started(pool: XenPool) -> Migration:
    """A server that started this moment, with a volume beside it; and a move to the other host."""
    inventory = await pool.inventory()
    await running(pool, inventory, shared=True)
    await pool.create_disk(DiskSpec("v1", "volume", 8 * MIB, shared_sr(inventory).uuid))
    return Migration(inventory.hosts[1].uuid)


@pytest.mark.slow
async def test_what_needs_the_guest_tools_waits_for_them(
    sim: Simulation, pool: XenPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disk goes into a server that has just started, and out; it moves, reboots, stops and is suspended."""
    monkeypatch.setattr(guest_tools, "TOOLS_RETRY_S", 0.05)
    sim.pool().latencies = BOOTING
    move = await started(pool)
    for method in ("VM.clean_reboot", "VM.clean_shutdown"):  # also on a machine so slow that the guest is always up
        sim.fault(method, error=["VM_LACKS_FEATURE", "vm"], count=1)
    assert (await pool.attach_disk("s1", "v1")).plugged
    await pool.power("s1", PowerAction.RESET)
    await pool.detach_disk("s1", "v1")
    await pool.power("s1", PowerAction.RESET)
    await pool.migrate("s1", move)
    await pool.power("s1", PowerAction.RESET)
    await pool.power("s1", PowerAction.REBOOT)
    assert (await pool.power("s1", PowerAction.SHUT_DOWN)).power is PowerState.HALTED
    await pool.power("s1", PowerAction.START)
    assert (await pool.power("s1", PowerAction.SUSPEND)).power is PowerState.SUSPENDED


@pytest.mark.slow
async def test_a_guest_without_tools_is_waited_for_in_vain(
    sim: Simulation, pool: XenPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error says what to do, and nothing is left half attached."""
    monkeypatch.setattr(guest_tools, "TOOLS_RETRY_S", 0.02)
    monkeypatch.setattr(guest_tools, "TOOLS_S_MAX", 0.1)
    sim.pool().latencies = Latencies(factor=0.01, boot_s=1e6)
    move = await started(pool)
    with pytest.raises(WrongState, match=r"guest tools .* or stop the server, then attach the disk"):
        await pool.attach_disk("s1", "v1")
    with pytest.raises(WrongState, match="or stop the server, then move it"):
        await pool.migrate("s1", move)
    found = await pool.find_server("s1")
    assert found is not None
    assert [disk.disk_id for disk in found.disks] == ["s1-root"]


async def tracked(sim: Simulation, pool: XenPool) -> Migration:
    """A server whose disk a backup tool tracks, and its move to the other host's own storage."""
    inventory = await pool.inventory()
    await running(pool, inventory)
    [root] = sim.disks()
    sim.pool().database.set(root, cbt_enabled=True)
    sim.settle()
    there = inventory.hosts[1]
    ticket = await pool.prepare_receive(there.uuid)
    return Migration(there.uuid, {"s1-root": local_sr(inventory, there).uuid}, ticket=ticket)


@pytest.mark.slow
async def test_changed_block_tracking_ends_with_a_move(sim: Simulation, pool: XenPool) -> None:
    """The caller is told which disk needs a full backup; when the move fails it is tracked as before."""
    move = await tracked(sim, pool)
    sim.fault("VM.migrate_send", error=["VM_MIGRATE_FAILED", "vm", "a", "b", "mirror broke"], count=1)
    with pytest.raises(MigrationFailed):
        await pool.migrate("s1", move)
    assert [vdi["cbt_enabled"] for vdi in sim.disks()] == [True]
    [notice] = await pool.migrate("s1", move)
    assert "'root'" in notice
    assert [vdi["cbt_enabled"] for vdi in sim.disks()] == [False]


@pytest.mark.slow
async def test_a_tracked_snapshot_keeps_a_server_where_it_is(sim: Simulation, pool: XenPool) -> None:
    """It is another tool's: the error names it, and nothing is changed."""
    move = await tracked(sim, pool)
    [vm] = sim.servers()
    await pool._context.task("VM.snapshot", vm.ref, "backup of Monday")
    with pytest.raises(Refused, match=r"'backup of Monday'.*delete that snapshot first"):
        await pool.migrate("s1", move)
    assert [vdi["cbt_enabled"] for vdi in sim.disks()] == [True, True]


@pytest.mark.slow
async def test_snapshots_go_along_to_another_pool(two: tuple[Simulation, XenPool, XenPool]) -> None:
    """Ours is known by its id over there, and the server goes back to it."""
    sim, first, second = two
    await running(first, await first.inventory())
    await first.snapshot_server("s1", "snap1", "before")
    await first.migrate("s1", await crossing(first, second))
    assert await second.find_server("s1") is not None
    after = await second.inventory(fresh=True)
    assert sorted(vm.snapshot_id for vm in after.vms) == ["", "snap1"]
    await second.revert_server("s1", "snap1")
    await second.delete_server_snapshot("snap1")
    await second.destroy_server("s1")
    assert sim.disks(0) == sim.disks(1) == []


@pytest.mark.slow
@pytest.mark.parametrize(("vcpus", "cores"), [(1, "1"), (2, "2"), (3, "3"), (4, "2")])
async def test_vcpus_fit_the_sockets_of_a_template(sim: Simulation, pool: XenPool, vcpus: int, cores: str) -> None:
    """A template with two cores a socket makes servers of any size, and they start; each has a seed of its own."""
    inventory = await pool.inventory()
    spec = server_spec(inventory, template="Windows Server 2022 (64-bit)", vcpu_count=vcpus)
    await pool.create_server(spec, inventory.hosts[0].uuid)
    await pool.power("s1", PowerAction.START, inventory.hosts[0].uuid)
    [vm] = sim.servers()
    assert vm["platform"]["cores-per-socket"] == cores
    seeds = [row["other_config"].get("mac_seed") for row in sim.rows("VM") if not row["is_control_domain"]]
    assert None not in seeds
    assert len(set(seeds)) == len(seeds)


def test_more_cores_rather_than_more_sockets() -> None:
    """Some guests are licensed by the socket; what is no number is left for the pool to refuse."""
    assert [socket_cores("4", vcpus) for vcpus in (1, 4, 6, 8, 12)] == ["1", "4", "6", "4", "4"]
    assert socket_cores("", 3) == ""
    assert socket_cores("x", 3) == "x"


@pytest.mark.medium
async def test_a_busy_pool_is_followed_by_one_reader(sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    """With 40 changes a second and answers 50 ms late no look fails, and no two polls are ever under way."""
    sim.pool().latencies = Latencies(factor=0.001)
    under_way, most = 0, 0
    serve = sim.server.call

    async def counted(pool: Any, host: Any, call: Any, exchange: Any) -> Any:
        nonlocal under_way, most
        polls = call.method == "event.from"
        under_way += polls
        most = max(most, under_way)
        try:
            return await serve(pool, host, call, exchange)
        finally:
            under_way -= polls

    monkeypatch.setattr(sim.server, "call", counted)

    async def change(number: int = 0) -> None:
        while True:
            number += 1
            sim.pool().database.set(sim.host(0), name_description=str(number))
            sim.settle()
            await trio.sleep(1 / 40)

    async with driving(sim.xen_pool()) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(change)
        for _ in range(10):
            await pool.find_server("nobody")
        async with trio.open_nursery() as many:
            for _ in range(20):
                many.start_soon(pool.find_server, "nobody")
        nursery.cancel_scope.cancel()
    assert most == 1
