"""The two kinds of router: a VM in an XCP-ng pool, or a namespace on the libvirt hosts. What each one reaches."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from scheduler.drivers.fabric import fabric_of
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations import hosts
from scheduler.networks.operations.fabric import cluster_fabric, is_libvirt_only
from scheduler.pools.links import Pools
from scheduler.records.network.networks import NetworkRecord


def hosts_for(pools: Pools, *, on_hosts: bool) -> list[str]:
    """The uuids of the hosts that can run this kind."""
    links = (link for link in pools.links.values() if (fabric_of(link.hypervisor) is not None) == on_hosts)
    return [host.uuid for link in links if link.inventory for host in link.inventory.hosts]


async def obstacle(pools: Pools, networks: Iterable[NetworkRecord], *, on_hosts: bool) -> str:
    """Why no host can run this kind on all of these networks; empty if one can."""
    unfit, able = await hosts.unfit_hosts(pools, networks), hosts_for(pools, on_hosts=on_hosts)
    return unfit[able[0]] if able and all(each in unfit for each in able) else ""


async def require_reach(pools: Pools, networks: Collection[NetworkRecord], *, on_hosts: bool) -> None:
    """Raise Unenforceable, with the reason, if this kind of router cannot be on all of these networks."""
    if cluster_fabric(pools) is None:
        if on_hosts:
            raise Unenforceable("this cluster has no libvirt hosts to run the router; create it as a VM")
    elif on_hosts:
        if reason := await obstacle(pools, networks, on_hosts=True):
            raise Unenforceable(f"a router on the libvirt hosts cannot reach that network: {reason}")
    elif is_libvirt_only(pools):
        raise Unenforceable("a router VM needs an XCP-ng pool, and this cluster has none; let the hosts run the router")
    elif reason := await obstacle(pools, networks, on_hosts=False):
        raise Unenforceable(
            f"a router VM cannot reach that network: {reason}. Use a router on the libvirt hosts:"
            " `ringstead router create --on-hosts` or `openstack router create --ha`"
        )


async def runs_on_hosts(pools: Pools, networks: Collection[NetworkRecord], *, has_image: bool) -> bool:
    """The kind of a new router for these networks. Where both kinds of pool exist, it is a VM if a VM can work."""
    if cluster_fabric(pools) is None:
        return False
    if is_libvirt_only(pools) or not has_image:
        return True
    return bool(await obstacle(pools, networks, on_hosts=False)) and not await obstacle(pools, networks, on_hosts=True)
