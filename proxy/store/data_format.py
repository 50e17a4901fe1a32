"""Whether the cluster may store what release 0.2 would misread.

`ringstead upgrade finish` gives devices data format 3 only after every node runs a release that knows it. So the devices
that are up speak for those that are down, and an outage does not turn a feature off.
"""

from __future__ import annotations

from proxy.store.replicas.cluster import Cluster
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS


def has_format_3(cluster: Cluster) -> bool:
    """Whether some device is connected, and all that are have data format 3 or later."""
    versions = [replica.client.version for replica in cluster.replicas.values() if replica.client.connected]
    return min(versions, default=0) >= PROTOCOL_OF_FRAGMENTS
