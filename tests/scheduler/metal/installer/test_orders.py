"""Writing images and erasing disks."""

from __future__ import annotations

import base64
import os
import struct
import uuid
from dataclasses import replace

import pytest

from scheduler.formats.installer_protocol import UNKNOWN_DEVICE, Approval, Erase, WriteImage
from scheduler.metal.installer import drive, orders
from scheduler.metal.installer.work import InstallError, Progress
from tests.scheduler.metal.installer.rig import (
    DEVICE,
    MIB,
    SYSTEM,
    cloud_image,
    digest,
    ext4,
    needs_mounts,
    partition,
    sh,
    table_of,
)

DRIVES = (b"first drive" * 100_000, b"second")
MBR = "label: dos;size=2MiB,type=uefi;type=linux"


def order_for(servers, image, form="raw", drives=DRIVES) -> WriteImage:
    file = image
    if form == "vhd":
        sh(
            "qemu-img",
            "convert",
            "-f",
            "raw",
            "-O",
            "vpc",
            "-o",
            "force_size",
            image,
            file := image.with_suffix(".vhd"),
        )
    encoded = tuple(base64.b64encode(each).decode() for each in drives)
    return WriteImage(Approval("A"), servers.offer(file), form, image.stat().st_size, encoded)


def write(rig, servers, order, firmware="bios", progress=None) -> None:
    orders.write_image(order, rig.machine(firmware), servers.cluster(), progress or Progress())


def assert_written(disk, image) -> None:
    """Apart from the two copies of the table."""
    inside = slice(34 * 512, image.stat().st_size - 512)
    assert disk.read_bytes()[inside] == image.read_bytes()[inside]
    assert disk.read_bytes()[:440] == image.read_bytes()[:440]


@pytest.mark.medium
@pytest.mark.parametrize("form", ["raw", "vhd"])
@pytest.mark.parametrize("script", [{}, {"script": MBR}], ids=["gpt", "mbr"])
def test_an_image_is_written_with_its_config_drives(rig, servers, form, script):
    """Holes read as zeros on a used disk, the table fits the disk, and the drives are its last partitions."""
    disk, image = rig.disk("A", 48, is_used=True), cloud_image(rig.folder / "image", **script)
    write(rig, servers, order_for(servers, image, form))
    assert_written(disk, image)
    *own, first, second = table_of(disk)["partitions"]
    assert [(each["start"], each["size"]) for each in own] == [
        (each["start"], each["size"]) for each in table_of(image)["partitions"]
    ]
    assert 44 * MIB <= second["start"] * 512 < first["start"] * 512
    for place, content in zip((first, second), DRIVES, strict=True):
        assert disk.read_bytes()[place["start"] * 512 :][: place["size"] * 512].rstrip(b"\0") == content
    assert disk.read_bytes().count(b"EFI PART") == (0 if script else 2)


@pytest.mark.parametrize("form", ["raw", "vhd"])
def test_holes_are_not_written(rig, servers, form):
    """A thin disk takes only the space of the image's data."""
    disk = rig.disk("A", 48)
    write(rig, servers, order_for(servers, cloud_image(rig.folder / "image"), form, ()))
    assert disk.stat().st_blocks * 512 < 9 * MIB


@pytest.mark.medium
def test_the_blocks_of_a_vhd_may_come_in_any_order(rig, servers):
    """The partition table is found though its block is the last of the file."""
    disk, image = rig.disk("A", 48), cloud_image(rig.folder / "image")
    sh("qemu-img", "create", "-f", "vpc", "-o", "force_size", vhd := rig.folder / "reversed", "24M")
    for mib in range(22, -1, -2):
        (rig.folder / "piece").write_bytes(image.read_bytes()[mib * MIB :][: 2 * MIB])
        sh("qemu-io", "-f", "vpc", "-c", f"write -s {rig.folder}/piece {mib}M 2M", vhd)
    write(rig, servers, WriteImage(Approval("A"), servers.offer(vhd), "vhd", 24 * MIB))
    assert_written(disk, image)


@pytest.mark.medium
def test_an_image_may_end_inside_a_sector(rig, servers):
    """The rest of that sector reads as zeros."""
    disk, image = rig.disk("A", is_used=True), cloud_image(rig.folder / "image", MBR)
    with image.open("ab") as file:
        file.write(b"end")
    write(rig, servers, order_for(servers, image))
    assert disk.read_bytes()[24 * MIB :][:512] == b"end".ljust(512, b"\0")


