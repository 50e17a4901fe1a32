"""Which hosts send the list of all disks on the ring. Pure.

Problem: only a complete list shows that a disk does not exist, and only a list has the disks of a dead holder. But a list
from each host costs hosts times disks.

Idea: three *listers* send it, from the hosts that hear the most stores, in different zones. Two may fail at once without a
gap. A lister stays one while no other host is better, since a new one must send the whole list.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from scheduler.libvirt.view import View

LISTER_COUNT: Final = 3
COMPLETE: Final = 3
"""The `fitness` of a complete list."""


def fitness(view: View, host: str) -> int:
    """Rate a host's list: COMPLETE, 2 if the host hears most zones, 1 if it is cut off, 0 if there is none."""
    ring = view.ring_report(host)
    if ring is None or not view.is_live(host):
        return 0
    return 1 + ring.serves + (not ring.problem)


def choose_listers(view: View, present: Collection[str]) -> list[str]:
    """Choose the listers, the best first. Hosts are given by uuid."""
    candidates = {host: rating for host in sorted(view.hosts) if (rating := fitness(view, host))}
    chosen: list[str] = []
    zones: set[object] = set()

    def rank(host: str) -> tuple[int, bool, bool]:
        return candidates[host], view.hosts[host].report.host.zone not in zones, host in present

    while candidates and len(chosen) < LISTER_COUNT:
        best = max(candidates, key=rank)
        chosen.append(best)
        zones.add(view.hosts[best].report.host.zone)
        del candidates[best]
    return chosen
