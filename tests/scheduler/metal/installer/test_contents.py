"""Inspection finds what must not be lost, and changes nothing."""

from __future__ import annotations

import os

import pytest

from scheduler.formats.installer_protocol import DATA_LABEL, UNKNOWN_DEVICE, Disk
from scheduler.metal.installer.contents import MEDIUM_LABEL
from tests.scheduler.metal.installer.rig import (
    DEVICE,
    MIB,
    SYSTEM,
    cut_power,
    digest,
    ext4,
    needs_mounts,
    partition,
    sh,
)

pytestmark = needs_mounts


@pytest.mark.parametrize(
    ("files", "label", "found"),
    [
        ({"cat.jpg": ""}, "my photos", ("", False, False)),
        (DEVICE, DATA_LABEL, ("n2d1", False, False)),
        ({"device.json": "{"}, "x", (UNKNOWN_DEVICE, False, False)),
        ({"folder/device.json": "{}"}, "x", (UNKNOWN_DEVICE, False, False)),
        (SYSTEM, "root", ("", True, False)),
        ({"lib/ringstead/cluster.key": ""}, "var", ("", True, False)),
        ({"var/lib/ringstead/logs/node.log": ""}, "interrupted", ("", False, False)),
        ({}, DATA_LABEL, ("", False, True)),
        ({"note": ""}, DATA_LABEL, ("", False, False)),
        ({}, "other", ("", False, False)),
    ],
)
def test_a_file_system_is_told_by_its_files(rig, files, label, found):
    """Devices, systems of nodes and spare disks are recognized, and nothing else is taken for one."""
    ext4(rig.disk("A"), files, label)
    disk = rig.seen("A")
    assert (disk.device, disk.is_system, disk.is_spare) == found
    assert disk.contents == (f'ext4 "{label}"',)


def test_an_empty_disk_has_no_contents(rig):
    """A blank disk is reported as it was listed."""
    rig.disk("A")
    assert rig.machine().inspect() == tuple(rig.disks)


def test_logical_partitions_are_searched(rig):
    """A device in an extended partition is found, beside a system in a primary one."""
    partition(file := rig.disk("A"), "label: dos;size=8MiB;type=extended;start=12MiB,size=8MiB")
    ext4(file, SYSTEM, at_mib=1, mib=8)
    ext4(file, DEVICE, at_mib=12, mib=8)
    disk = rig.seen("A")
    assert (disk.contents, disk.device, disk.is_system) == (("dos", "ext4", "ext4"), "n2d1", True)


@pytest.mark.parametrize(
    ("files", "found"),
    [(DEVICE, (UNKNOWN_DEVICE, False, False)), ({"cluster.key": "0"}, ("", True, False)), ({}, ("", False, True))],
)
def test_a_journal_is_searched_and_not_replayed(rig, files, found):
    """After a power cut, a device that is only in the journal is protected, a spare disk stays one, and no byte changes."""
    cut_power(file := ext4(rig.disk("A"), {}, DATA_LABEL), files)
    assert "needs_recovery" in sh("dumpe2fs", "-h", file)
    before = digest(file)
    disk = rig.seen("A")
    assert (disk.device, disk.is_system, disk.is_spare) == found
    assert digest(file) == before


def test_a_device_is_named_after_a_power_cut(rig):
    """A node that has lost power can keep its disks."""
    cut_power(ext4(rig.disk("A"), DEVICE), {"log": "more"})
    assert rig.seen("A").device == "n2d1"


@pytest.mark.slow
def test_btrfs_is_read_too(rig):
    """Its device is named, and no byte changes."""
    (rig.folder / "files").mkdir()
    (rig.folder / "files/device.json").write_text(DEVICE["device.json"])
    sh("mkfs.btrfs", "-q", "--rootdir", rig.folder / "files", file := rig.disk("A", 128))
    before = digest(file)
    assert (rig.seen("A").device, digest(file)) == ("n2d1", before)


def test_what_cannot_be_read_may_hold_a_device(rig):
    """This holds for a damaged file system, an encrypted one, and a disk that fails."""
    sh("debugfs", "-w", "-R", "clri <2>", ext4(rig.disk("damaged"), DEVICE))
    with rig.disk("encrypted").open("r+b") as file:
        file.write(b"LUKS\xba\xbe\x00\x01")
    rig.disks.append(Disk(str(rig.folder / "gone"), "failing", 32 * MIB))
    assert [disk.device for disk in rig.machine().inspect()] == [UNKNOWN_DEVICE] * 3


def test_a_link_does_not_lead_out_of_the_disk(rig):
    """A link to a folder of the ramdisk is not followed."""
    (rig.folder / "device.json").write_text("{}")
    sh("debugfs", "-w", "-R", f"symlink out {rig.folder}", ext4(rig.disk("A"), {}))
    assert rig.seen("A").device == ""


def test_the_boot_medium_is_not_offered(rig):
    """A USB stick with the installer is no disk of the inventory."""
    with rig.disk("stick").open("r+b") as file:
        os.pwrite(file.fileno(), b"\x01CD001\x01\x00" + b" " * 32 + MEDIUM_LABEL.ljust(32).encode(), 32768)
    assert rig.machine().inspect() == ()
