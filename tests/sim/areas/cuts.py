"""Cuts that a workload aims at the devices of one name. Random cuts seldom leave one name a majority and take another's."""

from __future__ import annotations

from collections.abc import Iterable

from tests.sim.cluster import Proxy, SimCluster


def primaries_of(proxy: Proxy, key: bytes) -> list[int]:
    """The numbers of the machines that hold a name."""
    return [replica.device.id for replica in proxy.cluster.place(key).primaries]


def cut_pairs(cluster: SimCluster, key: bytes, pairs: Iterable[tuple[int, int]], seconds: float) -> None:
    """Cut the links between these machines in both directions, for a while."""
    world = cluster.world
    links = {(f"m{one}", f"m{other}") for pair in pairs for one, other in (pair, pair[::-1])} - cluster.net.cut
    world.note(f"     cut around {key!r} for {seconds} s: {sorted(link for link in links if link[0] < link[1])}")
    world.counts["fault: the network is cut around a name"] += 1
    world.timeline.at(world.now_s + seconds, cluster.net.mend_links, links)
    cluster.net.cut |= links
