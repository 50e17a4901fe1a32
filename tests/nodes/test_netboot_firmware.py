"""Real firmware finds the boot service: QEMU's iPXE under a BIOS, and OVMF's own PXE, which must first load iPXE."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.metal.image.manifest import NAME, File
from tests.nodes.site import QUICK, Site, open_site, until
from tests.support.guest import built
from tests.support.netboot import random_build
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only]

OVMF = ("-drive", "if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE.fd")
BOOT_SECTOR = (b"\xba\xf8\x03" + b"".join(b"\xb0%c\xee" % each for each in b"OWN DISK") + b"\xfa\xf4").ljust(510, b"\0")
"""mov dx, 0x3f8; then mov al and out dx for each letter; cli; hlt."""


def small_build(folder: Path) -> None:
    """The real kernel and loaders. The kernel shows its command line before it needs an initrd."""
    manifest = random_build(folder)
    files = dict(manifest.files)
    for name in ("vmlinuz", "undionly.kpxe", "snponly.efi"):
        data = Path(shutil.copy(built("metal") / name, folder)).read_bytes()
        files[name] = File(len(data), hashlib.md5(data).hexdigest())
    (folder / NAME).write_text(replace(manifest, files=files, kernel_options="earlyprintk=ttyS0").dumps())


@contextmanager
def running(site: Site, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(
        ["ip", "netns", "exec", site.client.namespace, *command], stdin=subprocess.DEVNULL
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def boot(site: Site, expected: bytes, *options: str, is_uefi: bool) -> bytes:
    """The console of a machine that tries its NIC first, once it shows that."""
    console = site.client.folder / "console"
    console.write_bytes(b"")
    nic = "virtio-net-pci,netdev=lan,bootindex=1" + ",romfile=" * is_uefi
    machine = ("qemu-system-x86_64", "-nodefaults", "-nographic", "-m", "512", "-serial", f"file:{console}")
    wiring = ("-netdev", "tap,id=lan,ifname=tap0,script=no", "-device", nic, "-boot", "strict=on")
    try:
        with running(site, *machine, *wiring, *OVMF * is_uefi, *options) as qemu:
            until(lambda: expected in console.read_bytes() or qemu.poll() is not None)
    finally:
        print(console.read_text(errors="replace"))
    assert expected in console.read_bytes()
    return console.read_bytes()


def test_bios_and_uefi_get_the_installer_or_go_on_to_their_disks(tmp_path: Path) -> None:
    """With the cluster's own DHCP, and beside another server. Without a controller they boot their disks."""
    if not (built("metal") / NAME).exists():
        pytest.skip("the installer is missing: run `make build/metal/manifest.json`")
    small_build(tmp_path / "build")
    with open_site(tmp_path, 1) as site, ExitStack() as stack:
        (one,) = site.hosts
        for words in (
            "addr flush dev eth0",
            "link add lan up type bridge",
            "tuntap add tap0 mode tap",
            "link set tap0 master lan up",
            "link set eth0 master lan",
            f"addr add {site.client.address}/24 dev lan",
        ):
            subprocess.run(["ip", "-n", site.client.namespace, *words.split()], check=True)
        one.init(one.disk(), *QUICK)
        one.run("machine", "image", "--from", tmp_path / "build")
        for leased in (("--range", "10.213.0.100-10.213.0.199"), ()):
            one.run("machine", "netboot", "on", "--interface", "eth0", *leased)
            if not leased:
                foreign = (
                    "--conf-file=/dev/null",
                    "--port=0",
                    "--dhcp-range=10.213.0.200,10.213.0.209",
                    "--leasefile-ro",
                )
                stack.enter_context(running(site, "dnsmasq", "--no-daemon", "--no-ping", *foreign))
            for is_uefi in (False, True):
                console = boot(site, b"BOOTIF=01-52-54-00-12-34-56", is_uefi=is_uefi)
                assert f"ringstead.servers={one.address}:6303".encode() in console

        settings = one.folder / "node.toml"
        settings.write_text(settings.read_text().replace("run_controller = true", "run_controller = false"))
        one.run("node", "restart", "--controller")
        (tmp_path / "disk").write_bytes((BOOT_SECTOR + b"\x55\xaa").ljust(1 << 20, b"\0"))
        boot(site, b"OWN DISK", "-drive", f"file={tmp_path}/disk,format=raw,if=ide", is_uefi=False)
        assert b"no controller answers" in boot(site, b"BdsDxe: failed to start", is_uefi=True)  # then its next entry
