"""A guest stays the same instance through rescues, restores and adoptions: otherwise cloud-init runs its user data again."""

from __future__ import annotations

import io
import json
import random
from typing import Any

import pytest
from pycdlib.pycdlib import PyCdlib

from scheduler.first_boot.drive import PARTITION_BYTES, config_drive
from scheduler.first_boot.guest import Guest
from scheduler.first_boot.read_back import read_guest
from scheduler.first_boot.servers import FirstBoot
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.network.networks import PortRecord, Protection, RouterRecord
from scheduler.records.types import Firmware, ServerRecord
from scheduler.requests import backups, networks, routers, security_groups, server_changes
from scheduler.requests.servers import AdoptVm, DisownServer
from tests.scheduler.first_boot.test_drive import KEY, OTHER_KEY
from tests.scheduler.lifecycle.test_adopt_vm import operators_vm
from tests.scheduler.site import Site
from tests.scheduler.xen.simulated import content_of
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.slow

SETUP = FirstBoot("shop.example.org", public_keys=(KEY,), user_data=b"#!/bin/sh\nmkfs /dev/xvdc\n")


def told(site: Site, name: str) -> dict[str, Any]:
    """The OpenStack files on a server's config drive."""
    (vdi,) = (each for each in site.rows("VDI") if each["name_label"] == f"{name} config drive")
    iso, files = PyCdlib(), {}
    iso.open_fp(io.BytesIO(content_of(site.sim, vdi)[2 * PARTITION_BYTES :]))
    for file in next(iso.walk(rr_path="/openstack/latest"))[2]:
        iso.get_file_from_iso_fp(data := io.BytesIO(), rr_path=f"/openstack/latest/{file}")
        files[file] = json.loads(data.getvalue()) if file.endswith(".json") else data.getvalue()
    return files


async def network(site: Site, name: str, vlan: int, **wanted: Any) -> None:
    """With the subnet 10.VLAN.0.0/24."""
    await site.do(networks.CreateNetwork(name, "demo", NewNetwork(vlan=vlan, **wanted), NewSubnet(f"10.{vlan}.0.0/24")))


async def rescue_and_return(site: Site, name: str) -> None:
    """With nothing done in between."""
    await site.do(server_changes.RescueServer(name, "demo", "debian"))
    await site.do(server_changes.UnrescueServer(name, "demo"))


async def test_user_data_does_not_run_on_restored_disks(site: Site) -> None:
    """After a rebuild the old drive returns with the old disk; another server keeps its own, without user data."""
    await site.server("web", first_boot=SETUP)
    await site.server("other", first_boot=SETUP)
    web, other = told(site, "web"), told(site, "other")
    await site.backup("night", server="web")
    await site.do(server_changes.RebuildServer("web", "demo", first_boot=FirstBoot(public_keys=(OTHER_KEY,))))
    for name in ("web", "other"):
        await site.do(backups.RestoreIntoServer("night", "demo", name))
    del other["user_data"]
    assert (told(site, "web"), told(site, "other"), await site.leftovers()) == (web, other, [])


@full_size_only
async def test_a_rebuild_configures_unmanaged_nics_too(site: Site) -> None:
    """The NIC on the pool's own network stays eth0 with DHCP, beside one that was added."""
    await network(site, "lan", 1)
    await site.server("web")
    await site.do(networks.AddCard("web", "demo", NewNic("lan")))
    await site.do(server_changes.RebuildServer("web", "demo"))
    assert [each["type"] for each in told(site, "web")["network_data.json"]["networks"]] == ["ipv4_dhcp", "ipv4"]


@full_size_only
async def test_a_rescue_leaves_a_drive_only_where_there_was_one(site: Site) -> None:
    """An adopted VM gets none, and a server that has one for its address alone keeps it."""
    await operators_vm(site)
    await site.do(AdoptVm("", "demo", "p1", "legacy"))
    await site.server("web", network="lan")
    before = told(site, "web")
    for name in ("legacy", "web"):
        await rescue_and_return(site, name)
    assert (len(site.vm("legacy")["VBDs"]), told(site, "web")) == (2, before)


