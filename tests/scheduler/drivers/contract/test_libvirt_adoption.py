"""What adoption on libvirt adds to the contract: the domain's hardware, its files, and who may start it."""

from __future__ import annotations

import subprocess
from xml.etree.ElementTree import fromstring

import pytest

from scheduler.drivers.hypervisor import Adoption, Hardware, PowerAction, PowerState, Refused, WrongState
from scheduler.drivers.networking import WantedNic
from scheduler.libvirt.agent.reports.adopted_xml import attribute
from scheduler.records.types import Firmware
from tests.scheduler.drivers.contract.rig_libvirt import STRANGER, LibvirtRig, qcow2
from tests.support.hosts import BRIDGE

pytestmark = pytest.mark.needs("libvirt")

MAC = "52:54:00:00:00:07"
NIC = f"<interface type='bridge'><source bridge='{BRIDGE}'/><mac address='{MAC}'/><model type='e1000'/></interface>"


async def adopt(rig: LibvirtRig, uuid: str = STRANGER) -> None:
    """As the server s1, with the root disk d0 and the volumes d1, d2, …"""
    (vm,) = (vm for vm in await rig.vms() if vm.uuid == uuid)
    first, *others = ((disk.disk, f"d{index}") for index, disk in enumerate(vm.disks))
    await rig.pool.adopt_server(Adoption(uuid, "s1", dict([first]), dict(others)))


def hardware(rig: LibvirtRig) -> list[object]:
    """The machine, and the kind and address of each device that the guest sees."""
    domain = fromstring(rig.hosts[0].virsh("dumpxml", STRANGER))
    devices = []
    for device in domain.iterfind("devices/*[address]"):
        model = attribute(device, "target", "bus") or attribute(device, "model", "type") or device.get("model", "")
        devices.append((device.tag, model, sorted(device.find("address").items())))
    return [domain.find("os/type").attrib, sorted(devices)]


async def test_a_running_domain_is_adopted_without_a_stop(rig: LibvirtRig) -> None:
    """Nobody else can start it afterwards, its file takes snapshots where it is, and goes with the server."""
    host, path = rig.hosts[0], qcow2(rig.theirs / "a.qcow2", b"theirs")
    rig.define(rig.disk_xml(path) + NIC)
    host.virsh("autostart", STRANGER)
    host.virsh("start", STRANGER)
    before = host.virsh("domid", STRANGER), hardware(rig)
    assert [vm.cards for vm in await rig.vms()] == [((MAC, rig.network),)]
    await adopt(rig)
    assert (host.virsh("domid", STRANGER), hardware(rig)) == before
    assert host.virsh("list", "--all", "--persistent") == host.virsh("list", "--all", "--autostart") == ""
    await rig.write("d0", b"now")
    await rig.pool.snapshot_server("s1", "snap", "adopted")
    await rig.write("d0", b"later")
    await rig.pool.revert_server("s1", "snap")
    assert (host.virsh("list", "--all"), await rig.holds("d0")) == ("", b"nowirs")
    await rig.pool.delete_server_snapshot("snap")
    await rig.pool.power("s1", PowerAction.START, rig.here)
    assert (hardware(rig), path.exists()) == (before[1], True)
    await rig.pool.destroy_server("s1")
    assert not path.exists()


