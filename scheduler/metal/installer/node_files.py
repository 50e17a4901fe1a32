"""The files that make the node's system one machine's own. Each value is checked, so that it stays a value in its file."""

from __future__ import annotations

import ipaddress
import json
import re
import secrets
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Final

from scheduler.formats.installer_protocol import InstallNode
from scheduler.metal.installer.contents import Area
from scheduler.metal.installer.work import InstallError

FIRST_BOOT_FILE: Final = "var/lib/ringstead-first-boot.json"
PRIVATE_FILES: Final = (FIRST_BOOT_FILE, "root/.ssh/authorized_keys")
NIC: Final = "lan0"
"""The name of the NIC with the order's MAC address. The kernel's own names change when a card is added."""
_DATA_OPTIONS: Final = "noatime,nofail,x-systemd.before=ringstead.service,x-systemd.before=ringstead-first-boot.service"
"""With `nofail` alone, the node would start before its disks are mounted."""


@dataclass(frozen=True)
class FirstBoot:
    """The content of FIRST_BOOT_FILE. `kept` and `formatted` are mount points."""

    secret: str = field(repr=False)
    servers: Sequence[str]
    ca: str
    kept: Sequence[str] = ()
    formatted: Sequence[str] = ()


def mount_points(count: int) -> list[str]:
    """Return the folders for this many data disks: /srv/disk1, /srv/disk2 and so on."""
    return [f"/srv/disk{number}" for number in range(1, count + 1)]


def node_files(order: InstallNode, first_boot: FirstBoot, root: str, efi: str, data: Sequence[Area]) -> dict[str, str]:
    """Return the text of each file that the new system needs for this machine, by its path. Raises InstallError.

    `root` and `efi` are the UUIDs of the system's file systems, and `data` are those of its data disks.
    """
    hostname = _checked("host name", order.hostname, r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
    mac = _checked("MAC address", order.mac, r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
    try:
        address = ipaddress.ip_interface(_checked("address", order.address, r"[0-9A-Fa-f.:]+/[0-9]+"))
        gateway = _ip_address(order.gateway) if order.gateway else ""
        dns = [_ip_address(each) for each in order.dns if each]
    except ValueError as error:
        raise InstallError(str(error)) from None
    interfaces = _interfaces(address, gateway, order.bridge, mac)
    lines = {
        "etc/hostname": [hostname],
        "etc/hosts": ["127.0.0.1 localhost", "::1 localhost ip6-localhost ip6-loopback", f"127.0.1.1 {hostname}"],
        "etc/machine-id": [secrets.token_hex(16)],
        "etc/fstab": _fstab(root, efi, data),
        "etc/resolv.conf": [f"nameserver {each}" for each in dns],
        f"etc/systemd/network/10-{NIC}.link": ["[Match]", f"PermanentMACAddress={mac}", "", "[Link]", f"Name={NIC}"],
        "etc/network/interfaces": interfaces,
        "root/.ssh/authorized_keys": [_checked("SSH key", key.strip(), r"[^\r\n\0]+") for key in order.ssh_keys],
        FIRST_BOOT_FILE: [json.dumps(asdict(first_boot))],
    }
    return {path: "".join(f"{line}\n" for line in content) for path, content in lines.items()}


def _interfaces(
    address: ipaddress.IPv4Interface | ipaddress.IPv6Interface, gateway: str, bridge: str, mac: str
) -> list[str]:
    """Return the lines of /etc/network/interfaces. The address is on the NIC or, if one is named, on a bridge over it."""
    interface = _checked("bridge", bridge, rf"(?!lo$|{NIC}$)\w[\w.-]{{0,14}}") if bridge else NIC
    family = "inet" if address.version == 4 else "inet6"
    lines = ["source /etc/network/interfaces.d/*", "", "auto lo", "iface lo inet loopback", ""]
    lines += [f"auto {interface}", f"iface {interface} {family} static", f"    address {address}"]
    if gateway:
        lines.append(f"    gateway {gateway}")
    if bridge:
        lines += [f"    bridge_ports {NIC}", f"    bridge_hw {mac}", "    bridge_fd 0"]
    return lines


def _fstab(root: str, efi: str, data: Sequence[Area]) -> list[str]:
    """Return the lines of /etc/fstab, for the file systems with the UUIDs `root` and `efi`, and for the data disks."""
    lines = [f"UUID={root} / ext4 errors=remount-ro 0 1", f"UUID={efi} /boot/efi vfat umask=0077,nofail 0 2"]
    for area, point in zip(data, mount_points(len(data)), strict=True):
        uuid = _checked("UUID", area.uuid, r"[0-9a-f-]+")
        fsck_pass = 2 if area.kind.startswith("ext") else 0
        lines.append(f"UUID={uuid} {point} {area.kind} {_DATA_OPTIONS} 0 {fsck_pass}")
    return lines


def _ip_address(text: str) -> str:
    """Check an IP address, and return its shortest form. Raises InstallError and ValueError."""
    return str(ipaddress.ip_address(_checked("address", text, r"[0-9A-Fa-f.:]+")))


def _checked(what: str, text: str, pattern: str) -> str:
    """Return the text if it matches the pattern. Otherwise raise InstallError, which calls it an invalid `what`."""
    if not re.fullmatch(pattern, text, re.ASCII):
        raise InstallError(f"{text[:80]!r} is no valid {what}")
    return text
