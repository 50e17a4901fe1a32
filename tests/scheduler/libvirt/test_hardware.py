"""Virtual hardware, from a request to the domain that real hosts run."""

from __future__ import annotations

from xml.etree.ElementTree import fromstring

import pytest

from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ServiceError
from scheduler.libvirt.calls.hardware import SetHardware
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import Firmware
from scheduler.requests.images import CaptureImage
from scheduler.requests.server_changes import ChangeCd, ChangeHardware, EjectIso, RebuildServer
from scheduler.requests.servers import MigrateServer, SnapshotServer, SwitchServer
from scheduler.requests.volumes import AttachVolume, CreateVolume
from tests.scheduler.libvirt.idle import MIB, booted, until
from tests.scheduler.libvirt.test_cloud import libvirt_cloud
from tests.support.guest import idle_disk
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, needs_hosts]

WEB = ("web", "demo")


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(2) as made:
        yield made


@pytest.fixture
async def cloud(hosts, tmp_path):
    async with libvirt_cloud(hosts, tmp_path, lambda *_: True) as made:
        yield made


async def live(hosts, cloud, path, attribute):
    server = await cloud.server("web")
    domain = fromstring(hosts.named(server.host).virsh("dumpxml", f"ringstead-{server.record.id}"))
    return [each.get(attribute) for each in domain.findall(path)]


async def test_an_image_chooses_the_bus_until_the_owner_does(hosts, cloud):
    """SATA refuses what it cannot do. A change renames volumes, outlasts a rebuild, and passes to saved images."""
    await cloud.add_image("old", idle_disk(), properties={"hw_disk_bus": "sata", "hw_vif_model": "e1000"})
    await cloud.create("web", image="old")
    server = await cloud.server("web")
    await booted(hosts.named(server.host), server.record.id)
    assert set(await live(hosts, cloud, "devices/disk/target", "bus")) == {"sata"}
    assert await live(hosts, cloud, "devices/interface/model", "type") == ["e1000"]
    await cloud.do(CreateVolume("data", "demo", 4 * MIB, near="web"))
    assert "stop it first" in (await cloud.attempt(AttachVolume("data", "demo", "web"))).error
    virtio = ChangeHardware(*WEB, VirtualHardware(disk_bus="virtio"))
    with pytest.raises(ServiceError, match="stop it"):
        await cloud.ask(virtio)
    await cloud.do(SwitchServer(*WEB, PowerAction.CUT))
    assert "read-only" in (await cloud.attempt(AttachVolume("data", "demo", "web", read_only=True))).error
    await cloud.do(AttachVolume("data", "demo", "web"))
    assert (await cloud.server("web")).volumes[0].device == "sdb"
    await cloud.do(virtio)
    await cloud.do(RebuildServer(*WEB))
    assert (await cloud.server("web")).volumes[0].device == "vdb"
    saved = await cloud.ask(CaptureImage("saved", "demo", "web"))
    assert saved.image.properties == {"hw_disk_bus": "virtio", "hw_vif_model": "e1000"}
    await cloud.idle()
    assert await cloud.differences() == []


async def test_a_machine_type_is_pinned_and_raised(hosts, cloud):
    """An earlier release's record gets a version, a start keeps an old version, and `latest` raises it."""
    await cloud.create("web", zone="z1", stopped=True)
    server, pool = await cloud.server("web"), hosts.pool()
    agent, server_id = hosts.named(server.host).agent, server.record.id
    newest = (await pool.find_server(server_id)).machine_type
    assert newest.startswith("pc-i440fx-")
    await agent.call(SetHardware(server_id, PLAIN, "", fast_io=False))

    async def is_pinned():
        return (await pool.find_server(server_id)).machine_type == newest

    await until(is_pinned)
    await agent.call(SetHardware(server_id, PLAIN, "pc-i440fx-7.0", fast_io=False))
    await cloud.do(SwitchServer(*WEB, PowerAction.START))
    assert await live(hosts, cloud, "os/type", "machine") == ["pc-i440fx-7.0"]
    assert await live(hosts, cloud, "devices/disk/driver", "io") == [None]
    await cloud.do(SwitchServer(*WEB, PowerAction.CUT))
    await cloud.do(ChangeHardware(*WEB, VirtualHardware(machine_type="latest")))
    await cloud.do(SwitchServer(*WEB, PowerAction.START))
    await cloud.do(MigrateServer(*WEB, "host-2"))
    assert await live(hosts, cloud, "os/type", "machine") == [newest] == [(await cloud.server("web")).machine_type]
    assert await live(hosts, cloud, "devices/disk/driver[@queues]", "io") in (["io_uring"], ["native"])


@full_size_only
async def test_a_windows_iso_brings_its_hardware(hosts, cloud):
    """Secure boot, a TPM, local time and two drives, whose CDs change while it runs and move with it."""
    await cloud.add_image("setup", bytes(MIB), "iso", properties={"os_type": "windows"})
    await cloud.add_image("virtio", b"v" * MIB, "iso")
    await cloud.create("web", image="setup", zone="z1", drivers_iso="virtio")
    assert (await cloud.server("web")).record.firmware is Firmware.SECURE_BOOT
    assert await live(hosts, cloud, "clock", "offset") == ["localtime"]
    assert len(await live(hosts, cloud, "devices/tpm", "model")) == 1
    for request, loaded in (
        (MigrateServer(*WEB, "host-2"), ["sdc", "sdd"]),
        (EjectIso(*WEB), ["sdd"]),
        (MigrateServer(*WEB, "host-1"), ["sdd"]),
        (ChangeCd(*WEB, "virtio"), ["sdc", "sdd"]),
        (ChangeCd(*WEB, drivers=True), ["sdc"]),
        (SnapshotServer(*WEB, "installed"), ["sdc"]),
    ):
        await cloud.do(request)
        assert await live(hosts, cloud, "devices/disk[@device='cdrom']/source[@file]/../target", "dev") == loaded
    with pytest.raises(ServiceError, match="takes an ISO"):
        await cloud.ask(ChangeCd(*WEB, "debian"))
    assert await cloud.differences() == []
