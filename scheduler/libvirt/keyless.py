"""The hosts that must get no server on the ring, because they lack a master key that disks need. Pure.

Invariant: a host is left out only while another one that answers has all those keys. Otherwise one disk whose key is lost
would close the ring, and could not even be deleted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Set

from scheduler.libvirt.model import Disk, Report


def wrapped_counts(earlier: Counter[str], gone: Iterable[Disk], come: Iterable[Disk]) -> Counter[str]:
    """Return how many disks and snapshots each master key has wrapped, after these have gone and come."""
    return earlier + _counts(come) - _counts(gone)


def _counts(disks: Iterable[Disk]) -> Counter[str]:
    sets = (disk.replication for disk in disks)
    return Counter(each.encryption.master_id for each in sets if each and each.encryption)


def keyless_hosts(needed: Set[str], live: Mapping[str, Report]) -> dict[str, str]:
    """Return a needed master key that each host lacks. `live` has the reports of the ring's hosts that answer, by uuid."""
    if not needed:
        return {}
    missing = {host: set(needed).difference(report.master_ids) for host, report in live.items()}
    if all(missing.values()):
        return {}
    return {host: min(ids) for host, ids in missing.items() if ids}
