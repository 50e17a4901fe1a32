"""The operator's decision that lost partitions (ring/lost.py) go on without what only their former disks hold.

Their devices stop being replacements, and nothing else changes. They are still filling, so the replicator compares them
with all other replicas before their "not found" counts.

Invariant: the decision names the fillings that the operator was shown. It does not cover a device that is emptied later.
"""

from __future__ import annotations

from collections.abc import Mapping

from proxy.store.model import Unavailable
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.quorum import WRITE_TIMEOUT_S
from ring.lost import lost_devices
from storage_node.wire.operations import MarkFilled, Statistics, Status
from storage_node.wire.remembered import ACCEPTED, is_replacement


def lost_fillings(cluster: Cluster, statistics: Mapping[int, Statistics | None]) -> dict[int, str]:
    """The names of the fillings that make partitions lost, by device id. `statistics` are the devices' own."""
    names = {number: one.filling for number, one in statistics.items() if one and is_replacement(one.filling)}
    return {number: names[number] for number in sorted(lost_devices(cluster.rings, names))}


async def accept_loss(cluster: Cluster, fillings: Mapping[int, str]) -> None:
    """Accept the loss for these `lost_fillings`. Raises Unavailable if a device has not recorded it; it can be repeated."""
    failed = []
    for number, filling in fillings.items():
        replica = cluster.replicas[number]
        answer = await replica.client.call(MarkFilled(ACCEPTED + filling), timeout_s=WRITE_TIMEOUT_S)
        if answer.status != Status.APPLIED:
            failed.append(f"{replica.device.name} ({answer.detail})")
    if failed:
        raise Unavailable(f"the loss is not recorded on {', '.join(failed)}; check `ringstead status`, and retry")
