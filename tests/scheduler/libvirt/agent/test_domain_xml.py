"""The description of a domain, for records of earlier releases and for each choice of hardware."""

from __future__ import annotations

from dataclasses import replace
from itertools import product
from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest

from scheduler.drivers.traits import NO_LIMITS
from scheduler.libvirt import machine_types
from scheduler.libvirt.agent import buses
from scheduler.libvirt.agent.cpu import CpuChoice
from scheduler.libvirt.agent.domain_xml import Medium, Platform, domain_xml, relocated
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.model import SLOTS_MAX, USER_NETWORK, Nic, Slot, Vm
from scheduler.records.disk_ids import Companion, data_disk_id
from scheduler.records.hardware import CHIPSETS, CHOICES, VirtualHardware
from scheduler.records.types import Firmware

NICS = tuple(Nic(n, bridge, f"02:00:00:00:00:0{n}") for n, bridge in enumerate(("br0", SWITCHED, USER_NETWORK)))
VM = Vm("s", "us", "u", "web", 1, 1 << 30, 4, slots=(Slot(0, "root", "sr"),), cd=Slot(0, "cd", "sr", True), nics=NICS)
KVM = Platform("kvm", CpuChoice(), VmFiles(Path("/vms/s")))


def media(driver: str = "") -> dict[str, Medium]:
    disk = f'<disk type="file"><driver name="qemu" type="qcow2" {driver}/><source file="/disk"/></disk>'
    return dict.fromkeys(("root", "cd"), Medium(fromstring(disk), NO_LIMITS))


@pytest.mark.parametrize("firmware", [Firmware.BIOS, Firmware.SECURE_BOOT])
def test_an_existing_server_keeps_its_hardware(firmware):
    """Its description is byte for byte what it was before hardware could be chosen."""
    before = Path(__file__).with_name(f"domain-{firmware}.xml").read_text().strip()
    assert domain_xml(replace(VM, firmware=firmware), KVM, media()) == before


def test_every_position_has_an_address_of_its_own():
    """On each bus and chipset, and on a controller that the VM has."""
    slots = tuple(Slot(position, "root", "sr") for position in range(SLOTS_MAX))
    for bus, model, chipset in product(CHOICES["disk_bus"][1:], CHOICES["scsi_model"], CHIPSETS):
        vm = replace(VM, slots=slots, hardware=VirtualHardware("windows", bus, model, machine_type=chipset))
        found = {buses.disk_address(vm, slot.position) for slot in slots} - {buses.second_drive_address(vm)}
        assert len(found) == SLOTS_MAX
        assert {(each.kind, each.controller) for each in found} <= {("ide", 0), *buses.controllers(vm)}


def test_own_disks_have_serial_numbers_of_their_own():
    """The root's is that of a volume. An existing server keeps what its guest knows."""
    root = "b870e7a5-922a-4db9-9000-000000000000"
    ids = [root, data_disk_id(root, 1), Companion.CONFIG_DRIVE.of(root)]

    def serials(**changes):
        vm = replace(VM, slots=tuple(Slot(position, key, "sr") for position, key in enumerate(ids)), cd=None, **changes)
        domain = fromstring(domain_xml(vm, KVM, dict.fromkeys(ids, media()["root"])))
        return [each.text for each in domain.findall("devices/disk/serial")]

    assert serials(fast_io=True) == [root[:20], "b870e7a5-1", "b870e7a5-config"]
    assert serials(hardware=VirtualHardware(disk_bus="scsi")) == serials(fast_io=True)
    assert serials() == [root[:20]] * 3


def test_only_kvm_has_enlightenments():
    """Its synthetic timers come with the features that they need."""
    vm = replace(VM, hardware=VirtualHardware("windows"))
    domain = fromstring(domain_xml(vm, KVM, media()))
    assert {each.tag for each in domain.findall("features/hyperv/*")} >= {"stimer", "synic", "vpindex"}
    assert domain.find("clock/timer[@name='hypervclock']") is not None
    assert "hyperv" not in domain_xml(vm, replace(KVM, hypervisor="emulation"), media())


def test_a_move_keeps_the_queues_and_takes_the_io_of_its_target():
    """The guest sees the queues, and only the host knows which I/O works."""
    vm = replace(VM, fast_io=True, machine="pc-i440fx-10.0")
    assert "iothread" not in domain_xml(vm, replace(KVM, machine_types=("pc-i440fx-7.2",)), media())
    moved = relocated(
        domain_xml(vm, replace(KVM, machine_types=(vm.machine,)), media('io="io_uring"')), vm, KVM.files, media()
    )
    driver = fromstring(moved).find("devices/disk/driver")
    assert [driver.get(key) for key in ("queues", "iothread", "io")] == ["4", "1", None]


def test_the_pin_is_the_newest_machine_of_all_hosts():
    """Versions are numbers. A host that lacks the pin boots its own machine, unless the owner has asked for that version."""
    listed = "".join(f"<machine>pc-i440fx-{version}</machine>" for version in ("7.2", "10.0", "9.2"))
    new = machine_types.listed_in(f"<capabilities><guest><arch name='x86_64'>{listed}</arch></guest></capabilities>")
    old = ("pc-q35-7.2", "pc-i440fx-7.2")
    assert [machine_types.newest("pc", hosts) for hosts in ([new], [new, (), old])] == ["pc-i440fx-10.0", old[1]]
    assert machine_types.to_boot(replace(VM, machine=new[0]), old) == "pc"
    assert machine_types.to_boot(replace(VM, hardware=VirtualHardware(machine_type=new[0])), old) == new[0]