async def test_a_domain_keeps_its_hardware_and_is_given_back(rig: LibvirtRig) -> None:
    """With SATA disks it must be stopped. It gets a screen without a port, and new devices beside its own."""
    host, paths = rig.hosts[0], [qcow2(rig.theirs / f"{name}.qcow2", name.encode()) for name in "ab"]
    disks = "".join(rig.disk_xml(path, f"sd{path.stem}", "sata") for path in paths)
    rig.define(f"{disks}{NIC}<graphics type='vnc' autoport='yes'/><serial type='pty'/>", machine="q35")
    host.virsh("start", STRANGER)
    before = hardware(rig)
    with pytest.raises(Refused, match="stop it to adopt it"):
        await adopt(rig)
    host.virsh("destroy", STRANGER)
    await adopt(rig)
    await rig.pool.power("s1", PowerAction.START, rig.here)
    assert hardware(rig) == before
    assert "port='5" not in host.virsh("dumpxml", STRANGER)
    async with await rig.pool.consoles.connect("s1") as screen, await rig.pool.serial_ports.connect("s1"):
        assert await screen.receive_some(3) == b"RFB"
    await rig.pool.power("s1", PowerAction.CUT)
    await rig.pool.networking.set_cards("s1", [(rig.network, WantedNic("02:00:00:00:00:09"))])
    await rig.pool.changes.resize("s1", 64 << 20, 2)
    await rig.pool.disowning.disown("s1", STRANGER, ["d1"])
    host.virsh("start", STRANGER)
    assert all(device in hardware(rig)[1] for device in before[1])
    assert host.virsh("domblklist", STRANGER).split()[1::2] == [str(path) for path in paths]
    assert not [*host.folder.glob("disks/layers/*"), *host.folder.glob("disks/records/*"), *host.folder.glob("vms/*")]


async def test_a_disowned_server_keeps_its_uefi_variables(rig: LibvirtRig) -> None:
    """virsh starts it with them, and they come back with it."""
    vm = await rig.running(hardware=Hardware(Firmware.UEFI))
    await rig.pool.power("s1", PowerAction.CUT)
    nvram = rig.hosts[0].folder / "vms" / "s1" / "nvram"
    with nvram.open("r+b") as file:
        file.seek(-4, 2)
        file.write(b"mine")
    await rig.pool.disowning.disown("s1", vm.uuid, [])
    rig.hosts[0].virsh("start", vm.uuid, "--paused")
    await adopt(rig, vm.uuid)
    await rig.pool.power("s1", PowerAction.CUT)
    assert nvram.read_bytes().endswith(b"mine")
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).power is PowerState.RUNNING


async def test_what_cannot_be_kept_is_refused_with_its_reason(rig: LibvirtRig) -> None:
    """The domain stays defined, and no file is touched. A raw disk stays raw, whatever its guest has written."""
    good, overlay = qcow2(rig.theirs / "a.qcow2", b"theirs"), rig.theirs / "overlay.qcow2"
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", "-F", "qcow2", "-b", good, overlay], check=True)
    await rig.volume("v1")
    disk, content = rig.disk_xml(good), good.read_bytes()
    for devices, reason in (
        (rig.disk_xml(good, image_format="raw"), "not a qcow2 file"),
        (rig.disk_xml(overlay), "has a backing file"),
        (rig.disk_xml(rig.top_of("v1")), "already in use"),
        (disk + rig.disk_xml(rig.theirs / "missing", "vdb"), "No such file"),
        (disk + NIC.replace(BRIDGE, "other0"), "not a bridge of host"),
        (disk + f"<disk device='cdrom'><source file='{overlay}'/><target dev='hdc'/></disk>", "has a CD"),
    ):
        rig.define(devices)
        with pytest.raises(Refused, match=reason):
            await adopt(rig)
        assert list(await rig.disks()) == ["v1"]
    rig.define(disk)
    rig.define(disk, name="twin", uuid=STRANGER.replace("1", "9"))
    with pytest.raises(Refused, match="in another domain"):
        await adopt(rig)
    assert ([vm.server_id for vm in await rig.vms()], good.read_bytes()) == (["", ""], content)


async def test_an_adopted_disk_in_a_foreign_domain_gets_no_second_writer(rig: LibvirtRig) -> None:
    """It is neither attached nor deleted until its domain is adopted too."""
    theirs = await rig.stranger(b"theirs")
    await rig.pool.adopt_disk(theirs.disk, "d0")
    await rig.halted("s2")
    with pytest.raises(WrongState):
        await rig.pool.attach_disk("s2", "d0")
    with pytest.raises(WrongState):
        await rig.pool.delete_disk("d0")
    await adopt(rig)
    assert await rig.attached() == ["d0"]
