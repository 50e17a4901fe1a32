"""Hosts whose name, address or identity changes. Their agents report, and change nothing."""

from dataclasses import replace

import pytest
import trio

from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import Gone, PowerState, Unreachable, VmFacts, WrongState
from scheduler.drivers.notes import MemoryNotes
from scheduler.drivers.replication import RING_SR
from scheduler.libvirt.calls.host import DescribeChanges
from scheduler.libvirt.calls.moves import EndMove
from scheduler.libvirt.calls.servers import DestroyVm
from scheduler.libvirt.calls.takeover import DiscardLeftover, TakeOver
from scheduler.libvirt.controller.hosts import Hosts, Member
from scheduler.libvirt.controller.missed import Missed
from scheduler.libvirt.controller.takeover import TAKE_OVER_AFTER_S, Takeover
from scheduler.libvirt.report_changes import Reporter
from scheduler.libvirt.wire import NO_ANSWER, Access, Agent
from tests.scheduler.libvirt.test_view import MOVE, ROOT, VM, seen, storage


class Site:
    """Host `a` has the server, whose disk `b` reaches too. `reports` is by address."""

    def __init__(self):
        shared = [storage("shared", ROOT)]
        self.reports = {"unix:/a": seen("a", VM, srs=shared).report, "unix:/b": seen("b", srs=shared).report}
        self.members, self.notes = [Member("a", "unix:/a"), Member("b", "unix:/b")], MemoryNotes()
        self.changes = []

    async def controller(self):
        """One that has just started."""
        hosts = Hosts("us", Access(b""), lambda: self.members, self.notes)
        await hosts.refresh()
        return hosts


@pytest.fixture
def site(monkeypatch):
    made, reporters = Site(), {address: Reporter(address) for address in ("unix:/a", "unix:/b")}

    async def call(agent, call, *_):
        if call.changes:
            made.changes.append(call)
        if agent.address not in made.reports:
            raise Unreachable("silent", NO_ANSWER)
        return (
            reporters[agent.address].answer(call, made.reports[agent.address])
            if isinstance(call, DescribeChanges)
            else None
        )

    monkeypatch.setattr(Agent, "call", call)
    return made


async def test_a_renamed_host_is_called_by_its_new_name(site):
    """It keeps what it has missed, and nothing is left under the old name."""
    hosts = await site.controller()
    await hosts.note_missed(hosts.link("a"), "other", Missed("db", deleted=True))
    site.members[0] = Member("new", "unix:/a")
    await hosts.refresh()
    for each in (hosts, await site.controller()):
        assert (each.agent("a").name, list(each.link("a").missed)) == ("new", ["other"])
    assert sorted(site.notes.values) == ["host/b", "host/new", "missed/new/other"]


async def test_a_reinstalled_hosts_servers_stay_known(site):
    """Its earlier self is never fenced unasked, and is declared dead only when its guests have stopped."""
    hosts = await site.controller()
    guest = VmFacts(VM.uuid, "ringstead-web", PowerState.RUNNING, "a2", 1, 1)
    site.reports["unix:/a"] = replace(seen("a2").report, foreign=(guest,))
    await hosts.refresh()
    for each in (hosts, await site.controller()):
        assert (each.view.vms["web"].host, each.view.is_live("a"), each.view.is_live("a2")) == ("a", False, True)
    assert await Takeover(hosts).signs_of_life("a") is Signs.LEFT
    with pytest.raises(WrongState, match="virsh destroy ringstead-web"):
        await Takeover(hosts).declare_dead("a")
    site.reports["unix:/a"] = seen("a2").report
    await Takeover(hosts).declare_dead("a")
    assert hosts.view.is_dead("a")


async def test_a_host_at_another_ones_address_is_not_taken_for_it(site):
    """It gets none of the other's calls, since it would say that a server which it lacks is deleted."""
    hosts = await site.controller()
    site.members[0] = Member("a", "unix:/b")
    view = await hosts.refresh()
    assert (view.vms["web"].host, view.is_live("a"), view.is_live("b")) == ("a", False, True)
    with pytest.raises(Unreachable, match="identity of host b"):
        await hosts.call("a", DestroyVm("web"))
    site.members[0] = Member("a", "unix:/a")
    assert (await hosts.refresh()).is_live("a")


async def test_a_host_that_has_left_stays_known_while_it_holds_a_disk(site):
    """Only a host that is known can be declared dead, and only that frees its disks."""
    site.reports["unix:/a"] = replace(site.reports["unix:/a"], vms=())
    await site.controller()
    del site.members[0]
    hosts = await site.controller()
    assert await Takeover(hosts).signs_of_life("a") is Signs.LEFT, "its BMC may belong to another host by now"
    site.reports["unix:/b"] = seen("b", srs=[storage("shared")]).report
    await hosts.refresh()
    assert sorted((await hosts.refresh()).hosts) == ["b"]


