"""Installing a node's system, with a small image of the real one's layout."""

from __future__ import annotations

import json
import os
from dataclasses import replace

import pytest

from scheduler.formats.installer_protocol import Approval, InstallNode
from scheduler.metal.installer import contents, orders
from scheduler.metal.installer.node_files import FIRST_BOOT_FILE
from scheduler.metal.installer.work import InstallError, Progress
from tests.scheduler.metal.installer.rig import DEVICE, MIB, digest, ext4, mount, needs_mounts, partition, sh, table_of

pytestmark = needs_mounts


@pytest.fixture
def order(rig, servers, monkeypatch) -> InstallNode:
    """For the disks `system`, `new` and `old`, which has a device."""
    monkeypatch.setattr(orders, "SYSTEM_BYTES", 48 * MIB)
    sh("truncate", "-s", "40M", image := rig.folder / "image")
    partition(image, "label: gpt;size=1MiB;size=16MiB,type=uefi;size=20MiB")
    sh("mkfs.fat", "-F", "16", "-s", "1", "--offset", 2 * MIB // 512, image, 16 << 10)
    ext4(image, {"etc/debian_version": "12"}, at_mib=18, mib=20)
    sh("zstd", "-q", image)
    rig.disk("system", 96, is_used=True)
    rig.disk("new")
    ext4(rig.disk("old"), DEVICE)
    return InstallNode(
        Approval("system"),
        servers.offer(image.with_suffix(".zst")),
        "m1",
        "52:54:00:00:00:01",
        "192.0.2.14/24",
        "192.0.2.1",
        ("192.0.2.2",),
        "br0",
        (Approval("new"),),
        ("old",),
        ("ssh-ed25519 AAAA ann",),
    )


def install(rig, servers, order) -> list[list[contents.Area]]:
    orders.install_node(order, rig.machine(), servers.cluster(), "the secret", Progress())
    return [contents.read_areas(disk) for disk in rig.disks]


@pytest.mark.medium
def test_a_system_fills_its_disk_and_knows_its_machine(rig, servers, order):
    """It mounts kept disks before new ones by UUID, has the manual's bridge, and keeps the secret from other users."""
    before = digest(rig.folder / "disk2")
    (*_, efi, root), (new,), (old,) = install(rig, servers, order)
    assert (digest(rig.folder / "disk2"), rig.seen("new").is_spare, rig.seen("system").is_system) == (
        before,
        True,
        False,
    )
    sh("e2fsck", "-fn", f"{rig.folder}/disk0?offset={root.at}")
    with mount(rig.folder / "disk0", f"ro,offset={root.at}") as top:
        assert os.statvfs(top).f_blocks * os.statvfs(top).f_frsize > 64 * MIB
        mounts = [line.split() for line in (top / "etc/fstab").read_text().splitlines()]
        wanted = {"/": root, "/boot/efi": efi, "/srv/disk1": old, "/srv/disk2": new}
        assert {line[1]: line[0] for line in mounts} == {point: f"UUID={area.uuid}" for point, area in wanted.items()}
        assert all("nofail" in line[3] and (top / line[1][1:]).is_dir() for line in mounts[2:])
        bridge = "iface br0 inet static\n    address 192.0.2.14/24\n    gateway 192.0.2.1\n    bridge_ports lan0\n"
        assert bridge in (top / "etc/network/interfaces").read_text()
        assert (top / "root/.ssh/authorized_keys").read_text() == "ssh-ed25519 AAAA ann\n"
        first_boot = json.loads((top / FIRST_BOOT_FILE).read_text())
        assert [first_boot[name] for name in ("secret", "kept", "formatted")] == [
            "the secret",
            ["/srv/disk1"],
            ["/srv/disk2"],
        ]
        assert (top / FIRST_BOOT_FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.medium
def test_each_installation_has_its_own_uuids(rig, servers, order):
    """Repeating an installation needs no further approval, and shares no identifier with the first."""

    def identifiers() -> set[str]:
        uuids = {area.uuid for area in install(rig, servers, order)[0] if area.uuid}
        table = table_of(rig.folder / "disk0")
        return {*uuids, table["id"], *(each["uuid"] for each in table["partitions"])}

    assert len(identifiers() | identifiers()) == 12


@pytest.mark.medium
@pytest.mark.parametrize(
    ("changes", "line"),
    [
        ({"data": (Approval("new"), Approval("old")), "kept": ()}, "holds the Ringstead device n2d1"),
        ({"data": (Approval("old", "n2d1"),)}, "the disk old is named twice"),
        ({"data": (), "kept": ("new",)}, "no Ringstead device that can be kept"),
        ({"data": (), "system_disk": Approval("new")}, "too small"),
        ({"hostname": "a\nb"}, "no valid host name"),
        ({"bridge": "br0\n up true"}, "no valid bridge"),
        ({"address": "192.0.2.14"}, "no valid address"),
        ({"gateway": "192.0.2.300"}, "192.0.2.300"),
        ({"ssh_keys": ("one\ntwo",)}, "no valid SSH key"),
    ],
)
def test_a_wrong_order_writes_nothing(rig, servers, order, changes, line):
    """All disks and all settings are checked first."""
    before = [digest(file) for file in sorted(rig.folder.glob("disk?"))]
    with pytest.raises(InstallError, match=line):
        install(rig, servers, replace(order, **changes))
    assert [digest(file) for file in sorted(rig.folder.glob("disk?"))] == before


@pytest.mark.medium
@pytest.mark.parametrize("content", [b"no Zstandard" * MIB, None], ids=["other", "cut"])
def test_a_damaged_system_does_not_boot(rig, servers, order, content):
    """The order fails, the disk has no table, and the data disk is not formatted."""
    file = rig.folder / "image.zst"
    file.write_bytes(content or file.read_bytes()[:-20])
    with pytest.raises(InstallError, match="damaged"):
        install(rig, servers, replace(order, system=servers.offer(file)))
    assert rig.seen("system").contents == rig.seen("new").contents == ()
