"""A host's report, sent as changes."""

from dataclasses import replace
from random import Random

import pytest

from scheduler.drivers.differences import differing
from scheduler.drivers.hypervisor import PowerState
from scheduler.drivers.replication import RING_SR
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.libvirt import change_log
from scheduler.libvirt.calls.host import ReportChanges
from scheduler.libvirt.model import Guest, Slot, VmReport
from scheduler.libvirt.report_changes import Mirror, Reporter
from scheduler.libvirt.wire import pack, unpack
from tests.scheduler.libvirt.test_ring_stores import disk, host, uuid_of
from tests.scheduler.libvirt.test_view import VM


def held(name, number=1):
    return replace(disk(name, 1, 2, 3), holder=uuid_of(number))


def grown(old, used_bytes):
    copies = tuple(replace(copy, used_bytes=used_bytes) for copy in old.replication.copies)
    return replace(old, used_bytes=used_bytes, replication=replace(old.replication, copies=copies))


def ask(reporter, mirror, report, **wanted):
    """Return the next mirror, and the answer as it came over the wire."""
    call = mirror.question(**wanted)
    changes = unpack(pack(reporter.answer(call, report)), ReportChanges)
    return mirror.after(call, changes), changes


def ring_disks(report):
    return {each.disk_id: each for sr in report.srs if sr.facts.uuid == RING_SR for each in sr.disks}


def test_a_share_has_held_and_used_disks_and_free_ones_with_their_first_copy_there():
    """A free disk passes to the next copy's host while the first is away. Only the list has the others."""
    free = disk("free", 1, 2, 3), disk("theirs", 2, 1, 3), disk("orphan", 2, 1, 3, away=(2,))
    report = host(1, held("mine"), held("other", 2), held("taken", 2), *free).report
    report = replace(report, vms=(VmReport(replace(VM, slots=(Slot(0, "taken", RING_SR),)), PowerState.RUNNING),))
    mirror, _ = ask(Reporter("run"), Mirror(), report, wants_list=True)
    assert ring_disks(mirror.report).keys() == {"mine", "taken", "free", "orphan"}
    assert len(mirror.listed.disks) == 6


def test_one_change_among_many_disks_sends_one_disk():
    """The others stay the same objects."""
    reporter, disks = Reporter("run"), [held(f"disk-{number}") for number in range(200)]
    before, _ = ask(reporter, Mirror(), host(1, *disks).report, wants_list=True)
    disks[7] = replace(disks[7], name="renamed")
    after, changes = ask(reporter, before, host(1, *disks[1:]).report, wants_list=True)
    assert (changes.listed, changes.unlisted) == ((disks[7],), ("disk-0",))
    assert ring_disks(changes.report).keys() == {"disk-7"}
    gone, come = differing(before.listed.disks, after.listed.disks)
    assert ({each.disk_id for each in gone}, come) == ({"disk-0", "disk-7"}, [disks[7]])


def test_growth_is_sent_only_on_request_and_only_for_the_share():
    """It is not forgotten while nobody asks."""
    reporter, disks = Reporter("run"), [held("mine"), held("other", 2)]
    mirror, first = ask(reporter, Mirror(), host(1, *disks).report, wants_list=True)
    report = host(1, *(grown(each, 4096) for each in disks)).report
    mirror, quiet = ask(reporter, mirror, report, wants_list=True)
    assert (quiet.version, ring_disks(quiet.report), quiet.listed) == (first.version, {}, ())
    mirror, figures = ask(reporter, mirror, report, wants_list=True, wants_figures=True)
    assert (ring_disks(mirror.report)["mine"].used_bytes, figures.listed) == (4096, ())


@pytest.mark.parametrize("seed", range(10))
def test_every_mirror_becomes_the_hosts_report(seed, monkeypatch):
    """Several callers follow at their own pace, lose answers, and outlast the agent and its memory of removals."""
    monkeypatch.setattr(change_log, "REMOVALS_MAX", 3)
    chance, reporter, mirrors = Random(seed), Reporter("first"), [Mirror()] * 3
    disks, vms = {}, {}
    for step in range(150):
        name = f"thing-{chance.randrange(8)}"
        fresh = replace(disk(name, 1, 2, 3, away=chance.choice([(), (), (2,)])), holder=uuid_of(1))
        stall = chance.choice([None, Stall(StallReason.NO_MAJORITY, "it waits")])
        vm = VmReport(replace(VM, uuid=name), PowerState.RUNNING, guest=Guest(chance.randrange(2)), stall=stall)
        table, value = chance.choice([(disks, grown(fresh, chance.randrange(3))), (vms, vm)])
        table[name] = value
        if chance.random() < 0.4:
            del table[name]
        if chance.random() < 0.03:
            reporter = Reporter(f"run-{step}")
        report = replace(host(1, *disks.values()).report, vms=tuple(vms.values()))
        number, wants_list = chance.randrange(3), chance.random() < 0.8
        mirror, _ = ask(reporter, mirrors[number], report, wants_list=wants_list, wants_figures=True)
        assert {key: pack(each) for key, each in ring_disks(mirror.report).items()} == {
            key: pack(each) for key, each in disks.items()
        }
        assert {each.vm.uuid: (each, each.guest, each.stall) for each in mirror.report.vms} == {
            key: (each, each.guest, each.stall) for key, each in vms.items()
        }
        if wants_list:
            assert {each.disk_id: len(each.replication.current) for each in mirror.listed.disks} == {
                key: len(each.replication.current) for key, each in disks.items()
            }
        if chance.random() < 0.8:
            mirrors[number] = mirror
