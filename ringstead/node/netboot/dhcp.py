"""The settings and the lease file of the boot network's dnsmasq. Pure.

A machine's firmware gets iPXE by TFTP. iPXE asks again, is recognized by its user class, and gets the script's URL.

dnsmasq is not authoritative, so it ignores requests that are meant for another node. It pings nothing and broadcasts its
answers, so it uses only CAP_NET_BIND_SERVICE, though version 2.90 insists on CAP_NET_ADMIN too. Without the ping it must
know which addresses are in use: those of nodes are reserved, and leases are copied to the store for the share's next node.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from typing import Final, TypeAlias

from ringstead.errors import UsageError
from ringstead_common.messages import short

SHARE_COUNT: Final = 3
RANGE_MAX: Final = 4096
"""All leases are in one stored record."""
DNS_MAX: Final = 8
LEASE_TIME: Final = "12h"
LOADERS: Final = {0: "undionly.kpxe", 7: "snponly.efi", 9: "snponly.efi"}
"""By the client's architecture. 0 is BIOS. RFC 4578 and its errata disagree on x86-64 UEFI, so firmware sends 7 or 9."""
_LEASE: Final = re.compile(r"^([0-9]+) ([0-9a-f:-]+) ([0-9.]+) .*\n", re.MULTILINE)

Share: TypeAlias = tuple[IPv4Address, IPv4Address]
Leases: TypeAlias = Mapping[str, tuple[int, str]]
"""When each address's lease ends, and its MAC address."""


@dataclass(frozen=True)
class Dhcp:
    """What `machine netboot on` has set. Without `first` and `last`, another server leases the addresses."""

    interface: str
    first: str = ""
    last: str = ""
    gateway: str = ""
    dns: tuple[str, ...] = ()

    @classmethod
    def parse(cls, interface: str, addresses: str | None, gateway: str | None, dns: tuple[str, ...]) -> Dhcp:
        """Make the settings from the options of `machine netboot on`. Raises UsageError.

        Each is checked, because it ends up in dnsmasq's settings.
        """
        if not re.fullmatch(r"\w[\w.-]{0,14}", interface, re.ASCII) or interface == "lo":
            raise UsageError(f"{short(interface)!r} is not a network interface; `ip link` lists them")
        if addresses is None:
            if gateway is not None or dns:
                raise UsageError("--gateway and --dns need --range; without it, the existing DHCP server gives them")
            return cls(interface)
        if addresses.count("-") != 1:
            raise UsageError(f"--range {short(addresses)!r}: write it as in 192.0.2.100-192.0.2.199")
        first, last = (ipv4_address(each, "--range") for each in addresses.split("-"))
        if not SHARE_COUNT <= int(last) - int(first) + 1 <= RANGE_MAX:
            raise UsageError(
                f"--range {first}-{last} must have {SHARE_COUNT} to {RANGE_MAX} addresses, the lowest first"
            )
        if len(dns) > DNS_MAX:
            raise UsageError(f"give --dns at most {DNS_MAX} times")
        router = "" if gateway is None else str(ipv4_address(gateway, "--gateway"))
        servers = tuple(str(ipv4_address(each, "--dns")) for each in dns)
        return cls(interface, str(first), str(last), router, servers)

    def share(self, index: int) -> tuple[IPv4Address, IPv4Address]:
        """Return the first and the last address of one of the SHARE_COUNT parts of the range."""
        first = IPv4Address(self.first)
        count = int(IPv4Address(self.last)) - int(first) + 1
        start = count * index // SHARE_COUNT
        stop = count * (index + 1) // SHARE_COUNT
        return first + start, first + stop - 1


def ipv4_address(text: str, option: str) -> IPv4Address:
    """Parse an IPv4 address that a machine can have. Raises UsageError, which names the command's `option`."""
    try:
        address = IPv4Address(text.strip())
    except ValueError:
        raise UsageError(f"{option}: {short(text)!r} is not an IPv4 address; the installer has no IPv6") from None
    if address.is_unspecified or address.is_loopback or address.is_multicast or address.is_reserved:
        raise UsageError(f"{option}: no machine can have the address {address}")
    return address


