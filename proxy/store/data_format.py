"""Whether the cluster may store what an earlier release would misread.

`ringstead upgrade finish` gives devices a new data format only after every node runs a release that knows it. So the devices
that are up speak for those that are down, and an outage does not turn a feature off.
"""

from __future__ import annotations

from proxy.store.replicas.cluster import Cluster
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS
from storage_node.wire.codec import PROTOCOL_OF_BALLOTS, PROTOCOL_OF_FORMAT_5


def has_format_3(cluster: Cluster) -> bool:
    """Whether some device is connected, and all that are have data format 3 or later."""
    return _oldest_protocol(cluster) >= PROTOCOL_OF_FRAGMENTS


def has_format_4(cluster: Cluster) -> bool:
    """Whether the cluster has data format 4, which release 0.3 does not know. See `has_format_3`."""
    return _oldest_protocol(cluster) >= PROTOCOL_OF_BALLOTS


def has_format_5(cluster: Cluster) -> bool:
    """Whether the cluster has data format 5, which release 0.4 does not know. See `has_format_3`."""
    return _oldest_protocol(cluster) >= PROTOCOL_OF_FORMAT_5


def _oldest_protocol(cluster: Cluster) -> int:
    return min((replica.client.version for replica in cluster.replicas.values() if replica.client.connected), default=0)
