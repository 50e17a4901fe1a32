"""Which hardware a server gets, and where it is refused."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import HostFacts
from scheduler.drivers.virtual_hardware import why_unfit
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.hardware_choice import combined, firmware_for
from scheduler.records.hardware import PLAIN, VirtualHardware
from scheduler.records.types import Firmware
from scheduler.requests.server_changes import ChangeHardware, UpdateSecureBoot
from tests.scheduler.served import served_cloud

WINDOWS = VirtualHardware("windows")
QEMU = HostFacts("h", "h", "", 0, 0, 0, 1, True, True, hypervisor="kvm", machine_types=("pc-q35-7.2",), offers_tpm=True)


@pytest.mark.medium
async def test_xcp_refuses_options_and_ignores_properties(tmp_path):
    """An image from a KVM cloud works there as before, and its server's record claims nothing."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.add_image("setup", bytes(1 << 20), "iso", properties={"os_type": "windows", "hw_disk_bus": "sata"})
        await cloud.create("web", image="setup", stopped=True)
        record = (await cloud.server("web")).record
        assert (record.options.hardware, record.firmware) == (PLAIN, Firmware.DEFAULT)
        for wanted in ({"hardware": WINDOWS}, {"drivers_iso": "setup"}):
            with pytest.raises(ServiceError, match="only QEMU hosts"):
                await cloud.create("other", **wanted)
        with pytest.raises(ServiceError, match="only QEMU hosts"):
            await cloud.ask(ChangeHardware("web", "demo", WINDOWS))
        with pytest.raises(ServiceError, match="only QEMU hosts"):
            await cloud.ask(UpdateSecureBoot("web", "demo"))
        vars(cloud.controller.tools)["has_format_4"] = lambda: False
        with pytest.raises(ServiceError, match="upgrade finish"):
            await cloud.create("early", hardware=WINDOWS)


def test_an_earlier_agent_gets_only_plain_hardware():
    """It would drop the rest."""
    earlier = replace(QEMU, machine_types=())
    assert (why_unfit(earlier, PLAIN), why_unfit(QEMU, WINDOWS)) == ("", "")
    assert "upgrade it" in why_unfit(earlier, WINDOWS)
    assert not why_unfit(earlier, VirtualHardware(disk_bus="virtio", nic_model="virtio"))


def test_properties_never_make_an_image_unusable():
    """Unknown words, foreign versions and impossible pairs give way."""
    image = VirtualHardware.named({"hw_disk_bus": "IDE", "hw_machine_type": "pc-q35-rhel9.2.0", "hw_vif_model": "<x>"})
    assert combined(PLAIN, image, Firmware.BIOS, QEMU).chosen() == {"disk_bus": "ide"}
    assert combined(PLAIN, image, Firmware.SECURE_BOOT, QEMU).chosen() == {"disk_bus": "sata"}
    assert combined(VirtualHardware(disk_bus="scsi"), image, Firmware.BIOS, QEMU).machine_type == "q35"
    assert not combined(PLAIN, WINDOWS, Firmware.BIOS, replace(QEMU, offers_tpm=False)).has_tpm
    assert "is no nic model" in VirtualHardware(nic_model="<x>").conflict(Firmware.BIOS)


def test_an_installed_windows_keeps_its_firmware():
    """Only an installation gets secure boot unasked."""
    assert firmware_for(WINDOWS, Firmware.DEFAULT, installs=True) is Firmware.SECURE_BOOT
    assert firmware_for(WINDOWS, Firmware.DEFAULT, installs=False) is Firmware.DEFAULT
    assert firmware_for(WINDOWS, Firmware.BIOS, installs=True) is Firmware.BIOS
