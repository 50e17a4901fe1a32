"""Hosts whose name, address or identity changes. Their agents report, and change nothing."""

from dataclasses import replace

import pytest

from scheduler.drivers.fencing import Signs
from scheduler.drivers.hypervisor import PowerState, Unreachable, VmFacts, WrongState
from scheduler.drivers.notes import MemoryNotes
from scheduler.libvirt.calls.host import Describe
from scheduler.libvirt.calls.servers import DestroyVm
from scheduler.libvirt.hosts import Hosts, Member
from scheduler.libvirt.missed import Missed
from scheduler.libvirt.takeover import Takeover
from scheduler.libvirt.wire import NO_ANSWER, Access, Agent
from tests.scheduler.libvirt.test_view import ROOT, VM, seen, storage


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
    made = Site()

    async def call(agent, call, *_):
        if call.changes:
            made.changes.append(call)
        if agent.address not in made.reports:
            raise Unreachable("silent", NO_ANSWER)
        return made.reports[agent.address] if isinstance(call, Describe) else None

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

    monkeypatch.setattr("scheduler.libvirt.hosts.machine_answers", is_up)
    restored = await site.controller()
    with pytest.raises(WrongState, match="not fenced"):
        await Takeover(restored).take_over("web", "b")
    assert (site.changes, (await site.controller()).view.is_dead("a")) == ([], False)
    await Takeover(restored).declare_dead("a")
    await restored.check_deaths()
    assert restored.view.is_dead("a")
