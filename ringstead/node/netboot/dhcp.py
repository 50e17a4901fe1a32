"""The settings and the lease file of the boot network's dnsmasq. Pure.

A machine's firmware gets iPXE by TFTP. iPXE asks again, is recognized by its user class, and gets the script's URL.

dnsmasq is not authoritative, so it ignores requests that are meant for another node. It pings nothing and broadcasts its
answers, so it uses only CAP_NET_BIND_SERVICE, though version 2.90 insists on CAP_NET_ADMIN too. Without the ping it must
know which addresses are in use: those of nodes are reserved, and leases are copied to the store for the share's next node.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from typing import Final, TypeAlias

from ringstead.node.netboot.record import RANGE_MAX, Dhcp

LEASE_TIME: Final = "12h"
LOADERS: Final = {0: "undionly.kpxe", 7: "snponly.efi", 9: "snponly.efi"}
"""By the client's architecture. 0 is BIOS. RFC 4578 and its errata disagree on x86-64 UEFI, so firmware sends 7 or 9."""

Share: TypeAlias = tuple[IPv4Address, IPv4Address]
Leases: TypeAlias = Mapping[str, tuple[int, str]]
"""When each address's lease ends, and its MAC address."""


def obstacle(dhcp: Dhcp, own: IPv4Interface) -> str:
    """Why a node with this address cannot lease the range; empty if it can."""
    network = own.network
    for address in filter(None, (dhcp.first, dhcp.last, dhcp.gateway)):
        if not network.network_address < IPv4Address(address) < network.broadcast_address:
            return f"{address} is not a machine's address in {network}, the network of {dhcp.interface}"
    return ""


def settings(dhcp: Dhcp, own: IPv4Interface, share: Share | None, script_url: str, folder: Path) -> str:
    """Without a share it is a proxy. `folder` has `tftp/`, `leases` and `reserved`."""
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
    return '"' + str(path).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


def reservations(addresses: Iterable[str], share: Share) -> str:
    """The file `reserved`. It gives each address to a client id, and dnsmasq ignores those that clients send."""
    return "".join(f"id:reserved-{each},{each}\n" for each in sorted(set(addresses)) if _is_in(each, share))


def parse_leases(text: str) -> Leases:
    """The whole lines of a lease file, which dnsmasq may be rewriting."""
    lines = re.findall(r"^(\d+) (\S+) (\d+\.\d+\.\d+\.\d+) .*\n", text, re.MULTILINE)
    return {address: (int(until_s), mac) for until_s, mac, address in lines}


def lease_file(leases: Leases, share: Share) -> str:
    return "".join(f"{until_s} {mac} {each} * *\n" for each, (until_s, mac) in leases.items() if _is_in(each, share))


def merged(one: Leases, other: Leases, now_s: float) -> Leases:
    """The later lease of each address, unless it has ended."""
    return dict(
        sorted((item for item in (*one.items(), *other.items()) if item[1][0] > now_s), key=lambda item: item[1])
    )


def _is_in(address: str, share: Share) -> bool:
    return ":" not in address and share[0] <= IPv4Address(address) <= share[1]
