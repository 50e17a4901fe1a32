"""A real Debian boots in QEMU from the disks in a simulated pool, and lets its owner in.

`make boot` fills build/debian with debootstrap.sh. The guest is emulated, and its network reaches nothing.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from scheduler.first_boot import keys
from scheduler.first_boot.servers import FirstBoot
from scheduler.images.prepare import prepare
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.requests.networks import CreateNetwork
from tests.scheduler.first_boot.test_drive import run
from tests.scheduler.served import served_cloud
from tests.scheduler.xen.simulated import GIB, MIB, Image, free_port
from tests.support.guest import built
from tests.support.sizes import full_size_only

DEBIAN = built("debian")
ADDRESS = "10.0.2.77"
USER_DATA = b"#cloud-config\nlocale: C.UTF-8\nssh_genkeytypes: [ed25519]\nruncmd: ['echo ran > /run/user-data']\n"
KERNEL_OPTIONS = (
    "root=LABEL=root rw console=ttyS0 quiet panic=1 systemd.mask=serial-getty@ttyS0.service "
    "systemd.default_timeout_start_sec=infinity systemd.service_watchdogs=no"  # emulation on a busy machine is slow
)

pytestmark = [
    pytest.mark.slow,
    full_size_only,
    pytest.mark.skipif(not DEBIAN.exists(), reason="Debian is missing: `make boot`"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can read all files of the Debian folder"),
    pytest.mark.skipif(not shutil.which("qemu-system-x86_64"), reason="qemu-system-x86_64 is not installed"),
    pytest.mark.timeout(1800),
]


def cloud_image(folder: Path, source: str) -> Path:
    """A qcow2 of 1 GiB with one partition, whose cloud-init knows only that data source."""
    raw, sources = folder / "debian.raw", folder / "sources.cfg"
    run("qemu-img", "create", raw, GIB)
    run("sfdisk", raw, given=b"2048,,L\n")
    run("mke2fs", "-qFt", "ext4", "-L", "root", "-E", f"offset={MIB}", "-d", DEBIAN, raw, "1023M")
    sources.write_text(f"datasource_list: [{source}, None]\n")
    run("debugfs", "-w", f"{raw}?offset={MIB}", given=f"cd /etc/cloud/cloud.cfg.d\nwrite {sources} 99.cfg\n".encode())
    run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, folder / "debian.qcow2")
    raw.unlink()
    return folder / "debian.qcow2"


@contextmanager
def booted(disks: list[Path], mac: str) -> Iterator[int]:
    """The port of the guest's SSH server, once cloud-init has finished. The console goes to the test's output."""
    port = free_port(["127.0.0.1"])
    command = [
        *("qemu-system-x86_64", "-accel", "tcg", "-m", "512", "-nodefaults", "-display", "none", "-no-reboot"),
        *("-serial", "stdio", "-kernel", f"{DEBIAN}/vmlinuz", "-initrd", f"{DEBIAN}/initrd.img"),
        *("-append", KERNEL_OPTIONS),
        *("-nic", f"user,restrict=on,model=virtio-net-pci,mac={mac},hostfwd=tcp:127.0.0.1:{port}-{ADDRESS}:22"),
        *(word for disk in disks for word in ("-drive", f"file={disk},format=raw,if=virtio")),
    ]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, errors="replace") as guest:
        try:
            for line in guest.stdout or ():
                print(line, end="", flush=True)
                if "Cloud-init" in line and "finished at" in line:
                    break
            yield port
        finally:
            guest.kill()


async def build_server(folder: Path, image: Path, key: str) -> tuple[list[Path], str]:
    """The files of a new server's disks in its pool, and its MAC."""
    (disk,) = prepare(image, folder).disks
    async with served_cloud(folder) as cloud:
        await cloud.add_image("bookworm", disk.path.read_bytes(), "vhd")
        cloud.shelf.source = lambda record: Image(cloud.shelf.objects[record.object_name], "vhd", MIB)
        await cloud.do(CreateNetwork("lan", "demo", NewNetwork(vlan=2), NewSubnet("10.0.2.0/24", "10.0.2.2")))
        told, card = FirstBoot("shop.example.org", (), (key,), USER_DATA), NewNic("lan", (ADDRESS,))
        await cloud.create("web", image="bookworm", disk_bytes=3 * GIB, cards=[card], first_boot=told)
        refs = [cloud.rows("VDI", name)[0].ref.removeprefix("OpaqueRef:") for name in ("web root", "web config drive")]
        return [folder / "disks" / f"{ref}.raw" for ref in refs], cloud.sim.rows("VIF")[0]["MAC"]


@pytest.mark.parametrize("source", ["NoCloud", "ConfigDrive"])
def test_a_cloud_image_is_configured_at_its_first_boot(source: str, tmp_path: Path) -> None:
    """It has its host name, key, address and gateway, has run the user data, and has grown its file system."""
    public, private = keys.generate("test")
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    disks, mac = trio.run(build_server, tmp_path, cloud_image(tmp_path, source), public.line)
    options = ("BatchMode=yes", "IdentityAgent=none", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null")
    script = "hostname; cat /run/user-data; findmnt -bno SIZE /; ip route; cat /var/lib/cloud/instance/datasource"
    with booted(disks, mac) as port:
        seen = run(
            "ssh", "-F", "none", *(f"-o{each}" for each in options), "-i", key, "-p", port, "debian@127.0.0.1", script
        )
    print(seen)
    hostname, user_data, size = seen.splitlines()[:3]
    assert (hostname, user_data) == ("shop", "ran")
    assert int(size) > 2.8 * GIB
    for wanted in ("default via 10.0.2.2 dev eth0", f"src {ADDRESS}", f"DataSource{source}"):
        assert wanted in seen
