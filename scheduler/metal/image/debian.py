"""Debian for the node's system and the ramdisk: bootstrapped once, and kept until Debian has newer packages.

Problem: bootstrapping takes minutes, and most builds differ only in our own code.

Idea: the cache's key is the list of versions that apt would install now. So a build never has older packages than the
mirror. The ramdisk takes its kernel, drivers and programs from the same tree, and so sees the same hardware as the node.
"""

from __future__ import annotations

import hashlib
import platform
import re
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scheduler.images.demo import packages
from scheduler.images.demo.packages import BuildError, Unpacked, run

FIRMWARE: Final = "non-free-firmware"
"""The part of Debian's archive."""
PACKAGES: Final = (
    *("linux-image-amd64", "initramfs-tools", "zstd", "grub-cloud-amd64", "efibootmgr", "dosfstools", "e2fsprogs"),
    *("firmware-bnx2", "firmware-bnx2x", "firmware-qlogic", "firmware-realtek", "firmware-misc-nonfree"),
    *("firmware-linux-free", "firmware-netxen", "firmware-myricom", "firmware-cavium"),
    *("intel-microcode", "amd64-microcode"),
    *("systemd-sysv", "systemd-timesyncd", "libpam-systemd", "udev", "dbus", "apparmor", "openssh-server"),
    *("ifupdown", "bridge-utils", "netbase", "iputils-ping", "procps", "fdisk", "less", "nano", "dmidecode", "ipmitool"),
    # What our package depends on and recommends.
    *("python3", "libseccomp2", "libstdc++6", "adduser", "ca-certificates", "logrotate", "smartmontools"),
    # docs/operation/libvirt-hosts.md
    *("libvirt-daemon-system", "qemu-system-x86", "qemu-utils", "qemu-block-extra", "ovmf", "swtpm", "swtpm-tools"),
    *("python3-libvirt", "iproute2", "nftables", "conntrack", "dnsmasq-base", "haproxy", "systemd-container"),
)  # fmt: skip
NEWER_PACKAGES: Final = ("firmware-intel-misc",)
"""Installed if the release has them, as Debian 13 does. Debian 12 has Intel's firmware in `firmware-misc-nonfree`."""
TOOLS: Final = ("busybox-static", "ipxe", "mtools", "xorriso")
"""Only unpacked. The node's system does not have them."""
_LEFT_OUT: Final = ("/usr/share/doc/*", "/usr/share/locale/*", "/usr/share/man/*", "/usr/share/info/*")
_MICROCODE_HOOK: Final = (
    'settings="$1/etc/default/amd64-microcode" && echo AMD64UCODE_INITRAMFS=early >>"$settings"'
    ' && env -u TMPDIR chroot "$1" update-initramfs -u && sed -i \'$d\' "$settings"'
)
"""By default, the initramfs gets AMD's microcode only on a machine with such a CPU. The node keeps that default."""
_EARLY_MICROCODE: Final = ("kernel/x86/microcode/GenuineIntel.bin", "kernel/x86/microcode/AuthenticAMD.bin")
_MIRROR_SETTING: Final = re.compile(r"^Acquire::(?:https?::Proxy|Check-Valid-Until|Check-Date)\b.*", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Debian:
    """`base` is an installed system. Both trees belong to the cache, and are only read."""

    codename: str
    base: Unpacked
    tools: Unpacked

    @property
    def kernel(self) -> Path:
        (found,) = self.base.root.glob("boot/vmlinuz-*")
        return found

    @property
    def kernel_version(self) -> str:
        return self.kernel.name.removeprefix("vmlinuz-")


def prepare(cache: Path, scratch: Path, report: Callable[[str], None], codename: str = "") -> Debian:
    """Return an installed Debian and the unpacked tools from the cache. They are made anew if Debian has newer packages.

    It is the release of this machine, unless `codename` names another. The caller has locked the cache.
    """
    codename = codename or platform.freedesktop_os_release().get("VERSION_CODENAME", "sid")
    report("reading Debian's list of packages")
    apt = packages.other_release(codename, scratch / "apt")
    sources = scratch / "apt/sources.list"
    sources.write_text(sources.read_text().replace(" main\n", f" main {FIRMWARE}\n"))
    run("apt-get", "update", "-qq", "--error-on=any", "-c", scratch / "apt/apt.conf", *apt)
    offered = run("apt-cache", "pkgnames", *apt).decode().split()
    wanted = [*PACKAGES, *(name for name in NEWER_PACKAGES if name in offered)]
    plan = run("apt-get", "install", "--simulate", "--no-install-recommends", *apt, "?essential", *wanted, *TOOLS)
    versions = sorted(re.findall(rb"^Inst \S+ \(\S+", plan, re.MULTILINE))
    digest = hashlib.sha256(b"".join(versions)).hexdigest()
    folder = cache / f"{codename}-{digest[:16]}"
    if not folder.exists():
        for old in cache.glob(f"{codename}-*"):
            shutil.rmtree(old)
        report("installing Debian into a folder; this takes some minutes, and is kept for the next build")
        (scratch / "debian").mkdir()
        Unpacked.of(packages.download(TOOLS, scratch / "apt", apt), scratch / "debian/tools")
        _bootstrap(codename, sources, wanted, scratch / "debian/base")
        (initramfs,) = scratch.glob("debian/base/boot/initrd.img-*")
        check_microcode(initramfs.read_bytes())
        (scratch / "debian").rename(folder)
    return Debian(codename, Unpacked(folder / "base"), Unpacked(folder / "tools"))


def check_microcode(initramfs: bytes) -> None:
    """Raise BuildError unless Linux can load both makers' microcode early. Debian's hooks only warn when they fail.

    Linux looks for it in the uncompressed archives at the start of the initramfs, so only there are the names readable.
    """
    for name in _EARLY_MICROCODE:
        if f"{name}\0".encode() not in initramfs:
            raise BuildError(f"the initramfs of the node's system lacks {name}")


def _bootstrap(codename: str, sources: Path, wanted: Sequence[str], root: Path) -> None:
    """Install a minimal Debian with the `wanted` packages into the folder `root`, by mmdebstrap."""
    options = [
        *(f"--aptopt={line}" for line in _MIRROR_SETTING.findall(run("apt-config", "dump").decode())),
        *(f"--dpkgopt=path-exclude={pattern}" for pattern in _LEFT_OUT),
        "--dpkgopt=path-include=/usr/share/doc/*/copyright",
        "--dpkgopt=force-unsafe-io",
        '--aptopt=Acquire::Retries "3"',
        # The initramfs must not wait for this machine's swap.
        '--essential-hook=cd "$1/etc" && mkdir -p initramfs-tools/conf.d && echo RESUME=none >initramfs-tools/conf.d/resume',
        f"--customize-hook={_MICROCODE_HOOK}",
    ]
    # In its own namespace, mmdebstrap leaves no mount behind, however it ends.
    bootstrap = ("unshare", "--mount", "mmdebstrap", "--variant=minbase", f"--include={','.join(wanted)}")
    run(*bootstrap, *options, codename, root, "-", given=sources.read_bytes())
    for name in ("depmod", "modinfo", "modprobe"):  # their absolute links would lead to this machine's program
        (root / "usr/sbin" / name).unlink()
        (root / "usr/sbin" / name).symlink_to("../bin/kmod")
