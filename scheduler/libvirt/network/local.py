"""The part of the plan that concerns one network on one host, and the names of its devices. Pure.

A network has a namespace on each host that has ports on it. Inside are BRIDGE, its UPLINK to the other hosts, and one device
for each local port.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from scheduler.drivers.network_plan import SERVICE_MAC as SERVICE_MAC
from scheduler.drivers.network_plan import Cluster, Group, Metadata, Network, NetworkPlan, Port

BRIDGE: Final = "bridge0"
UPLINK: Final = "rs-uplink"
"""Linux 6.1 refuses to make it if the host has a device of this name, and `uplink` is a common one."""


def port_device(mac: str) -> str:
    """A port's device in its network's namespace. A router or load balancer calls the other end the same."""
    return "p" + mac.replace(":", "")


@dataclass(frozen=True, slots=True)
class LocalNetwork:
    """The part of the plan for one network on this host.

    While it stays equal, nothing in the network's namespace has to change.
    """

    cluster: Cluster
    network: Network
    ports: tuple[Port, ...]
    """Those on this host."""
    groups: Mapping[str, Group]
    """The groups of these ports. A group that the plan lacks allows nothing."""
    remotes: Mapping[tuple[str, bool], tuple[str, ...]]
    """The addresses and CIDRs of each remote group of these groups, by its id and `Rule.same_network`."""
    metadata: Mapping[str, Metadata]
    """The metadata of these ports' servers."""


def local_network(
    plan: NetworkPlan, network: Network, macs: Collection[str], members: Mapping[str, Sequence[tuple[str, str]]]
) -> LocalNetwork:
    """Return the part of the plan that concerns this network on this host.

    `macs` are those of the ports on this host, and `members` is from `group_members`.
    """
    ports = tuple(port for port in network.ports if port.mac in macs)
    groups = {key: plan.groups.get(key) or Group(key) for port in ports for key in port.group_ids}
    named = {(r.remote_group_id, r.same_network) for group in groups.values() for r in group.rules if r.remote_group_id}
    remotes = {
        (key, near): tuple(each for where, each in members.get(key, ()) if not near or where == network.id)
        for key, near in named
    }
    metadata = {port.owner_id: plan.metadata[port.owner_id] for port in ports if port.owner_id in plan.metadata}
    return LocalNetwork(plan.cluster, network, ports, groups, remotes, metadata)
