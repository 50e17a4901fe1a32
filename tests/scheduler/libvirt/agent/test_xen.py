"""What is decided for Xen without a host. tests/guests/test_xen.py runs the real one."""

from __future__ import annotations

import struct
from dataclasses import replace
from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest

from scheduler.drivers.hypervisor import NextHost, Refused
from scheduler.drivers.traits import DiskLimits
from scheduler.libvirt.agent.domain_xml import Medium
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.agent.xen_xml import domain_xml
from scheduler.libvirt.model import Slot, Vm

xen = pytest.importorskip("scheduler.libvirt.agent.xen")

ROOT, CD = Slot(0, "root", "sr"), Slot(0, "cd", "sr", read_only=True)
VM = Vm("s1", "us", "c68909d2-f9d6-4a86-8a5c-18d85eab0000", "web", 1, 128 << 20, 1, slots=(ROOT,))


def media(layer: str = "one", iops: int = 0) -> dict[str, Medium]:
    element = fromstring(f"<disk type='file'><driver name='qemu' type='qcow2'/><source file='/{layer}'/></disk>")
    return dict.fromkeys(("root", "cd", "v"), Medium(element, DiskLimits(iops=iops)))


@pytest.mark.parametrize(
    ("vm", "is_hvm", "iops", "reason"),
    [
        (VM, True, 100, "cannot limit"),
        (replace(VM, cd=CD), False, 0, "no CD drives"),
        (replace(VM, slots=(ROOT, Slot(2, "v", "sr", read_only=True))), True, 0, "read-only, and this would be xvdc"),
        (replace(VM, cd=CD, slots=(ROOT, Slot(3, "v", "sr"))), True, 0, "eject the CD"),
    ],
)
def test_what_libxl_would_ignore_or_fail_on_is_refused(vm: Vm, is_hvm: bool, iops: int, reason: str) -> None:
    """With the reason, and so that another host is tried."""
    with pytest.raises(NextHost, match=reason):
        domain_xml(vm, is_hvm, VmFiles(Path("/vm")), media(iops=iops))


def test_saved_memory_follows_a_disk_to_its_new_layer(tmp_path: Path) -> None:
    """Otherwise the resumed guest would write into a snapshot. The file is rewritten only when a layer has changed."""
    files = VmFiles(tmp_path)
    saved = domain_xml(VM, False, files, media()).encode() + b"\0"
    files.memory.write_bytes(struct.pack("<16sII40x", b"libvirt-xml\n \0 \r", 2, len(saved)) + saved + b"memory")
    inode = files.memory.stat().st_ino
    xen.relocate_saved(VM, files, media())
    assert files.memory.stat().st_ino == inode
    xen.relocate_saved(VM, files, media("another"))
    content = files.memory.read_bytes()
    end = 64 + struct.unpack_from("<I", content, 20)[0]
    assert [each.get("file") for each in fromstring(content[64 : end - 1]).iter("source")] == ["/another"]
    assert (content[end:], list(tmp_path.iterdir())) == (b"memory", [files.memory])
    files.memory.write_bytes(b"LibvirtQemudSave")
    with pytest.raises(Refused, match="not suspended on Xen"):
        xen.relocate_saved(VM, files, media())
