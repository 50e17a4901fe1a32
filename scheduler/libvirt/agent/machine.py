"""What the machine can do for guests: its hypervisor, its memory, and which boot this is."""

from __future__ import annotations

import re
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.cpu import Offer, read_offer
from scheduler.libvirt.machine_types import listed_in

MIB: Final = 1 << 20
DOMAIN_TYPES: Final = {"kvm": "kvm", "xen": "xen", "emulation": "qemu"}
"""By hypervisor, the best first."""


@dataclass(frozen=True)
class Machine:
    """The host's hardware and hypervisor, as libvirt describes them. It is read once for each connection."""

    hypervisor: str
    memory_bytes: int
    cpu_count: int
    version: str
    qemu_ids: tuple[int, int] | None = None
    has_hvm: bool = True
    """False on a Xen host that can run only paravirtualized guests."""
    machine_types: tuple[str, ...] = ()
    has_io_uring: bool = False
    libvirt_version: int = 0
    cpu_offer: Offer | None = None

    @property
    def is_xen(self) -> bool:
        """Whether libvirt uses its libxl driver."""
        return self.hypervisor == "xen"


def default_uri() -> str:
    """Return the URI of Xen's driver in Xen's control domain, and otherwise QEMU's."""
    with suppress(OSError):
        if "control_d" in Path("/proc/xen/capabilities").read_text():
            return "xen:///system"
    return "qemu:///system"


def has_virtualization(cpuinfo: str) -> bool:
    """Whether the CPU can run KVM. Some virtual machines have a /dev/kvm without that, and its guests crash."""
    return re.search(r"^flags\s*:.*\b(vmx|svm)\b", cpuinfo, re.MULTILINE) is not None


def choose_hypervisor(capabilities: str, can_virtualize: bool, wanted: str = "") -> str:
    """Return `wanted`, or else the best hypervisor that libvirt's capabilities offer. Raises Refused."""
    types = {
        each.get("type") for each in ElementTree.fromstring(capabilities).findall("guest/arch[@name='x86_64']/domain")
    }
    usable = [name for name, kind in DOMAIN_TYPES.items() if kind in types and (name != "kvm" or can_virtualize)]
    if not usable:
        raise Refused("libvirt offers no hypervisor for x86-64 guests; install qemu-system-x86")
    if wanted and wanted not in usable:
        raise Refused(f"the hypervisor is set to {wanted}, but this machine offers only {' and '.join(usable)}")
    return wanted or usable[0]


def qemu_ids(capabilities: str) -> tuple[int, int] | None:
    """The user and group that QEMU runs with, from libvirt's capabilities. None under Xen and in a user's session."""
    label = ElementTree.fromstring(capabilities).findtext("host/secmodel[model='dac']/baselabel") or ""
    found = re.fullmatch(r"\+(\d+):\+(\d+)", label)
    return (int(found[1]), int(found[2])) if found else None


def read_machine(connection: Any, wanted: str) -> Machine:
    """Ask libvirt what the machine offers. Blocks. Raises libvirt's errors, Refused."""
    can_virtualize = has_virtualization(Path("/proc/cpuinfo").read_text())
    capabilities = connection.getCapabilities()
    hypervisor = choose_hypervisor(capabilities, can_virtualize, wanted)
    _, memory_mib, cpu_count, *_ = connection.getInfo()
    version = (
        f"libvirt {_dotted(connection.getLibVersion())}, {connection.getType()} {_dotted(connection.getVersion())}"
    )
    has_hvm = ElementTree.fromstring(capabilities).find("guest[os_type='hvm']") is not None
    return Machine(
        hypervisor,
        memory_mib * MIB,
        cpu_count,
        version,
        qemu_ids(capabilities),
        has_hvm,
        libvirt_version=connection.getLibVersion(),
        machine_types=() if hypervisor == "xen" else listed_in(capabilities),
        has_io_uring=hypervisor != "xen" and _has_io_uring(),
        cpu_offer=None if hypervisor == "xen" else read_offer(connection, DOMAIN_TYPES[hypervisor]),
    )


def _has_io_uring() -> bool:
    """Whether QEMU was built with it, and the kernel lets every user have it. libvirt reports neither. Blocks."""
    with suppress(OSError):
        if Path("/proc/sys/kernel/io_uring_disabled").read_text().strip() != "0":
            return False
    probe = ("qemu-img", "info", "--image-opts", "driver=file,filename=/proc/self/exe,aio=io_uring,locking=off")
    try:
        return subprocess.run(probe, capture_output=True, timeout=30, check=False).returncode == 0
    except (OSError, subprocess.TimeoutExpired):
        return False


def _dotted(version: int) -> str:
    return f"{version // 1_000_000}.{version // 1000 % 1000}.{version % 1000}"


def boot_id() -> str:
    """The kernel's id of this boot. A host in a PID namespace shares that, so the start of process 1 counts too."""
    found = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    with suppress(OSError):
        found += "-" + Path("/proc/1/stat").read_text().rpartition(")")[2].split()[19]
    return found