@full_size_only
async def test_a_new_drive_takes_no_restored_disks_place(site: Site) -> None:
    """The guest may mount its second disk by its device name."""
    await operators_vm(site)
    await site.do(AdoptVm("", "demo", "p1", "legacy"))
    await site.backup("night", server="legacy")
    await site.do(backups.RestoreNewServer("night", "demo", "twin"))
    names = {vdi.ref: vdi["name_label"] for vdi in site.rows("VDI")}
    devices = {vbd["userdevice"]: names[vbd["VDI"]] for vbd in site.rows("VBD") if vbd["VM"] == site.vm("twin").ref}
    assert devices == {"0": "twin root", "1": "twin-legacy-disk1", "2": "twin config drive"}
    assert await site.leftovers() == []


async def test_adoption_recovers_first_boot_and_firmware(site: Site) -> None:
    """A server that was ours before has its instance id, host name, keys, user data and secure boot again."""
    await site.server("web", first_boot=SETUP, firmware=Firmware.SECURE_BOOT)
    before = told(site, "web")
    await site.do(DisownServer("web", "demo"))
    await site.do(AdoptVm("", "demo", "p1", "web"))
    await rescue_and_return(site, "web")
    assert (told(site, "web"), site.records(ServerRecord)[0].firmware) == (before, Firmware.SECURE_BOOT)
    await site.do(DisownServer("web", "demo"))
    site.sim.fault("VDI.snapshot", error=["SR_FULL", "1", "0"])
    assert "could not be read" in (await site.do(AdoptVm("", "demo", "p1", "web"))).data["notices"][0]
    assert await site.leftovers() == site.records(FirstBootRecord) == []


def test_a_damaged_drive_is_unreadable() -> None:
    """Guests can write to their drive; whatever they leave there, reading it ends without an exception."""
    guest, chance = Guest("id", "web", (KEY, OTHER_KEY), b"data"), random.Random(1)
    drive = config_drive(guest).content
    assert read_guest(drive) == guest
    assert read_guest(b"") is read_guest(bytes(len(drive))) is read_guest(chance.randbytes(len(drive))) is None
    used = [at for at in range(2 * PARTITION_BYTES, 3 * PARTITION_BYTES) if drive[at]]
    readable = set()
    for _ in range(100):
        damaged = bytearray(drive)
        for at in chance.sample(used, 20):
            damaged[at] = chance.randrange(256)
        readable.add(read_guest(bytes(damaged)) is not None)
    assert readable == {True, False}


@full_size_only
async def test_a_restore_onto_another_network_keeps_security_groups(site: Site) -> None:
    """Where that network enforces them."""
    await network(site, "dmz", 1, protection=Protection.SECURITY_GROUPS)
    await network(site, "lan", 2)
    await site.ask(security_groups.CreateSecurityGroup("web", "demo"))
    await site.server("web", network="dmz", security_groups=("web",))
    await site.backup("night", server="web")
    for name, count in (("dmz", 1), ("lan", 0)):
        task = await site.do(backups.RestoreNewServer("night", "demo", name, network=name))
        assert len(site.records(PortRecord, server_id=task.subject)[0].group_ids) == count


@full_size_only
async def test_a_router_keeps_its_agent_and_its_servers_name(site: Site) -> None:
    """User data would replace the agent, so a rebuild refuses it."""
    await network(site, "public", 1, external=True)
    await site.do(routers.CreateRouter("edge", "demo", "public", "small", "debian"))
    assert "is a router" in await site.refused(server_changes.RebuildServer("edge", "demo", first_boot=SETUP))
    await site.do(server_changes.RenameServer("edge", "demo", "rim"))
    assert [each.name for each in site.records(RouterRecord)] == ["rim"]
