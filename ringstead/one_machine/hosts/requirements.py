"""What real guests need of this machine, by the names of Debian's packages.

As a program, it fails with one line if libvirt-python cannot be compiled, or with `--all` if anything else is missing.
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH
from scheduler.libvirt import network_needs

PROGRAMS: Final = {
    "libvirtd": "libvirt-daemon",
    "virtlogd": "libvirt-daemon",
    "virsh": "libvirt-clients",
    "qemu-system-x86_64": "qemu-system-x86",
    "qemu-img": "qemu-utils",
    "ssh": "openssh-client",
}
ROOT_PROGRAMS: Final = {**network_needs.PROGRAMS, "nsenter": "util-linux"}


def find_program(name: str) -> str | None:
    """Find a program, also in the sbin folders, which an ordinary user's PATH lacks."""
    return shutil.which(name, path=os.pathsep.join((os.environ.get("PATH", ""), SYSTEM_PATH)))


def _packages_to_run(*, as_root: bool) -> list[str]:
    programs = PROGRAMS | (ROOT_PROGRAMS if as_root else {})
    return list(dict.fromkeys(package for program, package in programs.items() if find_program(program) is None))


def packages_to_compile() -> list[str]:
    """What is missing to install libvirt-python, which has no wheel."""
    pkg_config = find_program("pkg-config")
    present = {
        "gcc": find_program("cc"),
        "pkg-config": pkg_config,
        "libvirt-dev": pkg_config and not subprocess.run([pkg_config, "--exists", "libvirt"], check=False).returncode,
        "python3-dev": Path(sysconfig.get_path("include"), "Python.h").exists(),
    }
    return [package for package, is_there in present.items() if not is_there]


def missing_packages(*, as_root: bool) -> str:
    """The commands that install what is missing; empty if nothing is."""
    has_binding = importlib.util.find_spec("libvirt") is not None
    packages = _packages_to_run(as_root=as_root) + ([] if has_binding else packages_to_compile())
    commands = [f"apt-get install {' '.join(packages)}"] if packages else []
    return " && ".join(commands + ([] if has_binding else ["pip install libvirt-python"]))


if __name__ == "__main__":
    to_run = _packages_to_run(as_root=os.geteuid() == 0) if "--all" in sys.argv else []
    if missing := to_run + packages_to_compile():
        sys.exit(f"real guests need more packages: apt-get install {' '.join(missing)}")
