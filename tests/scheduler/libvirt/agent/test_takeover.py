"""Calls that take disks on the ring, served late. Real disk services, and an agent without domains."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.agent import ring
from scheduler.libvirt.agent.disks.copying import discard_leftover
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.servers import stalls, takeover
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.calls.ring import RING_SR, RingConfig
from scheduler.libvirt.calls.takeover import DiscardLeftover, TakeDisks, TakeOver
from scheduler.libvirt.model import Move, Slot, Vm
from scheduler.libvirt.pausing import DiskAccess
from scheduler.libvirt.wire import Access
from tests.scheduler.libvirt.ring_disks.services import services

VM = Vm("web", "owner", "00000000-0000-0000-0000-000000000001", "web", 1, 1, 1, 1, slots=(Slot(0, "disk", RING_SR),))
ARRIVING = replace(VM, move=Move("move", "a", "b", ("a", ""), ("b", "")))


@asynccontextmanager
async def agent_of_b(folder):
    """With the services of `a`, which holds the disk, and of `b`."""

    async def no_domain(vm):
        return None

    async with services(folder) as (a, b, _):
        await a.create()
        host = Host(AgentSettings(name="b", folder=b.folder, listen="", libvirt_uri="test:///default"), Access(b"key"))
        host.uuid, host.domain = "b", no_domain
        ring._open(host, RingConfig())
        yield host, a, b


@pytest.mark.parametrize(("holder", "epoch"), [("c", 0), ("a", 2)])
async def test_a_late_takeover_leaves_the_disks_to_their_new_home(tmp_path, holder, epoch):
    """That home had no record when the call was sent, or has got the server back since."""
    async with agent_of_b(tmp_path) as (host, a, b):
        call = TakeOver(VM, ("c",), silent_hosts=("a",), ring_disks=(("disk", "a", 0),))
        await a.change(holder=holder, epoch=epoch)
        with pytest.raises(TryAgain, match="not fenced"):
            await takeover.take_over(host, call, None)
        assert ((await b.find()).holder, host.vms.find("web")) == (holder, None)
        await takeover.take_over(host, replace(call, ring_disks=(("disk", holder, epoch),)), None)
        assert ((await b.find()).holder, (await b.find()).epoch, host.vms.find("web")) == ("b", epoch + 1, VM)


async def test_an_arriving_record_is_not_a_finished_takeover(tmp_path):
    """It has the same epoch, and goes when the move is called off."""
    async with agent_of_b(tmp_path) as (host, _, _):
        await host.vms.save(ARRIVING)
        with pytest.raises(TryAgain, match="has not ended the move"):
            await takeover.take_over(host, TakeOver(VM, ("a",), ring_disks=(("disk", "a", 0),)), None)


async def test_a_leftover_goes_with_its_snapshots_while_its_holder_is_down(tmp_path):
    """Not if its record has changed, nor while the server moves."""
    async with agent_of_b(tmp_path) as (host, a, b):
        await a.snapshot("before")
        seen = await b.find()
        await a.stop()
        await discard_leftover(host, DiscardLeftover(replace(seen, unfinished=True)), None)
        await host.vms.save(ARRIVING)
        with pytest.raises(TryAgain, match="is being moved"):
            await discard_leftover(host, DiscardLeftover(seen), None)
        assert await b.find() == seen
        await host.vms.remove("web")
        await discard_leftover(host, DiscardLeftover(seen), None)
        assert (await b.find(), await b.find("before")) == (None, None)


async def test_a_guest_that_waits_for_a_deleted_disk_is_cut(tmp_path, monkeypatch):
    """Unless the disk has left its record meanwhile."""
    destroyed = []

    async def cut(host, vm, is_failure):
        destroyed.append(vm)

    monkeypatch.setattr(takeover, "cut", cut)
    async with agent_of_b(tmp_path) as (host, _, _):
        vm = await host.vms.save(replace(VM, slots=(Slot(1, "deleted", RING_SR),)))
        assert await stalls.access_of(host, [vm], fresh=True) == {"web": DiskAccess.TAKEN}
        await takeover.cut_dispossessed(host, vm)
        await host.vms.save(vm.without(["deleted"]))
        await takeover.cut_dispossessed(host, vm)
        assert destroyed == [vm]


async def test_a_late_call_takes_no_disk_that_has_been_taken_over_since(tmp_path):
    """Although the same host holds it again."""
    async with agent_of_b(tmp_path) as (host, a, b):
        await a.change(epoch=2)
        for epoch, holder in ((0, "a"), (2, "b")):
            await takeover.take_disks(host, TakeDisks("web", ("a",), ring_disks=(("disk", "a", epoch),)), None)
            assert (await b.find()).holder == holder


async def test_failover_takes_nothing_from_a_host_that_the_target_hears(tmp_path):
    """Whatever the controller has concluded."""
    async with agent_of_b(tmp_path) as (host, _, b):
        call = TakeOver(VM, (), silent_hosts=("a",), ring_disks=(("disk", "a", 0),), is_unasked=True)
        with pytest.raises(TryAgain, match="does not confirm"):
            await takeover.take_over(host, call, None)
        assert (await b.find()).holder == "a"
