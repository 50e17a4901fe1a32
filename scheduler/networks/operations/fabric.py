"""The cluster's libvirt hosts, as the rest of networking asks about them. A cluster has at most one pool of them."""

from __future__ import annotations

from scheduler.drivers.fabric import Fabric, FabricStatus, fabric_of
from scheduler.drivers.network_plan import DEVICE_NAME_MAX
from scheduler.pools.links import PoolLink, Pools


def cluster_fabric(pools: Pools) -> Fabric | None:
    """Return the fabric of the cluster's libvirt hosts, or None if it has none."""
    return next(filter(None, (fabric_of(link.hypervisor) for link in pools.links.values())), None)


def host_count(pools: Pools) -> int:
    """How many hosts have a network agent, whether they answer or not."""
    fabric = cluster_fabric(pools)
    return 0 if fabric is None else len(fabric.network.hosts)


def is_libvirt_only(pools: Pools) -> bool:
    """Whether the cluster has libvirt hosts and no other pool. It does not depend on which hosts answer."""
    return bool(pools.links) and all(fabric_of(link.hypervisor) for link in pools.links.values())


def bridges_of(link: PoolLink) -> dict[str, str]:
    """The hosts' bridges, by each name and uuid that a network's `pool_network` can be. QEMU's own network is no bridge."""
    networks = [
        each for each in (link.inventory.networks if link.inventory else ()) if len(each.bridge) <= DEVICE_NAME_MAX
    ]
    bridges = {key: each.bridge for each in networks for key in (each.name, each.uuid)}
    called = {name: bridges.get(other, "") for name, other in link.record.networks.items()}
    return {name: bridge for name, bridge in (bridges | called).items() if bridge}


def fabric_status(pools: Pools) -> FabricStatus:
    """Return what the libvirt hosts said last about their networks. It is empty in a cluster without any."""
    fabric = cluster_fabric(pools)
    return FabricStatus() if fabric is None else fabric.status()
