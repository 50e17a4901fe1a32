"""What real guests need of this machine, by the names of Debian's packages."""

from __future__ import annotations

import importlib.util
import os
import shutil
from typing import Final

from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH

PROGRAMS: Final = {
    "libvirtd": "libvirt-daemon",
    "virtlogd": "libvirt-daemon",
    "virsh": "libvirt-clients",
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "ssh": "openssh-client",
}
ROOT_PROGRAMS: Final = {"dnsmasq": "dnsmasq-base", "ip": "iproute2", "nsenter": "util-linux"}
BINDING_PACKAGES: Final = ("gcc", "pkg-config", "libvirt-dev", "python3-dev")
"""libvirt-python has no wheel, so pip compiles it."""


def find_program(name: str) -> str | None:
    """Also in the sbin folders, which an ordinary user's PATH lacks."""
    return shutil.which(name, path=os.pathsep.join((os.environ.get("PATH", ""), SYSTEM_PATH)))


def missing_packages(*, as_root: bool) -> str:
    """The commands that install what is missing; empty if nothing is."""
    programs = PROGRAMS | (ROOT_PROGRAMS if as_root else {})
    packages = [package for program, package in programs.items() if find_program(program) is None]
    has_binding = importlib.util.find_spec("libvirt") is not None
    packages += [] if has_binding else BINDING_PACKAGES
    commands = [f"apt-get install {' '.join(dict.fromkeys(packages))}"] if packages else []
    return " && ".join(commands + ([] if has_binding else ["pip install libvirt-python"]))
