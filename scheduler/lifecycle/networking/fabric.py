"""The cluster's libvirt hosts, as the rest of networking asks about them. A cluster has at most one pool of them."""

from __future__ import annotations

from scheduler.drivers.fabric import Fabric, FabricStatus, fabric_of
from scheduler.lifecycle.pools import Pools


def cluster_fabric(pools: Pools) -> Fabric | None:
    """None in a cluster without libvirt hosts."""
    return next(filter(None, (fabric_of(link.hypervisor) for link in pools.links.values())), None)


def is_libvirt_only(pools: Pools) -> bool:
    """Whether the cluster has libvirt hosts and no other pool. It does not depend on which hosts answer."""
    return bool(pools.links) and all(fabric_of(link.hypervisor) for link in pools.links.values())


def fabric_status(pools: Pools) -> FabricStatus:
    """Empty in a cluster without libvirt hosts."""
    fabric = cluster_fabric(pools)
    return FabricStatus() if fabric is None else fabric.status()
