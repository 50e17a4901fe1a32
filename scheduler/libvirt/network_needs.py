"""What the network agent needs of its machine. Any user can ask, and nothing is changed."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PROGRAMS: Final = {
    "ip": "iproute2",
    "tc": "iproute2",
    "nft": "nftables",
    "conntrack": "conntrack",
    "dnsmasq": "dnsmasq-base",
    "haproxy": "haproxy",
}
"""With the names of Debian's packages."""
MODULES: Final = ("br_netfilter", "vxlan", "veth", "nf_tables", "act_mirred")
IPTABLES: Final = {4: "iptables", 6: "ip6tables"}
"""By IP version, as br_netfilter's settings name them."""
DEFAULT_NEIGHBOURS: Final = 1024
"""The size of the kernel's neighbour tables, unless it is set."""
NEIGHBOURS: Final = 262_144
"""With this size, the most routers that a host can hold cannot fill them. The Debian package sets it."""


def missing_packages() -> list[str]:
    lacking = (package for name, package in PROGRAMS.items() if shutil.which(name, path=PATH) is None)
    return list(dict.fromkeys(lacking))


def missing_modules(root: Path = Path("/")) -> list[str]:
    """The modules that the running kernel neither has nor can load. Empty if it has no lists of its modules."""
    folder = root / "lib/modules" / os.uname().release
    with suppress(OSError):
        lines = [
            line for name in ("modules.builtin", "modules.dep") for line in (folder / name).read_text().splitlines()
        ]
        known = {line.partition(".ko")[0].rpartition("/")[2].replace("-", "_") for line in lines}
        return [name for name in MODULES if name not in known]
    return []


def neighbour_table_size(root: Path = Path("/")) -> int:
    """The size of the smaller of the tables for ARP and ND. 0 in a container, where the kernel does not show it."""
    sizes = []
    for version in ("ipv4", "ipv6"):
        with suppress(OSError):
            sizes.append(int((root / "proc/sys/net" / version / "neigh/default/gc_thresh3").read_text()))
    return min(sizes, default=0)


def filtered_ip_versions() -> list[int]:
    """The IP versions whose bridged packets pass this machine's IP firewall."""
    paths = {v: Path(f"/proc/sys/net/bridge/bridge-nf-call-{name}") for v, name in IPTABLES.items()}
    return [version for version, path in paths.items() if path.exists() and int(path.read_text())]
