"""Which hosts can take a server's NICs: those that have the networks and can enforce their protection.

Creating, moving, draining and adding a NIC all ask here, so a server never reaches a host where it would be unprotected.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from sqlalchemy import Connection

from scheduler.drivers.fabric import fabric_of
from scheduler.drivers.hypervisor import NetworkFacts, Refused
from scheduler.drivers.networking import Networking, networking_of
from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.networks.errors import Unenforceable
from scheduler.networks.operations.fabric import bridges_of
from scheduler.networks.plan.networks import ETHERNET_MTU, uplink_of
from scheduler.pools.links import PoolLink, Pools
from scheduler.pools.placement_requests import parse_zone
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, Protection


def networking(link: PoolLink) -> Networking:
    """A pool's networking. Raises Refused."""
    found = networking_of(link.hypervisor)
    if found is None:
        raise Refused(f"the driver of pool {link.record.name} does not manage networks")
    return found


def candidates(link: PoolLink, name: str) -> list[NetworkFacts]:
    """The networks of a pool that this name or uuid stands for."""
    called = link.record.networks.get(name, name)
    return [each for each in (link.inventory.networks if link.inventory else ()) if called in (each.name, each.uuid)]


def same_network(pools: Pools, name: str, other: str) -> bool:
    """Whether two names stand for one network in any pool. An overlay has no name there."""
    if not (name and other):
        return False
    return name == other or any({*candidates(link, name)} & {*candidates(link, other)} for link in pools.links.values())


def is_switched(link: PoolLink, network: NetworkRecord) -> bool:
    """Whether the network agents of this pool carry it. A plain bridge without protection needs none."""
    if fabric_of(link.hypervisor) is None:
        return False
    device, vlan = uplink_of(network, bridges_of(link))
    return bool(network.vni or vlan or (device and network.protection is not Protection.NONE))


def pool_network(link: PoolLink, network: NetworkRecord) -> NetworkFacts:
    """The pool's part of a network. Refused, saying what to do."""
    found, pool = candidates(link, network.pool_network), link.record.name
    if (fabric := fabric_of(link.hypervisor)) and is_switched(link, network):
        return fabric.network
    if network.vni:
        raise Refused(f"network {network.name} is an overlay, which only libvirt hosts carry, and pool {pool} has none")
    if network.vlan and found and network.pool_network not in link.record.networks:
        # A member chooses the name, so only the mark shows that this is the network that was made for it.
        found = [each for each in found if each.network_id == network.id]
        if not found:
            raise Refused(
                f"pool {pool} has another network with the name of {network.name}: rename that and run"
                " `ringstead network extend`, or say with `ringstead pool set --network` that it is the same"
            )
    if len(found) == 1:
        return found[0]
    if link.inventory is None:
        raise Refused(f"pool {pool}: {link.problem}")
    if network.vlan and not found:
        raise Refused(f"pool {pool} lacks network {network.name}: `ringstead network extend` creates it there")
    raise Refused(
        f"pool {pool} has {len(found) or 'no'} networks called {network.pool_network!r}:"
        " `ringstead pool set --network` says which is meant"
    )


def check_apart_from_hosts(pools: Pools, network: NetworkRecord) -> None:
    """Raise Unenforceable if a new network would have security groups where hosts have addresses."""
    if network.protection is not Protection.SECURITY_GROUPS or network.vlan:
        return
    for link in pools.links.values():
        if any(each.has_host_address for each in candidates(link, network.pool_network)):
            raise Unenforceable(
                f"the hosts of pool {link.record.name} have addresses on {network.pool_network!r}, so it cannot be closed"
                " to unknown MACs, and a guest that changes its MAC would escape its security groups: use --vlan, or"
                " --protection anti-spoofing"
            )


async def unfit_in_pool(link: PoolLink, network: NetworkRecord) -> dict[str, str]:
    """The hosts of one pool that cannot take a NIC on this network: uuid -> reason."""
    hosts = link.inventory.hosts if link.inventory else ()
    try:
        here, backend = pool_network(link, network), networking(link)
    except Refused as error:
        return {host.uuid: str(error) for host in hosts}
    if link.problem and network.protection is not Protection.NONE:
        return {host.uuid: f"pool {link.record.name} does not answer" for host in hosts}
    if (fabric := fabric_of(link.hypervisor)) and is_switched(link, network):
        device, vlan = uplink_of(network, bridges_of(link))
        unfit = dict(await fabric.cannot_carry(mtu=network.mtu or ETHERNET_MTU, device=device, vlan=bool(vlan)))
        if vlan or not device:
            return unfit
        here = next(each for each in candidates(link, network.pool_network) if each.bridge == device)
    else:
        unfit = dict(await backend.cannot_enforce(network.protection, network=here.uuid))
    for host in hosts:
        # Without an interface, the servers on this host could not reach those on others.
        if host.uuid not in here.hosts:
            unfit[host.uuid] = f"host {host.name} has no interface on network {network.name}"
    return unfit


async def unfit_hosts(pools: Pools, networks: Iterable[NetworkRecord]) -> dict[str, str]:
    """The hosts that cannot take NICs on all of these networks: uuid -> reason."""
    unfit: dict[str, str] = {}
    for network in dict.fromkeys(networks):
        for link in list(pools.links.values()):
            unfit |= await unfit_in_pool(link, network)
    return unfit


def hosts_in(pools: Pools, zone: tuple[int, int] | None) -> list[str]:
    """The hosts of a zone, or all."""
    return pools.hosts_in(zone)


def require_one(hosts: Collection[str], unfit: Mapping[str, str]) -> None:
    """Raise Unenforceable, with the first host's reason, if all of these hosts are unfit."""
    if hosts and all(host in unfit for host in hosts):
        raise Unenforceable(unfit[next(iter(hosts))])


def offering(pools: Pools, template: str, network: str, zone: str, unfit: Mapping[str, str]) -> frozenset[str]:
    """Return `Pools.hosts_offering` without the unfit hosts. Raises Unenforceable if that leaves none in the zone."""
    found = pools.hosts_offering(template, network)
    if not unfit:
        return found
    wanted = [host for host in hosts_in(pools, parse_zone(zone)) if not found or host in found]
    require_one(wanted, unfit)
    return frozenset(wanted).difference(unfit) or found


def check_unmanaged(connection: Connection, pools: Pools, name: str, project: str) -> None:
    """Raise RequestError if this is a pool's name or uuid for a managed network: a NIC there would bypass its protection."""
    if any(same_network(pools, name, each.pool_network) for each in store.all_of(connection, NetworkRecord)):
        raise RequestError(
            f"the pools' network {name!r} is managed by Ringstead: name one from"
            f" `ringstead network list --project {project}`"
        )


def without_xcp(pools: Pools, obstacle: str) -> dict[str, str]:
    """The hosts of all XCP-ng pools with this reason, if there is one: uuid -> reason."""
    links = [link for link in pools.links.values() if obstacle and not is_own_nodes(link.record.url)]
    hosts = (host for link in links if link.inventory for host in link.inventory.hosts)
    return {host.uuid: f"host {host.name} cannot protect this server: {obstacle}" for host in hosts}
