"""Which host should take a free lease. Pure.

Each host computes this from the others' last requests. If their views differ, the votes decide.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass

from scheduler.libvirt.network.leases.messages import Fitness, digest


@dataclass(frozen=True, slots=True)
class Candidate:
    """A host that is heard. `failing` has the ids that it cannot run."""

    lease_count: int
    fitness: Fitness
    failing: Set[str]

    def fitness_for(self, key: str) -> Fitness:
        return max(self.fitness, Fitness.FAILING) if key in self.failing else self.fitness


def spread(free: Iterable[str], candidates: Mapping[str, Candidate]) -> dict[str, str]:
    """A host for each lease: of the fittest, the one with the fewest leases."""
    counts = {host: each.lease_count for host, each in candidates.items()}
    chosen = {}
    for key in sorted(free):
        ranks = (
            (each.fitness_for(key), counts[host], digest(f"{key} {host}".encode()), host)
            for host, each in candidates.items()
        )
        chosen[key] = host = min(ranks)[-1]
        counts[host] += 1
    return chosen


def has_fitter(key: str, own: Candidate, others: Iterable[Candidate]) -> bool:
    """Whether the holder should give way. Load alone moves nothing: a move breaks the connections through a router."""
    fitness = own.fitness_for(key)
    return fitness > Fitness.READY and any(each.fitness_for(key) < fitness for each in others)
