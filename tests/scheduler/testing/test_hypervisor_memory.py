"""What the pool in memory adds to the contract (`tests.scheduler.drivers.contract`): limits and outages."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import (
    DiskSpec,
    Migration,
    NextHost,
    NextSr,
    NicSpec,
    PowerAction,
    PowerState,
    Refused,
    ServerSpec,
    Superseded,
    TryAgain,
    Unreachable,
    WrongState,
)
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.testing.pool_memory import MemoryPool

GIB = 1 << 30


@pytest.fixture
def pool() -> MemoryPool:
    """Two hosts of 2 GiB with a local SR each, and a shared one."""
    made = MemoryPool("p")
    for host in ("h1", "h2"):
        made.add_host(host, 2 * GIB, 4)
        made.add_sr(f"{host}-local", 10 * GIB, frozenset({host}), shared=False)
    made.add_sr("shared", 10 * GIB, frozenset({"h1", "h2"}), shared=True)
    return made


def spec(name: str = "s", sr: str = "shared", build: int = 1, memory: int = GIB) -> ServerSpec:
    """A server of one disk."""
    return ServerSpec(name, name, build, memory, 1, DiskSpec(f"{name}-disk", "root", GIB, sr), "Other install media")


async def test_what_a_dead_builder_left_is_made_anew(pool: MemoryPool) -> None:
    """An unfinished VM of an earlier build goes with its disk; one of a later build is not touched."""
    hypervisor = MemoryHypervisor(pool)
    whole = await hypervisor.create_server(spec(), "h1")
    pool.vms[whole.uuid] = replace(whole, unfinished=True)
    pool.disks = {uuid: replace(disk, unfinished=True) for uuid, disk in pool.disks.items()}
    again = await hypervisor.create_server(spec(build=2), "h2")
    assert (list(pool.vms), len(pool.disks), again.build) == ([again.uuid], 1, 2)
    pool.vms[again.uuid] = replace(again, unfinished=True)
    with pytest.raises(Superseded):
        await hypervisor.create_server(spec(build=1), "h1")


async def test_a_missing_sr_or_network_has_its_own_error(pool: MemoryPool) -> None:
    """The contract also allows Gone for both."""
    with pytest.raises(NextSr):
        await MemoryHypervisor(pool).create_server(spec(sr="nowhere"), "h1")
    with pytest.raises(Refused):
        await MemoryHypervisor(pool).create_server(replace(spec(), nics=(NicSpec("none", "02:00:00:00:00:00"),)), "h1")


async def test_moves_need_room_and_reach(pool: MemoryPool) -> None:
    """A running server moves with a local disk only if that moves, too; three storage migrations at most; a dead host
    gives nothing away."""
    hypervisor = MemoryHypervisor(pool)
    await hypervisor.create_server(spec(sr="h1-local"), "h1")
    await hypervisor.power("s", PowerAction.START, "h1")
    with pytest.raises(NextSr):
        await hypervisor.migrate("s", Migration("h2"))
    ticket = await hypervisor.prepare_receive("h2")
    pool.migrating = 3
    with pytest.raises(TryAgain):
        await hypervisor.migrate("s", Migration("h2", {"s-disk": "h2-local"}, ticket=ticket))
    pool.migrating = 0
    for _ in range(2):
        await hypervisor.migrate("s", Migration("h2", {"s-disk": "h2-local"}, ticket=ticket))
    assert [disk.sr for disk in pool.disks.values()] == ["h2-local"]
    with pytest.raises(WrongState):
        await hypervisor.declare_dead("h2")
    pool.kill_host("h2")
    with pytest.raises(WrongState):
        await hypervisor.migrate("s", Migration("h1", {"s-disk": "h1-local"}, ticket=ticket))
    await hypervisor.declare_dead("h2")
    assert next(iter(pool.vms.values())).power is PowerState.HALTED


async def test_overruns_are_refused_and_counted(pool: MemoryPool) -> None:
    """Neither an SR's space nor a host's memory is given out twice. A suspended server resumes on another host."""
    hypervisor = MemoryHypervisor(pool)
    with pytest.raises(NextSr):
        await hypervisor.create_server(replace(spec(), root=DiskSpec("d", "root", 99 * GIB, "shared")), "h1")
    assert (pool.vms, pool.disks) == ({}, {})
    await hypervisor.create_server(spec("a", memory=2 * GIB), "h1")
    await hypervisor.create_server(spec("b"), "h1")
    await hypervisor.power("a", PowerAction.START, "h1")
    with pytest.raises(NextHost):
        await hypervisor.power("b", PowerAction.START, "h1")
    assert pool.overruns == 2
    await hypervisor.power("a", PowerAction.SUSPEND)
    assert (await hypervisor.power("a", PowerAction.RESUME, "h2")).power is PowerState.RUNNING


async def test_a_pool_out_of_reach_does_not_answer(pool: MemoryPool) -> None:
    """Not even with its last inventory."""
    pool.reachable = False
    with pytest.raises(Unreachable):
        await MemoryHypervisor(pool).inventory()
