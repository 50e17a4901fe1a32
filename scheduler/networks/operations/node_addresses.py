"""Keeps the stored addresses of nodes and hosts current; see `scheduler.networks.nodes`.

Invariant: silence frees no address. One is forgotten when its machine reports without it, or has left the cluster.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace

from scheduler.errors import RequestError
from scheduler.networks import nodes
from scheduler.networks.addresses import parse_address
from scheduler.networks.nodes import Nodes
from scheduler.networks.operations.fabric import cluster_fabric
from scheduler.pools.links import Pools
from scheduler.tasks.tools import Tools


async def record_nodes(tools: Tools, listed: Nodes | None) -> None:
    """Store the cluster's list of nodes together with what the pools report. `listed` is None if it can't be read."""
    old = await tools.database.read_cached(nodes.read_nodes)
    if (new := _merged(old, listed or old, tools.pools)) != old:
        await tools.database.transact(lambda connection: nodes.write(connection, new))


def _merged(old: Nodes, listed: Nodes, pools: Pools) -> Nodes:
    fabric = cluster_fabric(pools)
    reported, carriers = (fabric.status().addresses, fabric.network.hosts) if fabric else ({}, frozenset())
    sources = list(listed.addresses.items())
    is_complete = all(link.inventory for link in pools.links.values())
    for link in pools.links.values():
        for host in link.inventory.hosts if link.inventory else ():
            last = old.addresses.get(host.name, ()) if host.uuid in carriers else ()
            sources.append((host.name, (host.address, *reported.get(host.uuid, last))))
    if not is_complete:
        sources += [(name, old.addresses[name]) for name in old.addresses.keys() - dict(sources).keys()]
    found: defaultdict[str, set[str]] = defaultdict(set)
    for name, addresses in sources:
        found[name].update(_routable(addresses))
    return replace(listed, addresses={name: tuple(sorted(each)) for name, each in found.items() if each})


def _routable(texts: Iterable[str]) -> Iterator[str]:
    for text in texts:
        with suppress(RequestError):  # a pool may know a host only by name
            if not (address := parse_address(text)).is_loopback:
                yield str(address)