def obstacle(dhcp: Dhcp, own: IPv4Interface) -> str:
    """Say why a node with the address `own` cannot lease the range; empty if it can."""
    network = own.network
    for address in filter(None, (dhcp.first, dhcp.last, dhcp.gateway)):
        if not network.network_address < IPv4Address(address) < network.broadcast_address:
            return f"{address} is not a machine's address in {network}, the network of {dhcp.interface}"
    return ""


def settings(dhcp: Dhcp, own: IPv4Interface, share: Share | None, script_url: str, folder: Path) -> str:
    """Return the text of dnsmasq's configuration file.

    Without a share, dnsmasq is a proxy beside another DHCP server. `folder` has `tftp/`, `leases` and `reserved`.
    """
    lines = [
        "port=0",
        f"interface={dhcp.interface}",
        "except-interface=lo",
        "bind-interfaces",  # other DHCP servers, such as libvirt's, keep their interfaces
        "no-ping",
        "dhcp-broadcast",
        "dhcp-no-override",  # old firmware does not find a file name that was moved to an option
        "enable-tftp",
        f"tftp-root={_quoted(folder / 'tftp')}",
        "dhcp-userclass=set:ipxe,iPXE",
        f"dhcp-boot=tag:ipxe,{script_url},,{own.ip}",
    ]
    if share is None:
        lines += [f"dhcp-range={own.ip},proxy,{own.netmask}", "leasefile-ro"]
        lines += [f"pxe-service=tag:!ipxe,{number},Ringstead,{file}" for number, file in LOADERS.items()]
    else:
        lines += [
            f"dhcp-range={share[0]},{share[1]},{own.netmask},{LEASE_TIME}",
            f"dhcp-leasefile={_quoted(folder / 'leases')}",
            f"dhcp-hostsfile={_quoted(folder / 'reserved')}",
            f"dhcp-lease-max={RANGE_MAX}",
            "dhcp-ignore-clid",  # firmware, iPXE and Linux each send another
            "dhcp-ignore-names",
            # An option without a value is not sent. By default dnsmasq would name this node as the router.
            ",".join(filter(None, ("dhcp-option=option:router", dhcp.gateway))),
            ",".join(("dhcp-option=option:dns-server", *dhcp.dns)),
        ]
        for number, file in LOADERS.items():
            lines.append(f"dhcp-match=set:arch{number},option:client-arch,{number}")
            lines.append(f"dhcp-boot=tag:!ipxe,tag:arch{number},{file},,{own.ip}")
    return "".join(f"{line}\n" for line in lines)


def _quoted(path: Path) -> str:
    """Quote a path for dnsmasq's configuration file."""
    escaped = str(path).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'


def reservations(addresses: Iterable[str], share: Share) -> str:
    """Return the text of the file `reserved`, which keeps dnsmasq from leasing those of the addresses that are in its share.

    It gives each address to a client id, and dnsmasq ignores the ids that clients send.
    """
    in_share = {address for address in addresses if _is_in(address, share)}
    return "".join(f"id:reserved-{address},{address}\n" for address in sorted(in_share))


def parse_leases(text: str) -> Leases:
    """Parse the text of dnsmasq's lease file. Only whole lines count, because dnsmasq may be rewriting it."""
    return {address: (int(until_s), mac) for until_s, mac, address in _LEASE.findall(text)}


def lease_file(leases: Leases, share: Share) -> str:
    """Return the text of a lease file for dnsmasq, with the well-formed leases that are in its share."""
    lines = (f"{until_s} {mac} {each} * *\n" for each, (until_s, mac) in leases.items() if _is_in(each, share))
    return "".join(filter(_LEASE.fullmatch, lines))


def merged(one: Leases, other: Leases, now_s: float) -> Leases:
    """Merge two sets of leases. Each address keeps the lease that ends later, and ended leases are dropped."""
    by_end = sorted((*one.items(), *other.items()), key=lambda item: item[1])
    return {address: (until_s, mac) for address, (until_s, mac) in by_end if until_s > now_s}


def _is_in(address: str, share: Share) -> bool:
    """Tell whether an address is in a share of the range. One of IPv6 never is."""
    return ":" not in address and share[0] <= IPv4Address(address) <= share[1]
