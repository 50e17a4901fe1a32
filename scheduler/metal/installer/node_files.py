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
    return [f"/srv/disk{number}" for number in range(1, count + 1)]


def node_files(order: InstallNode, first_boot: FirstBoot, root: str, efi: str, data: Sequence[Area]) -> dict[str, str]:
    """Paths and contents. `root` and `efi` are UUIDs of file systems. Raises InstallError."""
    hostname = _checked("host name", order.hostname, r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
    mac = _checked("MAC address", order.mac, r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
    try:
        address = ipaddress.ip_interface(_checked("address", order.address, r"[0-9A-Fa-f.:]+/[0-9]+"))
        gateways, dns = (
            [ipaddress.ip_address(_checked("address", each, r"[0-9A-Fa-f.:]+")) for each in texts if each]
            for texts in ((order.gateway,), order.dns)
        )
    except ValueError as error:
        raise InstallError(str(error)) from None
    interface = _checked("bridge", order.bridge, rf"(?!lo$|{NIC}$)\w[\w.-]{{0,14}}") if order.bridge else NIC
    stanza = [f"address {address}", *(f"gateway {each}" for each in gateways)]
    if order.bridge:
        stanza += [f"bridge_ports {NIC}", f"bridge_hw {mac}", "bridge_fd 0"]
    mounts = [f"UUID={root} / ext4 errors=remount-ro 0 1", f"UUID={efi} /boot/efi vfat umask=0077,nofail 0 2"]
    for area, point in zip(data, mount_points(len(data)), strict=True):
        name = _checked("UUID", area.uuid, r"[0-9a-f-]+")
        mounts.append(f"UUID={name} {point} {area.kind} {_DATA_OPTIONS} 0 {2 if area.kind.startswith('ext') else 0}")
    lines = {
        "etc/hostname": [hostname],
        "etc/hosts": ["127.0.0.1 localhost", "::1 localhost ip6-localhost ip6-loopback", f"127.0.1.1 {hostname}"],
        "etc/machine-id": [secrets.token_hex(16)],
        "etc/fstab": mounts,
        "etc/resolv.conf": [f"nameserver {each}" for each in dns],
        f"etc/systemd/network/10-{NIC}.link": ["[Match]", f"PermanentMACAddress={mac}", "", "[Link]", f"Name={NIC}"],
        "etc/network/interfaces": [
            *("source /etc/network/interfaces.d/*", "", "auto lo", "iface lo inet loopback", "", f"auto {interface}"),
            f"iface {interface} {'inet' if address.version == 4 else 'inet6'} static",
            *(f"    {line}" for line in stanza),
        ],
        "root/.ssh/authorized_keys": [_checked("SSH key", key.strip(), r"[^\r\n\0]+") for key in order.ssh_keys],
        FIRST_BOOT_FILE: [json.dumps(asdict(first_boot))],
    }
    return {path: "".join(f"{line}\n" for line in content) for path, content in lines.items()}


def _checked(what: str, text: str, pattern: str) -> str:
    if not re.fullmatch(pattern, text, re.ASCII):
        raise InstallError(f"{text[:80]!r} is no valid {what}")
    return text
