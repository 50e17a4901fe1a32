"""The demo guest on Debian's Xen, through `LibvirtPool`, the agent and libvirt's libxl driver. Xen itself runs in QEMU."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from ipaddress import ip_interface
from pathlib import Path

import pytest
import trio

from scheduler.drivers.hypervisor import (
    DiskSpec,
    HypervisorError,
    NicSpec,
    PowerAction,
    PowerState,
    Refused,
    ServerSpec,
)
from scheduler.drivers.networking import WantedNic
from scheduler.drivers.traits import DiskLimits
from scheduler.first_boot import keys
from scheduler.first_boot.drive import config_drive
from scheduler.first_boot.guest import Guest, GuestAddress, GuestInterface
from scheduler.images.prepare import prepare
from scheduler.libvirt.controller.driver import LibvirtPool
from tests.guests.xen.host import GUEST_ADDRESS, XenHost, xen_host
from tests.scheduler.xen.simulated import MIB, Image
from tests.support.exports import exported
from tests.support.guest import demo_image
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only, pytest.mark.timeout(7200)]

MAC, SECOND_MAC = "52:54:00:00:00:10", "52:54:00:00:00:11"
WAIT_S = 1800


@pytest.fixture
def host(tmp_path: Path) -> Iterator[XenHost]:
    """Its guests are paravirtualized, unless RINGSTEAD_XEN_HVM is set: HVM on an emulated CPU is far slower."""
    (tmp_path / "xen").mkdir()
    with xen_host(tmp_path / "xen", hvm=bool(os.environ.get("RINGSTEAD_XEN_HVM"))) as made:
        yield made


async def eventually(condition: Callable[[], Awaitable[object]]) -> None:
    with trio.fail_after(WAIT_S):
        while not await condition():
            await trio.sleep(2)


@dataclass
class Login:
    """Root's, on the guest."""

    port: int
    key: Path

    async def __call__(self, script: str) -> str:
        """Tries until the script succeeds."""
        options = (
            "BatchMode=yes",
            "IdentityAgent=none",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "ConnectTimeout=30",
        )
        command = [
            "ssh",
            "-F",
            "none",
            *(f"-o{each}" for each in options),
            "-i",
            str(self.key),
            "-p",
            str(self.port),
            "root@127.0.0.1",
            script,
        ]
        with trio.fail_after(WAIT_S):
            while (
                done := await trio.run_process(command, check=False, capture_stdout=True, stderr=subprocess.DEVNULL)
            ).returncode:
                await trio.sleep(2)
        return done.stdout.decode().strip()


async def create(pool: LibvirtPool, folder: Path, public_key: str) -> str:
    """Builds and starts the server `s1` once the host is up. Returns the SR."""

    async def is_up() -> bool:
        try:
            return any(each.live for each in (await pool.inventory(fresh=True)).hosts)
        except HypervisorError:
            return False

    await eventually(is_up)
    inventory = await pool.inventory()
    (host,), (sr,), (network,) = inventory.hosts, inventory.srs, inventory.networks
    assert (host.hypervisor, inventory.traits.disk_prefix, inventory.vms) == ("xen", "xvd", ())
    interface = GuestInterface(MAC, (GuestAddress(ip_interface(f"{GUEST_ADDRESS}/24")),))
    drive = config_drive(Guest("s1", "web", (public_key,), interfaces=(interface,)))
    image = Image(prepare(demo_image(), folder).disks[0].path.read_bytes(), "vhd")
    root = DiskSpec("root", "root", 256 * MIB, sr.uuid, image, image_id="demo")
    further = (DiskSpec("drive", "config drive", drive.size_bytes, sr.uuid, drive),)
    await pool.create_server(
        ServerSpec("s1", "web", 1, 256 * MIB, 1, root, disks=further, nics=(NicSpec(network.uuid, MAC),)), host.uuid
    )
    assert (await pool.power("s1", PowerAction.START, host.uuid)).power is PowerState.RUNNING
    return sr.uuid


async def use_a_volume(pool: LibvirtPool, ssh: Login, sr: str) -> None:
    await pool.create_disk(DiskSpec("v1", "v1", 8 * MIB, sr))
    assert (await pool.attach_disk("s1", "v1")).device.endswith("xvdc")
    await ssh("test -b /dev/xvdc && echo on a volume | dd of=/dev/xvdc conv=fsync")
    for refused, reason in (
        (lambda: pool.resize_disk("v1", 16 * MIB), "Xen cannot grow"),
        (lambda: pool.snapshot_disk("v1", "early", "early"), "Xen cannot snapshot"),
        (lambda: pool.limits.set("v1", DiskLimits(iops=100)), "Xen cannot limit"),
    ):
        with pytest.raises(HypervisorError, match=reason):
            await refused()
    await pool.detach_disk("s1", "v1")
    assert (await exported(pool, "v1")).startswith(b"on a volume\n")


async def use_a_nic_and_the_consoles(pool: LibvirtPool, ssh: Login, host: XenHost) -> None:
    (network,) = (await pool.inventory()).networks
    await pool.networking.set_cards("s1", [(network.uuid, WantedNic(SECOND_MAC))])
    await ssh(f"grep {SECOND_MAC} /sys/class/net/eth1/address")
    await pool.networking.set_cards("s1", [], SECOND_MAC)
    await ssh("test ! -e /sys/class/net/eth1")
    async with await pool.serial_ports.connect("s1") as console:
        await console.send_all(b"\necho $((6 * 7))nd\n")
        seen = b""
        with trio.fail_after(WAIT_S):
            while b"42nd" not in seen:
                piece = await console.receive_some()
                assert piece, seen
                seen += piece
    with pytest.raises(Refused, match="no console log"):
        await pool.serial_ports.log("s1")
    if host.hvm:
        async with await pool.consoles.connect("s1") as screen:
            assert (await screen.receive_some()).startswith(b"RFB ")


async def suspend_and_reboot(pool: LibvirtPool, ssh: Login) -> None:
    boot = await ssh("cat /proc/sys/kernel/random/boot_id")
    assert (await pool.power("s1", PowerAction.SUSPEND)).power is PowerState.SUSPENDED
    await pool.snapshot_disk("root", "asleep", "asleep")  # the guest must resume on the disk's new layer
    await pool.power("s1", PowerAction.RESUME)
    assert await ssh("echo written after | rev >/late && sync && cat /proc/sys/kernel/random/boot_id") == boot
    await pool.power("s1", PowerAction.REBOOT)
    boot = await ssh(f"grep -v {boot} /proc/sys/kernel/random/boot_id")
    await pool.power("s1", PowerAction.RESET)
    assert await ssh(f"grep -qv {boot} /proc/sys/kernel/random/boot_id && rev /late") == "written after"
    assert b"retfa nettirw" not in await exported(pool, "asleep")


async def test_a_guest_lives_on_xen(host: XenHost, tmp_path: Path) -> None:
    """It boots from its disk, keeps its files through each change of power, and what libxl lacks is refused."""
    public, private = keys.generate("test")
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    pool, ssh = host.pool(), Login(host.ssh_port, key)
    sr = await create(pool, tmp_path, public.line)
    assert (await ssh("hostname; cat /sys/hypervisor/guest_type")).split() == ["web", "HVM" if host.hvm else "PV"]
    await use_a_volume(pool, ssh, sr)
    await use_a_nic_and_the_consoles(pool, ssh, host)
    await suspend_and_reboot(pool, ssh)
    assert (await pool.power("s1", PowerAction.SHUT_DOWN)).power is PowerState.HALTED
    await pool.destroy_server("s1")
    assert (await pool.inventory(fresh=True)).vms == ()
