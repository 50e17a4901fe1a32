"""A load balancer's nftables rules: who may use each listener, and the balancing of UDP. Pure.

UDP is translated to a member and to the balancer's own address, so the answers come back through it.

Invariant: nothing else is forwarded, so the namespace is no router.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from ipaddress import ip_network
from typing import Final

from scheduler.drivers.network_plan import Balancer, Listener, Member, Pool, version_of
from scheduler.libvirt.network.balancers.haproxy import address_of
from scheduler.libvirt.network.firewall.tables import Table

TABLE: Final = "inet balancer"


def usable_members(pool: Pool, down: Collection[str], version: int) -> list[Member]:
    """The members that get new flows. Backups count only when no other is left."""
    up = [each for each in pool.members if each.id not in down and each.weight and version_of(each.address) == version]
    return [each for each in up if not each.backup] or up


def udp_pools(balancer: Balancer) -> list[tuple[Listener, Pool]]:
    pools = {pool.id: pool for pool in balancer.pools}
    return [(k, pools[k.pool_id]) for k in balancer.listeners if k.protocol == "UDP" and k.pool_id in pools]


def table(balancer: Balancer, down: Collection[str]) -> Table:
    """The contents of TABLE. `down` are the members that have failed their check."""
    address = address_of(balancer)
    version = version_of(address)
    family = "ip" if version == 4 else "ip6"
    chains = {
        "allowed": [
            "type filter hook prerouting priority -150;",
            *(rule for each in balancer.listeners for rule in _allowed(each, family, version)),
        ],
        "input": [
            "type filter hook input priority 0; policy drop;",
            "ct state established,related accept",
            "meta l4proto { icmp, ipv6-icmp } accept",
            *(f"tcp dport {each.port} accept" for each in balancer.listeners if each.protocol != "UDP"),
        ],
        "forward": ["type filter hook forward priority 0; policy drop;", "ct status dnat accept"],
        "sources": ["type nat hook postrouting priority 100;", f"ct status dnat snat {family} to {address}"],
        "members": ["type nat hook prerouting priority -100;"],
    }
    for listener, pool in udp_pools(balancer):
        arriving = f"{family} daddr {address} udp dport {listener.port}"
        if listener.connections_max:  # a NAT chain sees only the first packet of a flow, so open flows go on
            chains["members"].append(f"{arriving} ct count over {listener.connections_max} drop")
        if members := usable_members(pool, down, version):
            chains["members"].append(f"{arriving} {_choice(pool, members, family)}")
        for member in members:
            target = member.address if version == 4 else f"[{member.address}]"
            chains[f"member-{member.id}"] = [f"meta l4proto udp dnat {family} to {target}:{member.port}"]
    return Table((), chains)


def _allowed(listener: Listener, family: str, version: int) -> Iterator[str]:
    """Yield the rules that admit only the listener's allowed CIDRs.

    They judge each packet, so narrowing the list also ends open connections.
    """
    if listener.allowed_cidrs:
        arriving = f"ct direction original {'udp' if listener.protocol == 'UDP' else 'tcp'} dport {listener.port}"
        for cidr in listener.allowed_cidrs:
            if version_of(cidr) == version:
                yield f"{arriving} {family} saddr {ip_network(cidr, strict=False)} accept"
        yield f"{arriving} drop"


def _choice(pool: Pool, members: Collection[Member], family: str) -> str:
    shares, total = [], 0
    for member in members:
        numbers = f"{total}-{total + member.weight - 1}" if member.weight > 1 else str(total)
        shares.append(f"{numbers} : goto member-{member.id}")
        total += member.weight
    # With a fixed seed, a client keeps its member when the rules are loaded again, also on another host.
    if "SOURCE_IP" in (pool.algorithm, pool.persistence):
        number = f"jhash {family} saddr mod {total} seed 1"
    elif pool.algorithm == "SOURCE_IP_PORT":
        number = f"jhash {family} saddr . udp sport mod {total} seed 1"
    else:
        number = f"numgen inc mod {total}"
    return f"{number} vmap {{ {', '.join(shares)} }}"
