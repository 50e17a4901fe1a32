"""VMs that Ringstead never made are adopted and given back, and their guests notice nothing."""

from __future__ import annotations

from typing import Any

import pytest

from scheduler.drivers.hypervisor import ServerSpec
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import tables
from scheduler.records.network.networks import AddressRecord, PortRecord
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.requests import backups, networks, projects, servers, volumes
from scheduler.requests.servers import AdoptVm, DisownServer
from scheduler.xen.verbs.guests import vm_record
from tests.scheduler.site import MIB, Site
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.slow

MAC = "02:00:00:00:00:07"
"""The simulated guest reports 10.0.0.7."""


async def operators_vm(site: Site, cidr: str = "10.0.0.0/24") -> None:
    """`legacy` runs with two disks, on the pool's network that Ringstead knows as `lan`."""
    xe, network = site.xe[0], site.sim.rows("PIF")[0]["network"]
    await site.ask(
        networks.CreateNetwork("lan", "demo", NewNetwork(xe("network.get_name_label", network)), NewSubnet(cidr))
    )
    vm = xe("VM.create", vm_record(ServerSpec("", "legacy", 0, 256 * MIB, 2, None), {"owner": "ann"}))
    sr = next(sr for sr in site.sim.rows("SR") if sr["type"] == "nfs")
    for device in "01":
        vdi = xe("VDI.create", {"SR": sr.ref, "virtual_size": 8 * MIB, "name_label": device, "type": "user"})
        xe("VBD.create", {"VM": vm, "VDI": vdi, "userdevice": device, "type": "Disk", "mode": "RW"})
    xe("VIF.create", {"VM": vm, "network": network, "device": "0", "MAC": MAC})
    xe("VM.start", vm, False, False)


def state(site: Site) -> Any:
    """The guest's domain, and every mark and lock of ours in the pools."""
    rows = [row for name in ("VM", "VDI", "VBD", "VIF") for row in site.rows(name)]
    marks = [key for row in rows for key in row["other_config"] if key.startswith("ringstead")]
    vm = site.vm("legacy")
    return (
        vm["domid"],
        vm["power_state"],
        dict(vm["other_config"]),
        marks,
        {vif["locking_mode"] for vif in site.rows("VIF")},
    )


async def test_adopted_and_disowned_without_a_trace(site: Site) -> None:
    """Disks become volumes and the address is reserved; afterwards the same domain runs, without our marks."""
    await operators_vm(site)
    site.serve_nbd()
    before = state(site)
    await site.do(AdoptVm("", "demo", "p1", "legacy"))
    assert [(each.name, each.state.value) for each in site.records(VolumeRecord)] == [("legacy-disk1", "in-use")]
    assert (site.records(PortRecord)[0].mac, site.records(AddressRecord)[0].address) == (MAC, "10.0.0.7")
    assert "already" in await site.refused(AdoptVm("again", "demo", "p1", "legacy"))
    assert [(vif["locking_mode"], *vif["ipv4_allowed"]) for vif in site.rows("VIF")] == [("locked", "10.0.0.7")]
    await site.do(servers.SnapshotServer("legacy", "demo", "one"))
    await site.do(volumes.SnapshotVolume("legacy-disk1", "demo", "one"))
    await site.backup("night", server="legacy")
    assert await site.leftovers() == []
    assert "10.0.0.7" in await site.refused(DisownServer("legacy", "demo"))
    site.sim.fault("VDI.set_other_config", cut="after", count=1)
    await site.do(DisownServer("legacy", "demo", release_addresses=True))
    assert await site.leftovers() == list(site.tools.claims.all()) == site.records(AddressRecord) == []
    assert state(site) == before
    assert not any(vdi["cbt_enabled"] for vdi in site.rows("VDI"))
    await site.do(backups.RestoreNewServer("night", "demo", "twin"))
    assert site.records(PortRecord)[0].mac != MAC


@full_size_only
async def test_an_adopted_server_moves_and_is_restored(site: Site) -> None:
    """With both disks; once it is deleted, its backup gets its MAC and address."""
    await operators_vm(site)
    await site.do(AdoptVm("db", "demo", "p1", site.vm("legacy").uuid[:8], addresses=("10.0.0.99",)))
    content = site.write("db-disk1", MIB)
    await site.do(servers.MigrateServer("db", "demo", zone="z2"))
    await site.backup("night", server="db")
    await site.do(servers.DeleteServer("db", "demo"))
    await site.do(backups.RestoreNewServer("night", "demo", "db"))
    assert [(vif["MAC"], *vif["ipv4_allowed"]) for vif in site.rows("VIF")] == [(MAC, "10.0.0.99")]
    assert (site.read("db-db-disk1"), await site.leftovers()) == (content, [])


async def test_what_cannot_be_adopted_stays_as_it_was(site: Site) -> None:
    """No quota or a wrong address undoes it; a NIC whose address does not fit is left alone."""
    await operators_vm(site, "192.168.0.0/24")
    before = state(site)
    await site.ask(projects.SetQuota("poor", volumes=0))
    assert "quota" in await site.refused(AdoptVm("", "poor", "p1", "legacy"))
    assert "not adopted" in await site.refused(AdoptVm("", "demo", "p1", "legacy", addresses=("172.16.0.1",)))
    assert "no VM" in await site.refused(AdoptVm("", "demo", "p2", "legacy"))
    assert (state(site), site.records(ServerRecord), await site.leftovers()) == (before, [], [])
    assert "is not managed" in (await site.do(AdoptVm("", "demo", "p1", "legacy"))).data["notices"][0]
    assert site.records(PortRecord) == []


async def test_a_server_whose_record_was_lost(site: Site) -> None:
    """It is adopted under its old ids, so its backups stay its own."""
    await site.volume("data")
    await site.server("web", volumes=["data"], stopped=True)
    ids = [site.records(kind)[0].id for kind in (ServerRecord, VolumeRecord)]
    site.tools.claims.release(ids)
    with site.engine.begin() as connection:
        for table in (tables.SERVERS, tables.VOLUMES, tables.TASKS):
            connection.execute(table.delete())
    await site.do(AdoptVm("", "demo", "p1", "web"))
    assert [site.records(kind)[0].id for kind in (ServerRecord, VolumeRecord)] == ids
    assert await site.leftovers() == []
