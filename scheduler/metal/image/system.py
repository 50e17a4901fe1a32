"""The node's system: a raw disk image in Zstandard, which the installer streams and then grows.

Problem: unpacking an archive would make the new machine create 30,000 files.

Idea: an image is one sequential write. It boots with a BIOS and with UEFI.

    partition 1    1 MiB   GRUB's core for a BIOS
    partition 2  126 MiB   the EFI system partition, FAT16
    partition 3            the root file system, only a little larger than its files

Invariant: it has nothing that belongs to one machine or one cluster, and nothing of the machine that has built it.
"""

from __future__ import annotations

import os
import shutil
import struct
from pathlib import Path
from typing import Final

from scheduler.images.demo.build import MIB, SECTOR_BYTES
from scheduler.images.demo.packages import KEYRING, run
from scheduler.metal.image import grub
from scheduler.metal.image.debian import FIRMWARE, Debian
from scheduler.metal.image.program import FILES, copy_installer

_CORE_AT: Final = 1 * MIB
_EFI_AT: Final = 2 * MIB
_ROOT_AT: Final = 128 * MIB
_JOURNAL_MIB: Final = 64
_UNITS: Final = ("ringstead-first-boot.service", "ringstead-ssh-keys.service")
_PROGRAM: Final = "usr/local/lib/ringstead-first-boot"
_OF_THE_BUILD: Final = (
    *("etc/*/*.d/99mmdebstrap", "etc/apt/sources.list", "etc/apt/sources.list.d/*", "etc/hostname", "etc/resolv.conf"),
    *("etc/ssh/ssh_host_*", "etc/machine-id", "var/lib/dbus/machine-id", "var/log/*.log", "tmp/*.deb"),
)
_SOURCES: Final = """\
Types: deb
URIs: http://deb.debian.org/debian
Suites: {0} {0}-updates
Components: main {1}
Signed-By: {2}

Types: deb
URIs: http://security.debian.org/debian-security
Suites: {0}-security
Components: main {1}
Signed-By: {2}
"""


def write_system(debian: Debian, package: Path, scratch: Path, target: Path) -> None:
    """Write the node's system to `target`: a compressed disk image of Debian with our package.

    `scratch` is a folder on the file system of the cache.
    """
    root = scratch / "system"
    disk = scratch / "system.raw"
    _fill_root(debian, package, root)
    content_bytes = int(run("du", "-s", "-B1", root).split()[0])
    root_mib = content_bytes * 11 // 10 // MIB + _JOURNAL_MIB + 64
    with disk.open("wb") as file:
        file.truncate(_ROOT_AT + (root_mib + 1) * MIB)
    table = (
        f"label: gpt\nstart={_CORE_AT // SECTOR_BYTES}, size=1MiB, type=21686148-6449-6E6F-744E-656564454649\n"
        f"size={(_ROOT_AT - _EFI_AT) // MIB}MiB, type=uefi\nsize={root_mib}MiB, type=linux\n"
    )
    debian.base.run("sfdisk", "--quiet", "--no-tell-kernel", disk, given=table.encode())
    # With a checksum seed, a new UUID changes only the superblock. Few inodes keep growing cheap.
    layout = ("-b", "4096", "-i", "32768", "-J", f"size={_JOURNAL_MIB}", "-O", "metadata_csum_seed")
    place = ("-E", f"offset={_ROOT_AT},nodiscard", "-d", root, disk, f"{root_mib}M")
    debian.base.run("mkfs.ext4", "-qF", "-L", "ringstead-system", *layout, *place)
    _add_boot_loaders(debian, scratch, disk)
    debian.base.run("zstd", "-q", "-3", "-T0", "--no-check", "-o", target, disk)


def _fill_root(debian: Debian, package: Path, root: Path) -> None:
    """Make the system's files in the folder `root`: Debian, our package and the first boot, without traces of the build."""
    # dpkg replaces files in /usr and never changes one, so links to the cache are safe there.
    root.mkdir()
    for folder in debian.base.root.iterdir():
        run("cp", "-al" if folder.name == "usr" else "-a", folder, root)
    shutil.copyfile(package, root / "tmp/ringstead.deb")
    copy_installer(root / _PROGRAM)
    for unit in _UNITS:
        shutil.copyfile(FILES / unit, root / "etc/systemd/system" / unit)
    for command in (
        ("dpkg", "--install", "/tmp/ringstead.deb"),
        ("python3", "-m", "compileall", "-q", f"/{_PROGRAM}"),
        ("systemctl", "enable", *_UNITS),
        ("systemctl", "disable", "haproxy.service", "e2scrub_reap.service"),  # the network agent starts its own HAProxy
    ):
        run("env", "-i", "PATH=/usr/sbin:/usr/bin", shutil.which("chroot") or "chroot", root, *command)
    for path in [path for pattern in _OF_THE_BUILD for path in root.glob(pattern)]:
        path.unlink()
    (root / "etc/apt/sources.list.d/debian.sources").write_text(_SOURCES.format(debian.codename, FIRMWARE, KEYRING))
    (root / "etc/grub.d/enable_cloud").touch()  # so that an update of GRUB installs both boot loaders again
    (root / "boot/efi").mkdir()
    (root / "etc/ssh/sshd_config.d/host-key.conf").write_text("HostKey /etc/ssh/ssh_host_ed25519_key\n")
    (root / "etc/default/locale").write_text("LANG=C.UTF-8\n")
    for platform in (grub.BIOS, grub.UEFI):
        modules = root / "usr/lib/grub" / platform
        only_modules = shutil.ignore_patterns("monolithic")
        shutil.copytree(modules, root / "boot/grub" / platform, ignore=only_modules)
    shutil.copyfile(FILES / "system.cfg", root / "boot/grub/grub.cfg")


def _add_boot_loaders(debian: Debian, scratch: Path, disk: Path) -> None:
    """Write GRUB for BIOS and for UEFI into the disk image. Both read their configuration from their own disk."""
    prefix = "(,gpt3)/boot/grub"
    sector = _CORE_AT // SECTOR_BYTES
    uefi_loader = grub.core(debian, scratch, grub.UEFI, prefix)
    grub.write_efi_partition(debian, scratch / "efi", _ROOT_AT - _EFI_AT, uefi_loader)
    boot = bytearray((debian.base.root / "usr/lib/grub" / grub.BIOS / "boot.img").read_bytes()[:440])
    core = bytearray(grub.core(debian, scratch, grub.BIOS, prefix))
    # As grub-bios-setup does: the boot sector names the core's first sector, and that names the second.
    struct.pack_into("<Q", boot, 0x5C, sector)
    struct.pack_into("<Q", core, SECTOR_BYTES - 12, sector + 1)
    with disk.open("r+b") as file:
        for at, content in ((0, boot), (_CORE_AT, core), (_EFI_AT, (scratch / "efi").read_bytes())):
            os.pwrite(file.fileno(), content, at)
