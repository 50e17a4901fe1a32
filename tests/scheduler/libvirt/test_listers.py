"""The controller among hosts that report changes: whom it asks, what it gets, and what it stores."""

from dataclasses import replace

import pytest
import trio

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import Refused, Unreachable
from scheduler.drivers.notes import MemoryNotes
from scheduler.libvirt.calls.disks import DeleteDisk, MakeDisk
from scheduler.libvirt.calls.host import AwaitChange, Describe, DescribeChanges
from scheduler.libvirt.controller.hosts import NEXT_LISTER_S, REREAD_S, Hosts, Member
from scheduler.libvirt.report_changes import Reporter
from scheduler.libvirt.wire import NO_ANSWER, SILENCE_S, Access, Agent, pack
from tests.scheduler.libvirt.test_report_changes import grown, held
from tests.scheduler.libvirt.test_ring_stores import disk, host, uuid_of

NUMBERS = range(1, 9)


class Site:
    """Eight hosts, each of which holds one disk. `sent` has the host and the size of each answer with a report."""

    def __init__(self):
        self.disks = {f"d{number}": held(f"d{number}", number) for number in NUMBERS}
        self.reporters = {number: Reporter(str(number)) for number in NUMBERS}
        self.silent, self.old, self.unseen, self.sent, self.notes = set(), set(), set(), [], MemoryNotes()

    def controller(self):
        members = [Member(f"h{number}", f"unix:/{number}") for number in NUMBERS]
        return Hosts("us", Access(b""), lambda: members, self.notes)

    async def call(self, number, call):
        await trio.lowlevel.checkpoint()
        if number in self.silent:
            await trio.sleep(SILENCE_S)
            raise Unreachable("silent", NO_ANSWER)
        match call:
            case AwaitChange():
                await trio.sleep(call.wait_s)
                return False
            case MakeDisk():
                self.disks[call.disk.disk_id] = call.disk
                return call.disk
            case DeleteDisk():
                return self.disks.pop(call.disk_id) and None
            case DescribeChanges() if number in self.old:
                raise Refused("host h runs an earlier version of Ringstead, which lacks DescribeChanges; upgrade it")
        seen = (each for each in self.disks.values() if each.disk_id not in self.unseen)
        report = host(number, *seen, ring_problem="two zones are silent" if self.unseen else "").report
        report = replace(report, knows_changes=number not in self.old)
        answer = report if isinstance(call, Describe) else self.reporters[number].answer(call, report)
        self.sent.append((number, len(pack(answer))))
        return answer

    def readers(self):
        """Return the hosts that were read since the last call."""
        numbers, self.sent = [number for number, _ in self.sent], []
        return numbers


@pytest.fixture
def site(monkeypatch):
    made = Site()
    monkeypatch.setattr(Agent, "call", lambda agent, call, *_: made.call(int(agent.name[1:]), call))
    return made


def listers(hosts):
    return {int(name[1:]) for name, link in hosts.links.items() if link.listed is not None}


async def test_a_new_volume_is_read_from_its_maker_and_one_lister(site, autojump_clock):
    """Neither answer grows with the other disks, and a creation asks no quiet host."""
    site.disks |= {f"more{number}": held(f"more{number}", 8) for number in range(100)}
    hosts = site.controller()
    async with trio.open_nursery() as nursery:
        await nursery.start(hosts.run)
        await trio.sleep(1)
        site.readers()
        assert await hosts.find_disk("new", to_create=True) is None
        await hosts.call(uuid_of(8), MakeDisk(disk("new", 5, 6, 7)))
        assert "new" in hosts.view.disks
        assert max(size_bytes for _, size_bytes in site.sent) < 3000
        maker, lister = site.readers()
        assert (maker, lister in listers(hosts), len(listers(hosts))) == (8, True, 3)
        nursery.cancel_scope.cancel()


