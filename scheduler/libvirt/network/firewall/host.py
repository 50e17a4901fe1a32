"""Guests may neither send into an overlay nor reach a disk service: the tables in the host's own namespace. Pure.

Problem: VXLAN has no authentication. A packet's source address is all that says where it is from.

Idea: the host drops packets with our VNIs from other addresses. Guests must then not send from a host's address, so each way
from a guest to the hosts' network drops VXLAN packets that do. The operator's network must do the same for other machines.
The same ways drop packets for the disk services. Those ask for the cluster key, but a guest could use up their connections.

A host that has lost a server may still run its guest, with an old plan. So the other hosts drop that guest's frames before
their tunnels can learn from them.

Invariant: only packets for the VXLAN port or a disk service are touched, and no rule turns conntrack on. VXLAN between
guests, and the operator's with other VNIs, passes.
"""

from __future__ import annotations

from typing import Final

from scheduler.drivers.network_plan import Cluster, NetworkPlan, Peer, version_of
from scheduler.libvirt.network.firewall.groups import IP
from scheduler.libvirt.network.firewall.tables import Table, hook, named_set

_VNI: Final = "@th,96,24"
_INNER_SOURCE_MAC: Final = "@th,176,48"
_BEFORE_CONNTRACK: Final = -300


def host_sets(cluster: Cluster) -> list[str]:
    """The sets of the hosts' addresses."""
    addresses = [host.address for host in cluster.hosts if host.address]
    return [named_set(f"hosts{v}", f"type ipv{v}_addr", (a for a in addresses if version_of(a) == v)) for v in IP]


def guest_sets(cluster: Cluster) -> list[str]:
    """The sets that `guest_rules` uses."""
    sets = host_sets(cluster)
    for v in IP:
        hosts = (host for host in cluster.hosts if host.ring_address and version_of(host.ring_address) == v)
        services = (f"{host.ring_address} . {host.ring_port}" for host in hosts)
        sets.append(named_set(f"disk-services{v}", f"type ipv{v}_addr . inet_service", services))
    return sets


def guest_rules(cluster: Cluster) -> list[str]:
    """The rules for guests' frames in the `bridge` family. They ignore the VNI, which a later fragment may hold."""
    return [
        # `meta protocol` looks behind one VLAN tag. A host also strips any further tags of VLAN 0.
        *(f"meta protocol {ip} udp dport {cluster.vxlan_port} {ip} saddr @hosts{v} drop" for v, ip in IP.items()),
        *(f"meta protocol {ip} {ip} daddr . tcp dport @disk-services{v} drop" for v, ip in IP.items()),
        "meta protocol { 8021q, 8021ad } @nh,4,12 0 drop",
    ]


def refused_macs(plan: NetworkPlan, host: Peer) -> list[str]:
    """The MACs of a host's stale guests, of their address pairs, and of all routers and load balancers."""
    stale, leased = set(host.stale_macs), plan.routers.keys() | plan.balancers.keys()
    ports = [p for network in plan.networks.values() for p in network.ports if p.mac in stale or p.owner_id in leased]
    return sorted({*stale, *(port.mac for port in ports), *(pair.mac for port in ports for pair in port.pairs)})


def tunnels_table(plan: NetworkPlan) -> Table | None:
    """A table of the `inet` family. None without an overlay."""
    vnis = sorted(network.vni for network in plan.networks.values() if network.vni)
    if not vnis:
        return None
    vxlan, ours = f"udp dport {plan.cluster.vxlan_port}", f"{_VNI} @vnis"
    chains = {
        # `routed` does not know a host's further addresses, such as the cluster's.
        "admit": [
            hook("input", 0),
            *(f"{vxlan} {ip} {end} != @hosts{v} {ours} drop" for v, ip in IP.items() for end in ("saddr", "daddr")),
        ],
        # Each flow in a tunnel has a source port of its own, so guests could fill the host's conntrack table.
        "arriving": [
            hook("prerouting", _BEFORE_CONNTRACK),
            *(f"{vxlan} {ip} saddr @hosts{v} {ours} notrack accept" for v, ip in IP.items()),
        ],
        "leaving": [hook("output", _BEFORE_CONNTRACK), f"{vxlan} {ours} notrack"],
        # Masquerading, as on libvirt's default network, would give a guest's packet this host's address.
        "routed": [
            hook("forward", 0),
            *(f"{vxlan} {ours} {ip} daddr @hosts{v} {ip} saddr != @hosts{v} drop" for v, ip in IP.items()),
        ],
    }
    sets = [named_set("vnis", f"typeof {_VNI}", map(str, vnis)), *host_sets(plan.cluster)]
    for index, host in enumerate(each for each in plan.cluster.hosts if each.stale_macs and each.address):
        macs = (f"0x{mac.replace(':', '')}" for mac in refused_macs(plan, host))
        sets.append(named_set(f"stale{index}", f"typeof {_INNER_SOURCE_MAC}", macs))
        source = f"{IP[version_of(host.address)]} saddr {host.address}"
        chains["admit"].append(f"{vxlan} {source} {ours} {_INNER_SOURCE_MAC} @stale{index} drop")
    return Table(sets, chains)


def plain_bridges_table(plan: NetworkPlan) -> Table | None:
    """A table of the `bridge` family, for the taps that libvirt puts on the host's own bridges. None if nothing needs it."""
    has_overlay = any(network.vni for network in plan.networks.values())
    if not has_overlay and not any(host.ring_address for host in plan.cluster.hosts):
        return None
    chains = {
        "enter": [hook("prerouting", -200), 'iifname "vnet*" goto to-hosts'],
        "to-hosts": guest_rules(plan.cluster),
    }
    return Table(guest_sets(plan.cluster), chains)
