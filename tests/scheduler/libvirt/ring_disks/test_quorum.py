"""Which copy is the source, how members change, and which copy may go."""

from dataclasses import replace
from itertools import combinations, pairwise

from scheduler.libvirt.ring_disks.catalog import Group
from scheduler.libvirt.ring_disks.quorum import choose_source, has_quorum, may_remove, next_members
from scheduler.libvirt.ring_disks.record import Record, Status

ABC = Record(("a", "b", "c"), version=1)


def copy(store, joined, record=ABC, **fields):
    return Status(store, "group", fields.pop("promised", joined), joined, record, **fields)


def by_store(*statuses):
    return {each.store: each for each in statuses}


def majorities_meet(old, new):
    sets = [set(each) for size in range(5) for each in combinations("abcd", size)]
    return all(one & two for one in sets if has_quorum(one, old) for two in sets if has_quorum(two, new))


def test_the_source_joined_last_and_has_lost_least():
    """The epoch decides, then the record, then whether the host has kept its power."""
    assert choose_source([copy("a", 4, is_intact=True), copy("b", 5)]).store == "b"
    assert choose_source([copy("a", 5, is_intact=True), copy("b", 5, replace(ABC, version=2))]).store == "b"
    assert choose_source([copy("a", 5, write_count=9), copy("b", 5, is_intact=True)]).store == "b"


def test_empty_and_restored_copies_make_no_majority():
    """Restored ones count only when every member answers, and then lose against an equally new one."""
    restored = copy("b", 5, is_restored=True)
    assert choose_source([copy("a", 5), Status("b", "group"), Status("c", "group")]) is None
    assert choose_source([copy("a", 5), restored]) is None
    assert choose_source([restored, replace(restored, store="c"), copy("a", 5)]).store == "a"


def test_majorities_of_neighbouring_records_meet():
    """Through a whole replacement, and the two copies that stay are always enough."""
    records = [ABC.with_stores(ABC.members, "d", "c")]
    while (following := next_members(records[-1], "abd")) != records[-1]:
        records.append(following)
    assert [(each.members, each.former) for each in records[1:]] == [(tuple("abcd"), ()), (tuple("abd"), ("c",))]
    for old, new in pairwise(records):
        assert has_quorum("ab", new)
        assert majorities_meet(old, new)


def test_a_replacement_is_undone_if_its_copy_is_lost_half_way():
    """The old member stays."""
    joint = next_members(ABC.with_stores(ABC.members, "d", "c"), "abcd")
    undone = replace(ABC, former=("d",))
    assert next_members(joint, "abc") == next_members(joint, "ab") == undone
    assert majorities_meet(joint, undone)


def test_a_copy_goes_only_on_a_majoritys_word():
    """Not for one copy's record, for missing copies, or for an epoch that it has promised itself."""
    old, new = copy("c", 3), ABC.with_stores(("a", "b", "d"))
    assert may_remove(old, by_store(copy("a", 5, new), copy("b", 5, new)))
    assert not may_remove(old, by_store(copy("a", 5, new), copy("b", 3)))
    assert not may_remove(old, by_store(Status("a", "group"), Status("b", "group")))
    assert not may_remove(replace(old, promised=5), by_store(copy("a", 5, new), copy("b", 5, new)))


def test_a_tombstone_waits_for_every_store_that_had_a_copy():
    """Otherwise a returning copy would find no evidence, and stay for ever."""
    gone = ABC.with_stores(("a", "b", "d")).deleted()
    members = [copy(store, 5, gone) for store in "abd"]
    assert not may_remove(members[0], by_store(*members))
    assert not may_remove(members[0], by_store(*members, copy("c", 3)))
    assert not may_remove(members[0], by_store(*members, Status("c", "group", promised=5, stamp_sum=7)))
    assert may_remove(members[0], by_store(*members, Status("c", "group")))


def test_a_deleted_set_holds_elections_until_a_former_copy_may_go():
    """Otherwise that copy and the tombstones would wait for each other."""
    gone = ABC.with_stores(("a", "b", "d")).deleted()
    former = Status("c", "group", promised=6, stamp_sum=1)
    for epoch, may_go in ((5, False), (6, False), (7, True)):
        answers = by_store(*(copy(store, epoch, gone) for store in "abd"), former)
        assert may_remove(former, answers) is may_go
        assert Group("group", gone, epoch, True, answers).needs_election is not may_go


def test_a_failed_copy_without_a_record_goes_before_the_tombstones():
    """It can't store one. It goes once a majority has it, and never while the disk exists."""
    tombstones = [copy(store, 5, ABC.deleted()) for store in "ab"]
    failed = Status("c", "group", promised=5, problem="its disk fails")
    assert not may_remove(tombstones[0], by_store(*tombstones, failed))
    assert may_remove(failed, by_store(*tombstones, failed))
    assert not may_remove(failed, by_store(tombstones[0], copy("b", 5), failed))
    assert not may_remove(failed, by_store(copy("a", 5), copy("b", 5), failed))
