"""Debian with real cloud-init, from `openstack server create` to a login."""

from __future__ import annotations

import struct
from pathlib import Path

import pytest

from scheduler.images.demo.build import ROOT_AT, SECTOR_BYTES
from tests.ringstead.api.identity.openstack import openstack
from tests.scheduler.first_boot.test_boot import KERNEL_OPTIONS
from tests.scheduler.first_boot.test_drive import run
from tests.support.cluster import GuestCluster
from tests.support.guest import built, demo_image
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(3600)]

GIB = 1 << 30
USER_DATA = "#cloud-config\nlocale: C.UTF-8\nssh_genkeytypes: [ed25519]\nruncmd: ['echo ran > /run/user-data']\n"


def cloud_image(folder: Path) -> Path:
    """A qcow2 file of 1 GiB: the demo image's GRUB, and Debian in the place of its root partition."""
    debian, raw, menu = built("debian"), folder / "debian.raw", folder / "grub.cfg"
    assert (debian / ".complete").exists(), "run `make build/debian/.complete`"
    run("qemu-img", "convert", "-f", "qcow2", "-O", "raw", demo_image(), raw)
    with raw.open("r+b") as disk:
        disk.truncate(ROOT_AT)
        disk.truncate(GIB)
        disk.seek(458)  # the size of the first partition
        disk.write(struct.pack("<I", (GIB - ROOT_AT) // SECTOR_BYTES))
    run(
        "mke2fs",
        "-qFt",
        "ext4",
        "-L",
        "root",
        "-E",
        f"offset={ROOT_AT}",
        "-d",
        debian,
        raw,
        f"{(GIB - ROOT_AT) >> 20}M",
    )
    menu.write_text(f"linux /vmlinuz {KERNEL_OPTIONS} cryptomgr.notests\ninitrd /initrd.img\nboot\n")
    run(
        "debugfs",
        "-w",
        f"{raw}?offset={ROOT_AT}",
        given=f"mkdir /boot/grub\ncd /boot/grub\nwrite {menu} grub.cfg\n".encode(),
    )
    run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, folder / "debian.qcow2")
    raw.unlink()
    return folder / "debian.qcow2"


def test_cloud_init_configures_a_server_of_the_openstack_client(tmp_path: Path) -> None:
    """It has its name, its key pair and an address, has run the user data, and has grown its file system."""
    image, key = cloud_image(tmp_path), tmp_path / "key"
    (tmp_path / "user-data").write_text(USER_DATA)
    run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key)
    with GuestCluster(tmp_path / "data", api=True) as cluster, openstack(tmp_path, cluster.credentials) as client:
        client(f"image create debian --disk-format qcow2 --property os_admin_user=debian --file {image}")
        client("flavor create cloud --ram 512 --vcpus 1 --disk 3")
        client(f"keypair create mine --public-key {key}.pub")
        client("server create shop --flavor cloud --image debian --key-name mine --user-data user-data --wait")
        server = client.json("server show shop")
        assert server["status"] == "ACTIVE"
        until(
            lambda: "finished at" in client("console log show shop"),
            lambda: client("console log show shop"),
            poll_s=10,
            timeout_s=2400,
        )

        script = "whoami; hostname; cat /run/user-data; findmnt -bno SIZE /; hostname -I"
        script += "; cloud-init status; cat .ssh/authorized_keys"
        seen = cluster.run("server", "ssh", server["id"], "--identity", str(key), "--", script).stdout
        user, hostname, user_data, size, addresses = seen.splitlines()[:5]
        assert (user, hostname, user_data) == ("debian", "shop", "ran")
        assert int(size) > 2.8 * GIB
        assert "status: done" in seen
        assert key.with_suffix(".pub").read_text().split()[1] in seen
        until(
            lambda: addresses.split()[0] in str(client.json("server show shop")["addresses"]),
            "Nova shows the address",
            poll_s=2,
        )
        client("server delete shop --wait")
