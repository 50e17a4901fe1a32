"""Where an election starts, and how far each copy can stand in for its source."""

from dataclasses import replace

from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.election import choose_start, rank
from scheduler.libvirt.ring_disks.layout import Layout
from scheduler.libvirt.ring_disks.record import Record, Status
from scheduler.libvirt.ring_disks.verdict import Rank
from scheduler.libvirt.tracking import Tracking

ABC = Record(("a", "b", "c"), version=1)
BEST, FLUSHED, OLDER = Rank.BEST, Rank.FLUSHED, Rank.OLDER


def copy(store, joined, **fields):
    return Status(store, "group", joined, joined, ABC, **fields)


def ranks(*statuses):
    """The first one is the source."""
    return [rank(each, statuses[0], statuses) for each in statuses]


def test_an_epoch_that_no_majority_joined_outranks_nobody():
    """A power cut can end an election after one copy has joined. The best of the others still has every flushed write."""
    assert ranks(copy("a", 6), copy("b", 5), copy("c", 3)) == [BEST, FLUSHED, OLDER]
    assert ranks(copy("a", 6), copy("b", 5), copy("c", 5)) == [BEST, FLUSHED, FLUSHED]


def test_a_copy_is_older_if_the_sources_epoch_may_have_been_used():
    """The third copy has joined it, is away, or may have forgotten that it did."""
    assert ranks(copy("a", 6), copy("b", 5), copy("c", 6)) == [BEST, OLDER, BEST]
    assert ranks(copy("a", 6), copy("b", 5)) == [BEST, OLDER]
    assert ranks(copy("a", 6), copy("b", 5), copy("c", 5, is_restored=True)) == [BEST, OLDER, OLDER]
    assert ranks(copy("a", 6), copy("b", 5), Status("c", "group")) == [BEST, OLDER, OLDER]


def test_the_copies_that_a_recovery_gave_up_are_older():
    """They may even have joined a higher epoch than the copy that was recovered."""
    assert ranks(copy("a", 3 + 2**32), copy("b", 5), copy("c", 5)) == [BEST, OLDER, OLDER]


def test_a_copy_with_a_record_that_the_source_never_got_is_older():
    """That record may have made it delete a layer which the source's record still has."""
    ahead = replace(copy("b", 5), record=replace(ABC, version=2))
    assert ranks(copy("a", 6), ahead, copy("c", 3)) == [BEST, OLDER, OLDER]


def test_a_recovery_forgets_which_blocks_have_changed():
    """The copy that is left may have got writes as a learner, which neither its record nor its list shows."""
    disk = Disk("disk", "owner", "uuid", "ring", "disk", 1 << 30)
    layout = Layout().with_top(disk, 0, Tracking().with_mark("backup"))
    record = replace(ABC, layout=layout, checksums=True, list_id=7)
    a, b, c = (replace(copy(store, 5), record=record) for store in "abc")
    assert choose_start([a, b, c], record).record == record

    start = choose_start([c, Status("d", "group"), Status("e", "group")], record.with_stores(("c", "d", "e")))
    assert start.is_forced
    assert start.record.layout.get("disk").tracking.mark("backup").lost
    assert start.record.list_id == 0
