"""What the network agent needs of the host's kernel, and what it reports about its devices."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.network.devices import FILTER_BRIDGED
from scheduler.libvirt.network.namespaces import HOST, ProgramFailed

_BRIDGE_SYSCTLS: Final = Path("/proc/sys/net/bridge")
_OURS_OR_GUESTS: Final = ("rst", "rsv", "rsu", "vnet", "vif")


async def load_bridge_filter() -> None:
    """Load br_netfilter unless it is loaded.

    Loading br_netfilter would also put the host's own bridges behind its firewall, so that is switched off again.
    """
    if _has_bridge_filter():
        return
    keys = (*FILTER_BRIDGED, "bridge/bridge-nf-call-arptables")
    try:  # in one program, which ends its work if the agent is killed: the next agent would find the module loaded
        await HOST.run("sh", "-ec", "\n".join(("modprobe br_netfilter", *(f"echo 0 >/proc/sys/net/{k}" for k in keys))))
    except ProgramFailed as error:
        raise Refused(f"security groups need the kernel module br_netfilter: {error}") from error


def _has_bridge_filter() -> bool:
    return _BRIDGE_SYSCTLS.exists()


async def makes_vlans() -> bool:
    """Return whether the kernel can make VLAN devices. It is tried in a namespace that ends with the attempt."""
    commands = "link add name lower type bridge\nlink add link lower name upper type vlan id 1"
    try:
        await HOST.run("unshare", "--net", "ip", "-batch", "-", text=commands)
    except ProgramFailed:
        return False
    return True


async def read_devices() -> tuple[dict[str, int], dict[str, int]]:
    """The MTU of each of the host's own Ethernet devices by name, and that of any device by its addresses."""
    links = [each for each in await HOST.show("address", "show") if not each["ifname"].startswith(_OURS_OR_GUESTS)]
    by_name = {each["ifname"]: each["mtu"] for each in links if each["link_type"] == "ether"}
    return by_name, {address["local"]: each["mtu"] for each in links for address in each["addr_info"]}