async def test_a_lister_that_hangs_delays_a_call_by_a_moment(site, autojump_clock):
    """The next one is asked beside it."""
    hosts = site.controller()
    await hosts.refresh()
    site.silent.add(max(listers(hosts), key=lambda number: hosts.links[f"h{number}"].order))
    began_s = trio.current_time()
    await hosts.call(uuid_of(8), MakeDisk(disk("new", 5, 6, 7)))
    assert ("new" in hosts.view.disks, round(trio.current_time() - began_s)) == (True, NEXT_LISTER_S)


async def test_a_disk_is_looked_up_elsewhere_if_the_host_that_is_asked_fails(site, autojump_clock):
    """The last view would pass for a fresh one."""
    site.disks["free"] = disk("free", 5, 6, 7)
    hosts = site.controller()
    await hosts.refresh()
    site.readers()
    await hosts.find_disk("free")
    site.silent.add(site.readers()[0])
    site.disks["free"] = replace(site.disks["free"], uuid="made anew")
    assert (await hosts.find_disk("free")).uuid == "made anew"


async def test_other_hosts_take_the_place_of_silent_listers(site, autojump_clock):
    """The disks of the silent hosts stay, and their lists are dropped."""
    hosts = site.controller()
    await hosts.refresh()
    site.silent = listers(hosts)
    view = await hosts.refresh()
    assert (view.lists_ring, view.disks.keys()) == (True, site.disks.keys())
    assert len(listers(hosts) - site.silent) == len(listers(hosts)) == 3


async def test_no_disk_is_forgotten_while_no_list_is_complete(site, autojump_clock):
    """Not by a new controller either, and not a free volume. One that the controller deletes goes at once."""
    site.disks["free"] = disk("free", 6, 7, 8)
    hosts = site.controller()
    await hosts.refresh()
    site.silent, site.unseen = {6, 7, 8}, {"free", "d7"}
    for each in (hosts, site.controller()):
        view = await each.refresh()
        assert (view.lists_ring, view.disks.keys()) == (False, site.disks.keys())
        assert not view.disks["free"].replication.answering
    await hosts.delete_disk(hosts.view.disks["d4"])
    assert hosts.view.disks.keys() == site.disks.keys()


async def test_a_backups_snapshot_does_not_store_its_hosts_report_again(site, autojump_clock):
    """A user's snapshot does."""
    hosts = site.controller()
    await hosts.refresh()
    stored = dict(site.notes.values)
    for name, is_stored in ((f"{BACKUP_DISK}1", False), ("mine", True)):
        await hosts.call(uuid_of(8), MakeDisk(replace(held(name, 8), snapshot_of="d8")))
        assert name in hosts.view.disks
        assert (site.notes.values != stored) == is_stored


async def test_growth_is_read_at_a_limited_rate_and_never_stored(site, autojump_clock, monkeypatch):
    """Reports in between do not carry it."""
    monkeypatch.setattr("scheduler.libvirt.controller.hosts.FIGURES_PER_S", len(site.disks) / REREAD_S)
    hosts = site.controller()
    async with trio.open_nursery() as nursery:
        await nursery.start(hosts.run)
        await hosts.refresh()
        stored = dict(site.notes.values)
        site.disks = {key: grown(each, 512) for key, each in site.disks.items()}
        assert {each.used_bytes for each in (await hosts.refresh()).disks.values()} == {0}
        await trio.sleep(2 * REREAD_S + 1)
        assert {each.used_bytes for each in hosts.view.disks.values()} == {512}
        assert site.notes.values == stored
        nursery.cancel_scope.cancel()


async def test_an_agent_of_an_earlier_release_sends_whole_reports_until_it_is_upgraded(site, autojump_clock):
    """The view is the same, and so it is after a rollback."""
    site.old = set(NUMBERS)
    hosts = site.controller()
    for number, old in enumerate((set(NUMBERS), set(), set(), {1, 8})):
        site.old = old
        site.disks[f"new{number}"] = disk(f"new{number}", 5, 6, 7)
        del site.disks[f"d{number + 1}"]
        view = await hosts.refresh()
        assert (view.lists_ring, view.disks.keys()) == (True, site.disks.keys())
        assert {int(name[1:]) for name, link in hosts.links.items() if link.stand_in} == old
