"""Classes of a node's disks: detected, stored in the record, and carried into the ring."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from proxy.store.policies.policy import StoragePolicy
from proxy.store.storage_classes.policy_table import PolicyTable
from ring.layouts import Layout, body_weight
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.approval import Survey
from ringstead.node.disks import Classes, describe, detect_class
from ringstead.node.planning import first_ring, plan_change, ring_of_equals
from ringstead.node.record import NewDisk, Place, Record, without_classes
from ringstead.rings.policy_advice import suggestion

FAST, SLOW = NewDisk("nvme", 100.0, "ssd"), NewDisk("sdb", 1000.0, "hdd", bodies_only=True)
COLD = PolicyTable((StoragePolicy("cold", Layout(4, 2, "hdd")),))


def three_nodes(*disks: NewDisk) -> Record:
    record = Record(3)
    for number in (1, 2, 3):
        record = record.with_node(Place(f"192.0.2.{number}", 6200, 1, number), disks)
    return record


def survey_of(record: Record) -> Survey:
    return Survey(record, (first_ring(record, 6, 1),), {}, {}, policies=COLD)


def test_the_class_is_that_of_the_whole_disk(tmp_path: Path):
    """The kernel describes a partition's queue at its parent. A file system without a block device has no class."""
    (tmp_path / "dev/block").mkdir(parents=True)
    for disk, rotational in (("sda", "1\n"), ("nvme0n1", "0\n")):
        (tmp_path / disk / "queue").mkdir(parents=True)
        (tmp_path / disk / "queue/rotational").write_text(rotational)
    (tmp_path / "sda/sda1").mkdir()
    (tmp_path / "dev/block/8:1").symlink_to("../../sda/sda1")
    (tmp_path / "dev/block/259:0").symlink_to("../../nvme0n1")
    assert [detect_class(os.makedev(*pair), tmp_path) for pair in ((8, 1), (259, 0), (0, 40))] == ["hdd", "ssd", ""]


def test_records_stay_on_the_chosen_class(tmp_path: Path):
    """A disk of unknown class is refused rather than guessed at."""
    assert [describe([tmp_path], Classes(name, "ssd"))[0].bodies_only for name in ("ssd", "hdd")] == [False, True]
    with pytest.raises(UsageError, match="--device-class"):
        describe([tmp_path], Classes("", "ssd"))


def test_a_record_without_classes_has_no_new_fields():
    """Nodes of earlier versions refuse fields that they do not know."""
    plain = three_nodes(*without_classes([FAST])).dumps()
    assert b"device_class" not in plain
    assert b"bodies_only" not in plain
    assert Record.loads(three_nodes(FAST, SLOW).dumps()) == three_nodes(FAST, SLOW)
    with pytest.raises(UsageError, match="upgrade finish"):
        without_classes([SLOW])


def test_a_bodies_only_disk_is_drained_before_it_leaves():
    """It has no partitions, and still counts as holding data. The plan says which policy would lack it."""
    found = survey_of(three_nodes(FAST, SLOW, SLOW))
    member = found.record.members[0]
    slow = member.disks[1]
    assert not (found.rings[0].table == slow.id).any()
    with pytest.raises(RingsteadError, match="still holds data"):
        found.without(member, slow.name, dead=False)
    change = plan_change(found.drained(member, [slow], undo=False), 3, found.rings)
    assert (change.now.epoch, body_weight(change.now.devices[slow.id])) == (found.rings[0].epoch + 1, 0)
    assert "cold (4+2 on hdd) needs 6 devices and has 5" in found.policy_warnings(change)[-1]
    assert replace(found, rings=(change.now,)).without(member, slow.name, dead=False)


def test_a_change_of_class_makes_a_new_ring():
    """Records can't be taken off the last disks that may hold them."""
    found = survey_of(three_nodes(FAST, SLOW))
    member = found.record.members[0]
    change = plan_change(found.classified(member, member.disks[1:], "ssd", None), 3, found.rings)
    assert (change.now.epoch, change.now.devices[1].meta["class"]) == (found.rings[0].epoch + 1, "ssd")
    with pytest.raises(RingsteadError, match="only bodies"):
        plan_change(found.classified(member, member.disks, "hdd", True), 3, found.rings)


def test_erasure_coding_is_suggested_for_enough_disks_until_it_is_used():
    """The first node is taken to be the first of three equal ones."""
    few, enough = (ring_of_equals(three_nodes(FAST, *[SLOW] * count).members[0], 3, 3) for count in (0, 2))
    assert suggestion(PolicyTable(), enough).endswith("create ec-4-2-hdd --ec 4+2 --device-class hdd --default")
    assert suggestion(PolicyTable(), few) == suggestion(COLD, enough) == ""
