"""Moves that a host ends late, after the pool has gone on without it. Each test writes the records that a crash leaves."""

from __future__ import annotations

import uuid
from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import DiskSpec, PowerAction, Unreachable
from scheduler.libvirt.calls.moves import EndMove, IsMoving, PrepareTarget
from scheduler.libvirt.model import Move, Vm
from tests.scheduler.libvirt.idle import MIB, domains_of, idle_spec, until
from tests.scheduler.libvirt.test_takeover import Site, hosts, site  # noqa: F401 - fixtures
from tests.support.hosts import TestHost, needs_hosts

pytest.importorskip("libvirt")

from scheduler.libvirt.agent.files import write_record
from scheduler.libvirt.agent.servers.moving.source import as_arrived
from scheduler.libvirt.agent.servers.moving.target import Decision
from scheduler.libvirt.agent.vms import Vms

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]


async def server_and_move(site: Site, *copied: tuple[str, str, str]) -> tuple[Vm, Move]:
    """A halted server on shared storage, and a move of it from the first host to the second."""
    await site.pool.create_server(idle_spec("s1", site.shared), site.one)
    source, target = ((host.name, host.agent.address) for host in site.hosts.hosts)
    return site.pool.hosts.view.vms["s1"].vm, Move(str(uuid.uuid4()), site.one, site.two, source, target, copied)


async def restart_with(host: TestHost, vm: Vm) -> None:
    """Start the host's agent again, with this record."""
    host.kill_agent()
    await Vms(host.folder / "vms").save(vm)
    host.start_agent()


async def moves_ended(site: Site) -> None:
    """Wait until no host has a move."""

    async def have_ended() -> bool:
        return not any(each.vm.move for each in (await site.pool.hosts.refresh_all()).records)

    await until(have_ended)


@pytest.mark.parametrize("late", ["source", "target"])
async def test_a_volume_that_lies_in_the_place_of_a_copy_is_kept(site: Site, late: str) -> None:
    """It was detached and moved there while the host was away. The host deletes only its own copy or original."""
    places = (site.shared, site.local) if late == "source" else (site.local, site.shared)
    vm, move = await server_and_move(site, ("v1", *places))
    await site.pool.create_disk(DiskSpec("v1", "v1", MIB, site.shared))
    if late == "source":
        decision = site.hosts[1].folder / "moves" / f"{move.move_id}.json"
        decision.parent.mkdir(exist_ok=True)
        write_record(decision, Decision(committed=True))
        await restart_with(site.hosts[0], replace(vm, move=replace(move, prepared=True)))
    else:
        await restart_with(site.hosts[1], as_arrived(vm, move))
    await moves_ended(site)
    assert "v1" in site.pool.hosts.view.disks


async def test_a_target_that_died_after_its_commit_blocks_and_takes_nothing(site: Site) -> None:
    """The server restarts on its source, and keeps its disks when the target returns."""
    vm, move = await server_and_move(site)
    first, second = site.hosts.hosts
    second.kill_agent()
    await restart_with(first, replace(vm, move=replace(move, prepared=True)))
    arrived = as_arrived(vm, replace(move, committed=True))
    await Vms(second.folder / "vms").save(arrived)
    link, reported = site.pool.hosts.link(site.two), site.pool.hosts.view.vms["s1"].report
    link.report = replace(link.report, vms=(replace(reported, vm=arrived),))
    try:
        await site.pool.declare_dead(site.two)
        assert (await site.pool.fencing.take_over("s1", site.one)).home == site.one
    finally:
        second.start_agent()
    assert await second.agent.call(EndMove("s1", move.move_id, commit=False))
    assert (await site.pool.hosts.refresh_all()).disks["s1-root"].holder == site.one


async def test_a_move_ends_after_its_target_got_another_address(site: Site) -> None:
    """The host that has the old address does not answer for it, and the controller tells the source the new one."""
    vm, move = await server_and_move(site)
    first, second = site.hosts.hosts
    asked = (site.two, second.name)
    for call in (EndMove("s1", move.move_id, True, asked), IsMoving("s1", move.move_id, asked)):
        with pytest.raises(Unreachable, match="answers at the address of host host-2"):
            await first.agent.call(call)
    lost = (second.name, f"unix:{site.hosts.folder}/nobody")
    await restart_with(first, replace(vm, move=replace(move, prepared=True, target_agent=lost)))
    await site.tidied()
    await moves_ended(site)
    assert site.records(0) == ["s1"]


async def test_deleting_a_server_deletes_the_copies_of_its_move(site: Site) -> None:
    """Its volume stays, and is there once."""
    vm, move = await server_and_move(site, ("v1", site.local, site.shared))
    await site.pool.create_disk(DiskSpec("v1", "v1", MIB, site.local))
    await site.pool.attach_disk("s1", "v1")
    first, second = site.hosts.hosts
    vm, lost = site.pool.hosts.view.vms["s1"].vm, (second.name, f"unix:{site.hosts.folder}/nobody")
    await restart_with(first, replace(vm, move=replace(move, prepared=True, target_agent=lost)))
    await second.agent.call(PrepareTarget(as_arrived(vm, move), "", b""))
    await site.pool.destroy_server("s1")
    assert [disk.sr for disk in site.pool.hosts.view.copies if disk.disk_id == "v1"] == [site.local]


async def test_deleting_a_server_stops_a_guest_that_has_lost_its_record(site: Site) -> None:
    """The host's folder was restored from before the server was built."""
    await server_and_move(site)
    await site.pool.power("s1", PowerAction.START, site.one)
    first = site.hosts[0]
    first.kill_agent()
    await Vms(first.folder / "vms").remove("s1")
    first.start_agent()
    await site.pool.destroy_server("s1")
    assert domains_of(first) == []
