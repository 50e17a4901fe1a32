"""Puts resources in the order of their dependencies, without recursion."""

from __future__ import annotations

from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.schema import BadProperty


def ordered(required: dict[str, set[str]], optional: dict[str, set[str]], meter: Meter) -> dict[str, frozenset[str]]:
    """Return the dependencies of each resource, in an order that puts a resource after those that it depends on.

    An optional dependency that closes a cycle is dropped. Raises BadProperty for any other cycle. The result does not
    depend on the order within the sets.
    """
    edges = {name: sorted(each | (optional[name] - {name})) for name, each in required.items()}
    while True:
        edge_count = sum(map(len, edges.values()))
        meter.spend((len(edges) + edge_count) * NODE_BYTES)
        try:
            return {name: frozenset(edges[name]) for name in TopologicalSorter(edges).static_order()}
        except CycleError as error:
            cycle = error.args[1][::-1]
        for name, other in pairwise(cycle):
            if other not in required[name]:
                edges[name].remove(other)
                break
        else:
            shortened = cycle if len(cycle) <= 12 else [*cycle[:8], "...", *cycle[-2:]]
            shown = " -> ".join(shortened)
            raise BadProperty(f"Circular Dependency Found: {shown}; remove one of these links", "resources", cycle[0])
