"""What a new network on libvirt hosts gets beside its name: a VXLAN network identifier (VNI), and an MTU.

Both are recorded once. A guest learns its MTU when it boots, so the MTU must not follow the hosts that join later; a host
that cannot carry it is left out of placement instead.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from typing import Final

from scheduler.drivers.network_plan import VNI_MAX
from scheduler.errors import RequestError
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations import hosts
from scheduler.networks.operations.fabric import bridges_of, cluster_fabric
from scheduler.networks.operations.subnets import MTU_MAX, MTU_MIN
from scheduler.networks.plan.networks import uplink_of
from scheduler.pools.links import PoolLink, Pools
from scheduler.records.network.networks import NetworkRecord

VNI_FIRST: Final = 1 << 16
"""Lower ones are left to VXLAN devices that operators make by hand."""


def free_vni(random_id: str, taken: Collection[int]) -> int:
    """Choose a VNI that is not taken, and is as random as the id.

    A host that was away then does not take a new network for a deleted one.
    """
    count = VNI_MAX + 1 - VNI_FIRST
    start = int.from_bytes(hashlib.sha256(random_id.encode()).digest()[:8], "big")
    return next(vni for step in range(count) if (vni := VNI_FIRST + (start + step) % count) not in taken)


def require_libvirt_hosts(pools: Pools) -> None:
    """Raise RequestError in a cluster without libvirt hosts."""
    if cluster_fabric(pools) is None:
        raise RequestError(
            "an overlay needs libvirt hosts, and this cluster has none; use one of these kinds: vlan, flat"
        )


def _pools_with(pools: Pools, network: NetworkRecord) -> list[PoolLink]:
    if network.vni:
        return [link for link in pools.links.values() if hosts.is_switched(link, network)]
    return [link for link in pools.links.values() if network.vlan or hosts.candidates(link, network.pool_network)]


def check_mtu_settable(pools: Pools, network: NetworkRecord) -> None:
    """Raise Unenforceable unless network agents carry all of the network."""
    for link in _pools_with(pools, network):
        if not hosts.is_switched(link, network):
            raise Unenforceable(
                f"Ringstead cannot set the MTU of network {network.name} in pool {link.record.name}: leave it out, and"
                " set it on the hosts"
            )


async def usual_mtu(pools: Pools, network: NetworkRecord) -> int:
    """The largest that all hosts can carry. 0 where Ringstead does not set it, or no host has said."""
    links, fabric = _pools_with(pools, network), cluster_fabric(pools)
    if fabric is None or not links or not all(hosts.is_switched(link, network) for link in links):
        return 0
    device, _ = uplink_of(network, bridges_of(links[0]))
    return min((min(mtu, MTU_MAX) for mtu in (await fabric.largest_mtus(device)).values() if mtu >= MTU_MIN), default=0)