async def test_the_copy_that_a_move_has_left_stays_with_its_dead_holder(site):
    """That host deletes it on its return. Nobody would, once it had another holder."""
    moved = replace(VM, epoch=1, slots=(replace(VM.slots[0], sr="local"),))
    srs = [storage("shared", ROOT), storage("local", replace(ROOT, sr="local", holder="b", epoch=1))]
    site.reports["unix:/b"] = seen("b", moved, srs=srs).report
    fencing = Takeover(await site.controller())
    del site.reports["unix:/a"]
    await fencing.declare_dead("a")
    assert await fencing.tidy()
    assert site.changes == []


async def test_an_old_note_does_not_detach_a_disk_that_was_attached_again(site):
    """The database was restored from the time when the host was dead."""
    hosts = await site.controller()
    await hosts.note_missed(hosts.link("a"), VM.uuid, Missed("web", detached=(("shared", "root"),)))
    assert await Takeover(hosts).tidy()
    assert (site.changes, hosts.view.vms["web"].vm.slots) == ([], VM.slots)


async def test_a_restored_note_does_not_make_a_running_machine_dead(site, monkeypatch):
    """Its disks are taken only after it has been fenced again."""
    hosts = await site.controller()
    del site.reports["unix:/a"]
    await Takeover(hosts).declare_dead("a")

    async def is_up(address):
        return True

    monkeypatch.setattr("scheduler.libvirt.controller.hosts.machine_answers", is_up)
    restored = await site.controller()
    with pytest.raises(WrongState, match="not fenced"):
        await Takeover(restored).take_over("web", "b")
    assert (site.changes, (await site.controller()).view.is_dead("a")) == ([], False)
    await Takeover(restored).declare_dead("a")
    await restored.check_deaths()
    assert restored.view.is_dead("a")


RING_VM = replace(VM, slots=(replace(VM.slots[0], sr=RING_SR),))
RING_ROOT = replace(ROOT, sr=RING_SR)


def ring(*disks):
    listed = storage(RING_SR, *disks)
    return replace(listed, facts=replace(listed.facts, shared=True))


async def after_silence_of_a(site, *vms_of_b):
    """The server is on the ring."""
    srs = [ring(RING_ROOT)]
    site.reports = {"unix:/a": seen("a", RING_VM, srs=srs).report, "unix:/b": seen("b", *vms_of_b, srs=srs).report}
    hosts = await site.controller()
    del site.reports["unix:/a"]
    await hosts.refresh()
    return Takeover(hosts)


async def test_a_takeover_ends_a_move_that_only_its_target_has_reported(site, autojump_clock):
    """The new record outranks the arriving one. The call says how the disks stood."""
    fencing = await after_silence_of_a(site, replace(RING_VM, epoch=1, move=MOVE))
    with pytest.raises(Gone):  # these agents write no record
        await fencing.take_over("web", "b")
    taking = TakeOver(replace(RING_VM, epoch=2), (), silent_hosts=("a",), ring_disks=(("root", "a", 0),))
    assert site.changes == [EndMove("web", "move", commit=False), taking]
    assert trio.current_time() >= TAKE_OVER_AFTER_S


async def test_an_agent_that_only_restarts_keeps_its_servers(site, autojump_clock):
    """The takeover waits for it, and then changes nothing."""
    fencing = await after_silence_of_a(site)

    async def restart():
        await trio.sleep(TAKE_OVER_AFTER_S - 1)
        site.reports["unix:/a"] = seen("a", RING_VM, srs=[ring(RING_ROOT)]).report

    async with trio.open_nursery() as nursery:
        nursery.start_soon(restart)
        with pytest.raises(WrongState, match="answers again"):
            await fencing.take_over("web", "b")
    assert site.changes == []


@pytest.mark.parametrize("doubt", ["", "the holder is only silent", "the move is open", "the copy is newer"])
async def test_what_a_conversion_has_left_on_the_ring_is_discarded(site, doubt):
    """Host `b` died while it filled the copy. Nothing is deleted while that may be the real disk, or become it."""
    move = replace(MOVE, copied=(("root", "local", RING_SR),), prepared=True) if doubt == "the move is open" else None
    vm = replace(VM, slots=(replace(VM.slots[0], sr="local"),), move=move)
    leftover = replace(RING_ROOT, holder="b", epoch=1, unfinished=doubt != "the copy is newer")
    site.reports["unix:/a"] = seen("a", vm, srs=[storage("local", replace(ROOT, sr="local")), ring(leftover)]).report
    fencing = Takeover(await site.controller())
    del site.reports["unix:/b"]
    if doubt != "the holder is only silent":
        await fencing.declare_dead("b")
    await fencing._catch_up()
    assert site.changes == ([] if doubt else [DiscardLeftover(leftover)])
