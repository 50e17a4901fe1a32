"""The load of a load balancer, from two readings of its listeners' counters. Pure.

Invariant: a difference is taken only on one host, and while no counter went back. A restart leaves a gap, never a spike.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from scheduler.drivers.metrics import BalancerLoad


class Reading(NamedTuple):
    host: str
    time_s: float
    listeners: Mapping[str, Mapping[str, int]]


def load_between(before: Reading, after: Reading) -> BalancerLoad:
    """Return the load between two readings, of which `after` is the later. Hosts of earlier releases count no requests."""
    same = before.listeners.keys() & after.listeners.keys() if before.host == after.host else ()
    pairs = [(before.listeners[key], after.listeners[key]) for key in same]

    def rate(name: str) -> float | None:
        gains = [new[name] - old[name] for old, new in pairs if name in old and name in new]
        return sum(gains) / (after.time_s - before.time_s) if gains and min(gains) >= 0 else None

    connections = sum(each.get("active_connections", 0) for each in after.listeners.values())
    return BalancerLoad(rate("requests"), rate("total_connections"), connections, rate("bytes_in"), rate("bytes_out"))
