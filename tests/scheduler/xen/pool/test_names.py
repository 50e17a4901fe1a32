"""Names that mean something to a pool or its tools, on every path by which a user's name gets there."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import DiskSpec, Refused
from scheduler.xen.driver import XenPool
from scheduler.xen.pool import tags
from scheduler.xen.pool.names import disk_label, vm_label
from tests.scheduler.xen.simulated import CLUSTER, MIB, Image, Simulation, server_spec, shared_sr

SPECIAL = "Pool Metadata Backup"


def test_only_names_with_a_meaning_change() -> None:
    """Their labels have no meaning any more, and similar names stay."""
    for name in (SPECIAL, "base copy", "XO CloudConfigDrive", "sysprep-0b1c-2026-01-01T00:00:00-00:00.iso"):
        assert disk_label(disk_label(name)) == disk_label(name) == f"{name} (Ringstead)"
    for name in (tags.birth_name("c", "s", 1), tags.snapshot_name("c", "s", "t"), "xo-backup-temp-snapshot-name"):
        assert vm_label(vm_label(name)) == vm_label(name) == f"{name} (Ringstead)"
    for name in ("web", "Büro 1", f"{SPECIAL} 2", "ringstead builds"):
        assert disk_label(name) == vm_label(name) == name


@pytest.mark.medium
async def test_no_disk_becomes_the_metadata_backup(sim: Simulation, pool: XenPool) -> None:
    """Empty, from an image, from the cache, as a copy, as a snapshot and as a server's disk."""
    inventory = await pool.inventory()
    empty = DiskSpec("empty", SPECIAL, 2 * MIB, shared_sr(inventory).uuid)
    filled = replace(empty, disk_id="filled", image=Image(b"x" * 512))
    for spec in (empty, filled, replace(filled, disk_id="cloned", image_id="i")):
        await pool.create_disk(spec)
    await pool.create_disk(replace(empty, disk_id="copied", copy_of="empty"))
    await pool.snapshot_disk("empty", "snapshot", SPECIAL)
    await pool.create_server(server_spec(inventory, root=replace(empty, disk_id="root")), inventory.hosts[0].uuid)
    assert sorted(vdi["name_label"] for vdi in sim.disks()) == [*[f"{SPECIAL} (Ringstead)"] * 6, "ringstead image i"]


async def test_no_vm_passes_for_another(sim: Simulation, pool: XenPool) -> None:
    """Not for a build, a template or a backup tool's snapshot; a renamed server's disks still follow its name."""
    inventory, birth = await pool.inventory(), tags.birth_name(CLUSTER, "victim", 1)
    spec = server_spec(inventory, name=birth)
    await pool.create_server(replace(spec, root=replace(spec.root, name=f"{birth} root")), inventory.hosts[0].uuid)
    assert [vm["name_label"] for vm in sim.servers()] == [f"{birth} (Ringstead)"]
    await pool.set_name("s1", "web")
    assert [row["name_label"] for row in (*sim.servers(), *sim.disks())] == ["web", "web root"]
    names = [birth, "Other install media", "xo-backup-temp-snapshot-name"]
    await pool.set_name("s1", names[0])
    for number, name in enumerate(names[1:]):
        await pool.snapshot_server("s1", f"t{number}", name)
    assert [vm["name_label"] for vm in sim.servers()] == [f"{name} (Ringstead)" for name in names]


async def test_no_vlan_takes_the_name_of_another_network(sim: Simulation, pool: XenPool) -> None:
    """Servers that name the other network could land on it. Repeating a creation is no conflict."""
    for _ in range(2):
        await pool.networking.create_vlan("n1", "storage (VLAN 5)", "eth0", 6)
    with pytest.raises(Refused, match="choose another name"):
        await pool.networking.create_vlan("n2", "storage (VLAN 5)", "eth0", 5)
    assert [each["name_label"] for each in sim.rows("network")].count("storage (VLAN 5)") == 1
