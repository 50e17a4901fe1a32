"""The ramdisk's addresses.

After a network boot, only the NIC that booted asks for an address. Otherwise all do, and a DHCP client keeps trying on
each. A fixed address goes to one NIC with a link, and moves to the next whenever the cluster does not answer.
"""

from __future__ import annotations

import ipaddress
import re
import subprocess
from pathlib import Path
from typing import Final

from scheduler.formats.installer_protocol import Nic
from scheduler.metal.installer.work import InstallError, log, read_text, run

_NICS: Final = Path("/sys/class/net")
_DNS: Final = Path("/run/dns")
"""The DHCP client's script writes a file for each NIC."""
_ETHERNET: Final = "1"


class Network:
    """Gets the ramdisk an address, by DHCP or as the kernel's command line says. Raises ValueError.

    `boot_nic` is BOOTIF, and `fixed` is `ADDRESS/PREFIX,GATEWAY`. Both may be empty.
    """

    def __init__(self, boot_nic: str, fixed: str) -> None:
        self._boot_mac = boot_nic.lower().replace("-", ":")[-17:]
        address, _, gateway = fixed.partition(",")
        self._address = str(ipaddress.ip_interface(address)) if fixed else ""
        self._gateway = str(ipaddress.ip_address(gateway)) if gateway else ""
        self._raised: set[str] = set()
        self._clients: dict[str, subprocess.Popen[bytes]] = {}
        self._holder = ""

    def connect(self) -> None:
        """Bring new NICs up, and start their DHCP clients or move the fixed address on.

        Call it while the cluster does not answer.
        """
        macs = _macs()
        wanted = [name for name in macs if macs[name] == self._boot_mac] or list(macs)
        for name in macs.keys() - self._raised:
            self._raised.add(name)
            run("ip", "link", "set", "dev", name, "up", accept=(1, 2))
        if self._address:
            self._move([name for name in wanted if _has_link(name)])
            return
        for name in wanted:
            if name not in self._clients or self._clients[name].poll() is not None:
                command = ("udhcpc", "-f", "-i", name, "-s", "/usr/sbin/dhcp-lease", "-T", "2", "-A", "2")
                self._clients[name] = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def _move(self, names: list[str]) -> None:
        """Move the fixed address and its route to the next of these NICs, in turn. A failure is only logged."""
        following = [name for name in names if name > self._holder] or names
        if not following or following[0] == self._holder:
            return
        try:
            if self._holder:
                run("ip", "addr", "del", self._address, "dev", self._holder, accept=(1, 2))
            self._holder = following[0]
            log.info("trying %s on %s", self._address, self._holder)
            run("ip", "addr", "add", self._address, "dev", self._holder)
            if self._gateway:
                run("ip", "route", "replace", "default", "via", self._gateway, "dev", self._holder)
        except InstallError as error:
            log.info("%s", error)


def _macs() -> dict[str, str]:
    """Return the MAC of each physical Ethernet NIC, by its name."""
    folders = [each for each in sorted(_NICS.iterdir()) if (each / "device").exists()]
    return {each.name: read_text(each / "address") for each in folders if read_text(each / "type") == _ETHERNET}


def _has_link(name: str) -> bool:
    return read_text(_NICS / name / "carrier") == "1"


def read_nics(own_address: str) -> tuple[Nic, ...]:
    """List the NICs, each with its link, one address and its gateway.

    Of a NIC's addresses, `own_address` is preferred, and then one of IPv4.
    """
    addresses = re.findall(r"^\d+: (\S+)\s+inet6? (\S+) .*scope global", run("ip", "-o", "addr"), re.MULTILINE)
    routes = run("ip", "-4", "route") + run("ip", "-6", "route")
    gateways = re.findall(r"^default via (\S+) dev (\S+)", routes, re.MULTILINE)
    nics = []
    for name, mac in _macs().items():
        own = [each for nic, each in addresses if nic == name] or [""]
        address = next((each for each in own if each.startswith(f"{own_address}/")), own[0])
        is_ipv6 = ":" in address
        own_gateways = [each for each, nic in gateways if nic == name]
        gateway = next((each for each in own_gateways if (":" in each) == is_ipv6), "")
        nics.append(Nic(name, mac, _has_link(name), address, gateway))
    return tuple(nics)


def read_dns(nic: str) -> tuple[str, ...]:
    """Return the DNS servers that DHCP has given to the NIC of this name."""
    return tuple(read_text(_DNS / nic).split())
