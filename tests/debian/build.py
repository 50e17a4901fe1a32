"""Builds a Debian machine and our packages for it. Needs root, mmdebstrap, Debian's mirror and PyPI.

    python -m tests.debian.build FOLDER 13

Emulation is 10 to 20 times slower, so all that needs no running systemd happens here, in a chroot. It leaves in FOLDER/13:

    base        Debian with the packages that the manual names, without those that they only recommend
    root        the same with the last release of Ringstead, and root.raw, its disk image
    new.deb     the package of this checkout

Only new.deb is built each time. Delete the folder to get Debian's updates.
"""

from __future__ import annotations

import shutil
import ssl
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.packages.prepare import CHECKOUT, PATH, copy, run
from tests.support.first_hour import lines_of
from tests.support.releases import LAST_RELEASE, source_of

CODE_NAMES = {"12": "bookworm", "13": "trixie"}
HOSTS_PAGE, PACKAGES_PAGE = "docs/operation/libvirt-hosts.md", "docs/start/packages.md"
LUKS_PAGE = "docs/operation/luks.md"
SYSTEM = (
    "linux-image-cloud-amd64", "systemd-sysv", "udev", "dbus", "apparmor", "ifupdown", "bridge-utils", "sudo", "procps",
    "netbase", "ca-certificates", "logrotate", "adduser", "systemd-container", "dmidecode", "openssh-server", "libc6-dev",
    "smartmontools",
)  # fmt: skip
"""A usual installation has these, or apt would fetch them. The machine has no mirror."""
_NOVNC = "ringstead/api/console/novnc"


def manual(page: str, part: str) -> str:
    """The first command of a page that contains `part`, without its comment."""
    found = [line.partition(" # ")[0].strip() for line in lines_of(page) if part in line]
    assert found, f"{page} has no command with {part!r}"
    return found[0]


def packages() -> list[str]:
    """Debian's packages on the machine."""
    lines = [*lines_of(HOSTS_PAGE), manual(PACKAGES_PAGE, "apt install"), manual(LUKS_PAGE, "apt install")]
    return sorted({*SYSTEM, *(name for line in lines for name in line.partition("apt install ")[2].split())})


def chroot(root: Path, script: str, mount: str = "true") -> None:
    """Its mounts and processes end with it. /proc is read-only, or dpkg's triggers would set this machine's sysctls."""
    environment = {"PATH": PATH, "PIP_CERT": "/ca.pem", "DEBIAN_FRONTEND": "noninteractive"}
    enter = f'{mount}; mount -rt proc proc "$0/proc"; mount --rbind /dev "$0/dev"; exec chroot "$0" sh -ec "$1"'
    run("unshare", "--mount", "--pid", "--fork", "sh", "-ec", enter, root, script, env=environment)


def build_package(base: Path, target: Path, commit: str = "") -> None:
    """Build a commit, or else the checkout, in an overlay of `base`."""
    with TemporaryDirectory(dir=base.parent) as name:
        upper, work, root = (Path(name, each) for each in ("upper", "work", "root"))
        for folder in (upper / "etc", work, root):
            folder.mkdir(parents=True)
        if commit:
            shutil.copytree(CHECKOUT / _NOVNC, source_of(commit, upper / "source") / _NOVNC)
        else:
            copy(upper, ".", "/source")
        run("cp", "/etc/resolv.conf", "/etc/hosts", upper / "etc")
        shutil.copy(ssl.get_default_verify_paths().cafile, upper / "ca.pem")
        mount = f"mount -t overlay -o lowerdir={base},upperdir={upper},workdir={work} overlay {root}"
        chroot(root, f"cd /source; {manual(PACKAGES_PAGE, 'deb/build')}", mount)
        next(upper.glob("source/dist/*.deb")).replace(target)


def configure(root: Path) -> None:
    """What an installer would: the manual's bridge, a name, and an SSH key for root. Units that only cost time are off."""
    page = (CHECKOUT / HOSTS_PAGE).read_text()
    bridge = page[page.index("    auto br0") :].partition("\n\n")[0]
    files = {
        "etc/network/interfaces": f"auto lo\niface lo inet loopback\n{bridge}\n",
        "etc/hostname": "debian\n",
        "etc/hosts": "127.0.0.1 localhost\n127.0.1.1 debian peer-11 peer-12\n",
        "etc/resolv.conf": "",
        "etc/ssh/sshd_config.d/quick.conf": "UsePAM no\n",
        "etc/systemd/system.conf": "[Manager]\nDefaultTimeoutStartSec=10min\n",
        "etc/apt/apt.conf.d/yes": 'APT::Get::Assume-Yes "true";\n',
        "etc/sysctl.d/denials.conf": "kernel.printk_ratelimit = 0\n",  # or the kernel drops some of AppArmor's messages
    }
    for name, text in files.items():
        (root / name).write_text(text)
    chroot(root, "mkdir -p /root/.ssh; cd /root/.ssh; ssh-keygen -qt ed25519 -N '' -f key; cp key.pub authorized_keys")
    chroot(root, "systemctl mask timers.target getty.target haproxy.service e2scrub_reap.service")


def build(folder: Path, code_name: str) -> None:
    """An interrupted build goes on where it was."""
    base, root, stamp, wanted = folder / "base", folder / "root", folder / "packages", ",".join(packages())
    if not stamp.exists() or stamp.read_text() != wanted:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        run("mmdebstrap", "--variant=minbase", "--dpkgopt=force-unsafe-io", f"--include={wanted}", code_name, base)
        stamp.write_text(wanted)
    old, image = folder / f"{LAST_RELEASE}.deb", folder / "root.raw"
    if not old.exists():
        build_package(base, old, LAST_RELEASE)
    if not image.exists() or image.stat().st_mtime < max(each.stat().st_mtime for each in (old, Path(__file__))):
        shutil.rmtree(root, ignore_errors=True)
        run("cp", "-a", base, root)
        configure(root)
        run("install", "-D", old, root / "dist/ringstead_old.deb")
        chroot(root, f"{manual(PACKAGES_PAGE, './dist/').removeprefix('sudo ')}; rm dist/*")
        run("mkfs.ext4", "-qF", "-E", "lazy_itable_init=0", "-d", root, folder / "root.part", "40G")
        (folder / "root.part").replace(image)
    build_package(base, folder / "new.deb")


if __name__ == "__main__":
    build(Path(sys.argv[1], sys.argv[2]).absolute(), CODE_NAMES[sys.argv[2]])