@pytest.mark.medium
def test_a_download_goes_on_at_another_server(rig, servers):
    """The second server is asked for the first byte that is missing."""
    disk, image = rig.disk("A"), cloud_image(rig.folder / "image")
    servers.cut_after[0] = 5 * MIB + 7
    write(rig, servers, order_for(servers, image))
    assert servers.ranges[-1] == (1, 5 * MIB + 7)
    assert_written(disk, image)


def test_a_damaged_image_does_not_boot(rig, servers):
    """With a wrong MD5, the disk has neither its old boot sector nor the new one."""
    partition(disk := rig.disk("A"), "label: gpt;type=linux")
    order = order_for(servers, cloud_image(rig.folder / "image"))
    with pytest.raises(InstallError, match="the image is damaged: its MD5"):
        write(rig, servers, replace(order, image=replace(order.image, md5="0" * 32)))
    assert disk.read_bytes()[:MIB] == bytes(MIB)


def test_a_withdrawn_order_stops_before_the_boot_sector(rig, servers):
    """The write ends at its next buffer."""

    class WithdrawnSoon(Progress):
        def advance(self, done_bytes):
            if done_bytes:
                self.withdrawn.set()
            super().advance(done_bytes)

    disk = rig.disk("A")
    with pytest.raises(InstallError, match="withdrawn"):
        write(rig, servers, order_for(servers, cloud_image(rig.folder / "image")), progress=WithdrawnSoon())
    assert disk.read_bytes()[:MIB] == bytes(MIB)


def test_a_disk_that_loses_writes_is_noticed(rig, servers, monkeypatch):
    """What is read back must be what was written."""
    rig.disk("A")
    order = order_for(servers, cloud_image(rig.folder / "image"))
    monkeypatch.setattr(os, "pwrite", lambda _, data, at: len(data))
    with pytest.raises(InstallError, match="the disk A does not return what was written"):
        write(rig, servers, order)


@pytest.mark.parametrize(
    ("image", "mib", "firmware", "changes", "line"),
    [
        ({}, 16, "bios", {}, "the disk A is too small: it has 16.0 MiB, and needs 24.0 MiB"),
        ({}, 25, "bios", {}, "no room for the config drive"),
        ({"script": "label: dos;size=1MiB;size=1MiB;size=1MiB"}, 32, "bios", {}, "no free entry for the config drive"),
        ({"script": "label: gpt;type=linux"}, 32, "uefi", {}, "no EFI partition"),
        ({"has_code": False}, 32, "bios", {}, "no boot code for a BIOS"),
        ({"script": ""}, 32, "bios", {}, "no partition table"),
        ({}, 32, "bios", {"format": "vhd"}, "not a dynamic VHD"),
        ({}, 32, "bios", {"format": "qcow2"}, "can't write an image in the format 'qcow2'"),
        ({}, 32, "bios", {"disk": Approval("B")}, "no disk with the serial number 'B'"),
    ],
)
def test_what_cannot_work_is_refused_before_any_write(rig, servers, image, mib, firmware, changes, line):
    """Each mistake gives its own line, and the disk keeps its data."""
    before = digest(disk := rig.disk("A", mib, is_used=True))
    with pytest.raises(InstallError, match=line):
        write(
            rig, servers, replace(order_for(servers, cloud_image(rig.folder / "image", **image)), **changes), firmware
        )
    assert digest(disk) == before


def test_a_missing_image_gives_the_servers_line(rig, servers):
    """It is given up once every server has refused it."""
    rig.disk("A")
    order = order_for(servers, cloud_image(rig.folder / "image"))
    servers.files.clear()
    with pytest.raises(InstallError, match=r"^the image can't be downloaded: no such image$"):
        write(rig, servers, order)


@pytest.mark.parametrize(("first", "place"), [(b"\x03\x0b\x25\x00", 1), (b"another disk", 0)])
def test_uefi_gets_one_entry_for_the_disk(rig, servers, first, place):
    """It comes first, except after a network boot, and a second deployment replaces it."""
    suffix = "-8be4df61-93ca-11d2-aa0d-00e098032b8c"
    (rig.folder / f"efi/Boot0000{suffix}").write_bytes(bytes(12) + first)
    (rig.folder / f"efi/BootOrder{suffix}").write_bytes(bytes(6))
    disk, order = rig.disk("A"), order_for(servers, cloud_image(rig.folder / "image"))
    for _ in range(2):
        write(rig, servers, order, "uefi")
    assert struct.unpack("<4x2H", (rig.folder / f"efi/BootOrder{suffix}").read_bytes())[place] == 1
    assert (
        uuid.UUID(table_of(disk)["partitions"][0]["uuid"]).bytes_le
        in (rig.folder / f"efi/Boot0001{suffix}").read_bytes()
    )


