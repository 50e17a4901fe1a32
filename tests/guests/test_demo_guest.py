"""What the manual promises of the demo image, on a libvirt host."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, Hardware, NicSpec, PowerAction, PowerState, ServerSpec
from scheduler.drivers.networking import WantedNic
from scheduler.first_boot import keys
from scheduler.first_boot.drive import config_drive
from scheduler.first_boot.guest import Guest
from scheduler.images.prepare import prepare
from scheduler.records.types import Firmware
from tests.scheduler.xen.simulated import GIB, MIB, Image
from tests.support.guest import READY, demo_image
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import TIMEOUT_S, until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

MAC, SECOND_MAC = "52:54:00:00:00:10", "52:54:00:00:00:11"
VOLUME = "/dev/disk/by-id/virtio-v1"


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(1) as made:
        yield made


@pytest.mark.parametrize(("firmware", "memory_mib"), [(Firmware.BIOS, 128), (Firmware.UEFI, 256)])
async def test_the_demo_guest_is_a_whole_server(
    firmware: Firmware, memory_mib: int, hosts: TestHosts, tmp_path: Path
) -> None:
    """It takes its settings, follows hot-plugging, freezes, obeys the power button, and keeps its files."""
    public, private = keys.generate("a comment that is long enough " * 4)
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    pool = hosts.pool()
    inventory = await pool.inventory()
    (host,), (sr,), (network,) = inventory.hosts, inventory.srs, inventory.networks

    async def start(count: int) -> None:
        await pool.power("s1", PowerAction.START, host.uuid)
        with trio.fail_after(TIMEOUT_S):
            while (await pool.serial_ports.log("s1")).count(READY) < count:
                await trio.sleep(0.5)

    def ssh(script: str) -> str:
        return hosts.ssh(MAC, key, script).strip()

    def ask_agent(command: str) -> object:
        return hosts[0].ask_guest("ringstead-s1", command)

    drive = config_drive(Guest("s1", "web.example.org", (public.line,), b"#!/bin/sh\necho ran >>/once\n"))
    root = DiskSpec(
        "root", "root", GIB, sr.uuid, Image(prepare(demo_image(), tmp_path).disks[0].path.read_bytes(), "vhd")
    )
    further, nics = (
        (DiskSpec("drive", "config drive", drive.size_bytes, sr.uuid, drive),),
        (NicSpec(network.uuid, MAC),),
    )
    await pool.create_server(
        ServerSpec("s1", "web", 1, memory_mib * MIB, 1, root, "", further, nics, hardware=Hardware(firmware)), host.uuid
    )
    await start(1)
    name, size_mib, is_uefi = ssh(
        "hostname; df -m / | awk 'NR == 2 { print $2 }'; ls /sys/firmware | grep -c efi; echo kept >file"
    ).split()
    assert (name, int(size_mib) > 950, is_uefi == "1") == ("web", True, firmware is Firmware.UEFI)
    assert "/ #" in ssh("cat /dev/vcs1")

    await pool.create_disk(DiskSpec("v1", "v1", 16 * MIB, sr.uuid))
    await pool.attach_disk("s1", "v1")
    await pool.networking.set_cards("s1", [(network.uuid, WantedNic(SECOND_MAC))])
    ssh(f"until [ -b {VOLUME} ]; do sleep 0.2; done; mkfs.ext4 -q {VOLUME} && mount {VOLUME} /mnt")
    until(
        lambda: (address := hosts.address_of(SECOND_MAC)) and address in str(ask_agent("network-get-interfaces")),
        "DHCP on eth1",
    )
    assert (ask_agent("fsfreeze-freeze"), ask_agent("fsfreeze-thaw")) == (2, 2)
    ssh("umount /mnt")
    await pool.detach_disk("s1", "v1")
    ssh(f"while [ -L {VOLUME} ]; do sleep 0.2; done")
    await pool.networking.set_cards("s1", [], SECOND_MAC)

    assert (await pool.power("s1", PowerAction.SHUT_DOWN)).power is PowerState.HALTED
    await start(2)
    assert ssh("cat file /once; dmesg | grep -c 'recovery complete'; true").split() == ["kept", "ran", "0"]
    await pool.destroy_server("s1")
    await pool.delete_disk("v1")
