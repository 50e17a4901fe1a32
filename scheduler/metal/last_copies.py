"""The disks on the ring that only a silent host can still have. Pure.

Problem: hosts know a disk only through its copies. If two of its hosts have left the cluster and the third is down, no
report lists the disk, and the ring looks healthy.

Idea: the controller's claims name every disk and its directories. One that no host reports is missed, unless it is just
being created. Then two of its directories answer.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.replication import RING_SR
from scheduler.placement.claim import Claim
from scheduler.placement.copies import MAJORITY


def unreported_owners(claims: Iterable[Claim], inventories: Sequence[PoolInventory]) -> list[str]:
    """List the ids of the servers and volumes with a ring disk that no host reports, and of whose copies few answer."""
    reported = {disk.disk_id for each in inventories for disk in each.disks if disk.replication}
    live = {host.uuid for each in inventories for host in each.hosts if host.live}
    answering = {sr.uuid for each in inventories for sr in each.srs if sr.hosts & live}
    owners = set()
    for claim in claims:
        for share in claim.disks:
            is_unreported = share.sr_id == RING_SR and share.disk_id not in reported
            if is_unreported and len(answering.intersection(share.copies)) < MAJORITY:
                owners.add(claim.owner)
    return sorted(owners)
