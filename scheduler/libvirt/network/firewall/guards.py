"""The parts that keep the firewall's tables loaded."""

from __future__ import annotations

from typing import Final

import trio

from scheduler.drivers.network_plan import NetworkPlan
from scheduler.libvirt.network.firewall.frames import frames_table
from scheduler.libvirt.network.firewall.groups import groups_table, number_policies
from scheduler.libvirt.network.firewall.host import plain_bridges_table, tunnels_table
from scheduler.libvirt.network.firewall.tables import Loader
from scheduler.libvirt.network.local import LocalNetwork
from scheduler.libvirt.network.parts import Place

_CONNTRACK: Final = {
    # An imported connection has no record of its windows, and a guest checks them itself, as it does checksums.
    "netfilter/nf_conntrack_tcp_be_liberal": 1,
    "netfilter/nf_conntrack_checksum": 0,
}


class NetworkFirewall:
    """The firewall in a network's namespace."""

    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace
        self._loader = Loader(place.namespace)

    async def apply(self, wanted: LocalNetwork) -> None:
        numbers = number_policies(wanted)
        frames = await trio.to_thread.run_sync(frames_table, wanted, numbers)
        groups = await trio.to_thread.run_sync(groups_table, wanted, numbers)
        await self._loader.load({"bridge ringstead": frames, "inet ringstead": groups})
        if numbers:  # the rules have loaded the kernel's module
            self._namespace.sysctl(_CONNTRACK)


class HostFirewall:
    """The firewall in the host's namespace."""

    def __init__(self, place: Place) -> None:
        self._loader = Loader(place.namespace)

    async def apply(self, wanted: NetworkPlan) -> None:
        await self._loader.load(
            {"inet ringstead-tunnels": tunnels_table(wanted), "bridge ringstead-tunnels": plain_bridges_table(wanted)}
        )
