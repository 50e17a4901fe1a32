"""The real ISO and the real system, in emulated machines. tests/metal has the network boot and a real cluster."""

from __future__ import annotations

import pytest

from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Approval, Caller, InstallNode, Join, Leave, Order
from tests.support.installer import BUILD, patched_iso, qemu, stand_in, virtio_disk
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.slow, full_size_only]
MAC = "52:54:00:00:00:01"


def sparse(file, gib: int):
    with file.open("wb") as opened:
        opened.truncate(gib << 30)
    return file


@pytest.mark.parametrize("firmware", ["bios", "uefi"])
@pytest.mark.parametrize("medium", ["cd", "usb"])
def test_the_iso_boots_and_finds_disks_on_each_bus(tmp_path, firmware, medium):
    """It shows its key, takes DHCP or a fixed address, leaves its own stick out, and switches off when it is told to."""
    options = ["-device", "virtio-scsi-pci", "-device", "qemu-xhci"]
    for serial, device in {"SATA": "ide-hd,bus=ide.0", "SCSI": "scsi-hd", "NVME": "nvme", "USB": "usb-storage"}.items():
        options += ["-drive", f"if=none,id={serial},format=raw,file={sparse(tmp_path / serial, 1)}"]
        options += ["-device", f"{device},drive={serial},serial={serial}"]
    with stand_in() as server:
        fixed = " ringstead.ip=10.0.2.77/24,10.0.2.2" * (medium == "usb")
        iso = patched_iso(tmp_path / "iso", server.kernel_options() + fixed)
        device = "usb-storage,serial=STICK" if medium == "usb" else "ide-cd,bus=ide.1"
        options += [
            "-drive",
            f"if=none,id=iso,format=raw,readonly=on,file={iso}",
            "-device",
            f"{device},drive=iso,bootindex=0",
        ]
        with qemu(server, tmp_path, options, is_uefi=firmware == "uefi") as machine:
            call = server.wait(lambda call: len(call.inventory.disks) >= 4)
            server.carry_out(Order("1", leave=Leave(power_off=True)))
            assert machine.wait() == 0
    assert sorted(disk.serial for disk in call.inventory.disks) == ["NVME", "SATA", "SCSI", "USB"]
    assert (call.inventory.firmware, call.inventory.boot_mac) == (firmware, MAC)
    assert call.inventory.nics[0].address == ("10.0.2.77/24" if fixed else "10.0.2.15/24")
    assert f"[key {protocol.key_of(call.secret)}] hello from the stand-in" in (tmp_path / "console").read_text(
        "latin-1"
    )


@pytest.mark.timeout(1800)
def test_the_installed_system_boots_by_uefi_and_runs_the_join(tmp_path):
    """It calls with the ramdisk's secret from its bridge, and reports what the real command says to a wrong token."""
    disks = [*virtio_disk(sparse(tmp_path / "system", 8), "system"), *virtio_disk(sparse(tmp_path / "data", 1), "data")]
    with stand_in() as server:
        system = server.offer(BUILD / "system")
        order = InstallNode(
            Approval("system"), system, "m1", MAC, "10.0.2.15/24", bridge="br0", data=(Approval("data"),)
        )
        with qemu(
            server,
            tmp_path,
            [*disks, "-cdrom", str(patched_iso(tmp_path / "iso", server.kernel_options()))],
            is_uefi=True,
        ) as machine:
            installed = server.carry_out(Order("1", install_node=order))
            assert installed.report.error == ""
            server.carry_out(Order("2", leave=Leave()))
            machine.wait()
        with qemu(server, tmp_path, disks, is_uefi=True):
            call = server.carry_out(Order("3", join=Join(("--address", "10.0.2.15", "--zone", "z1"), ("wrong",))))
    assert (call.caller, call.secret) == (Caller.SYSTEM, installed.secret)
    assert "token" in call.report.error
    assert '"Ringstead"' in (tmp_path / "console").read_text("latin-1")