def test_erasing_leaves_only_zeros(rig):
    """The approved disk reads as zeros, and its neighbour is unchanged."""
    disk, before = rig.disk("A", is_used=True), digest(other := rig.disk("B", is_used=True))
    orders.erase(Erase((Approval("A"),)), rig.machine(), progress := Progress())
    assert (disk.read_bytes(), digest(other)) == (bytes(32 * MIB), before)
    assert progress.report.done_bytes == progress.report.total_bytes == 32 * MIB


@needs_mounts
def test_a_quick_erase_reaches_into_the_partitions(rig):
    """The same table, made again, shows no old file system."""
    script = "label: gpt;start=20MiB,size=20MiB"
    partition(disk := rig.disk("A", 64), script)
    ext4(disk, {}, at_mib=20, mib=20)
    orders.erase(Erase((Approval("A"),), is_quick=True), rig.machine(), Progress())
    assert rig.seen("A").contents == ()
    partition(disk, script)
    assert rig.seen("A").contents == ("gpt",)


@needs_mounts
@pytest.mark.parametrize(
    ("files", "wrong", "right", "line"),
    [
        (DEVICE, Approval("B"), Approval("B", "n2d1"), "holds the Ringstead device n2d1"),
        (DEVICE, Approval("B", UNKNOWN_DEVICE), Approval("B", "n2d1"), "holds the Ringstead device n2d1"),
        ({"device.json": ""}, Approval("B", "n2d1"), Approval("B", UNKNOWN_DEVICE), "may hold a Ringstead device"),
        (SYSTEM, Approval("B"), Approval("B", is_system=True), "holds the system of a node"),
    ],
)
def test_a_disk_with_more_than_was_approved_stops_the_whole_order(rig, files, wrong, right, line):
    """Not even the disk before it is written."""
    disks = (rig.disk("A", is_used=True), ext4(rig.disk("B"), files))
    before = list(map(digest, disks))
    with pytest.raises(InstallError, match=line):
        orders.erase(Erase((Approval("A"), wrong)), rig.machine(), Progress())
    assert list(map(digest, disks)) == before
    orders.erase(Erase((right,)), rig.machine(), Progress())


@needs_mounts
def test_a_disk_is_checked_again_just_before_its_turn(rig):
    """A device that appears while an earlier disk is erased is not lost."""
    rig.disk("A")
    late = rig.disk("B")

    class Swapping(Progress):
        def begin(self, step, total_bytes=0):
            if step == "checking the disk A":
                ext4(late, DEVICE)

    with pytest.raises(InstallError, match="n2d1"):
        orders.erase(Erase((Approval("A"), Approval("B"))), rig.machine(), Swapping())
    assert rig.seen("B").device == "n2d1"


@pytest.mark.parametrize(("serials", "line"), [(("A", "A"), "2 disks with"), (("",), "no disk with")])
def test_a_disk_needs_a_serial_number_of_its_own(rig, serials, line):
    """Otherwise it is never written."""
    for serial in serials:
        rig.disk(serial)
    with pytest.raises(InstallError, match=line):
        orders.erase(Erase((Approval(serials[0]),)), rig.machine(), Progress())


@needs_mounts
@pytest.mark.parametrize("sector_bytes", [512, 4096])
def test_a_block_device_is_writable_only_for_its_order(rig, servers, sector_bytes):
    """It is read-only before and after. One with large sectors can be erased, and takes no image."""
    file, image = rig.disk("A", is_used=True), cloud_image(rig.folder / "image")
    loop = sh("losetup", "--find", "--show", "--sector-size", sector_bytes, file).strip()
    try:
        rig.disks[0] = replace(rig.disks[0], name=loop)
        rig.machine().inspect()
        assert sh("blockdev", "--getro", loop) == "1\n"
        if sector_bytes == 512:
            write(rig, servers, order_for(servers, image, "vhd"))
            assert_written(file, image)
        else:
            with pytest.raises(InstallError, match="sectors of 4096 bytes"):
                write(rig, servers, order_for(servers, image))
        orders.erase(Erase((Approval("A"),)), rig.machine(), Progress())
        assert (sh("blockdev", "--getro", loop), file.read_bytes()) == ("1\n", bytes(32 * MIB))
    finally:
        drive.set_read_only(loop, False)
        sh("losetup", "--detach", loop)
