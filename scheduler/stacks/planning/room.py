"""Whether the project's quotas and the cloud's hosts have room for all that a plan adds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from scheduler.requests.servers import CheckRoom
from scheduler.stacks.resource_type import Cloud, Demand


async def shortages(cloud: Cloud, demands: Mapping[str, Demand]) -> list[tuple[str, str]]:
    """A resource's path and a sentence, for each quota or cause. `demands` is by the paths of resources."""
    needs = [(path, need) for path, demand in demands.items() for need in demand.needs]
    counts: Counter[str] = Counter()
    first_paths: dict[str, str] = {}
    for path, demand in demands.items():
        for quota in (name for name, count in demand.counts.items() if count > 0):
            counts[quota] += demand.counts[quota]
            first_paths.setdefault(quota, path)
    if not needs and not counts:
        return []
    found = await cloud.ask(CheckRoom(cloud.project, tuple(need for _, need in needs), dict(counts)))
    return [(first_paths[each.quota] if each.quota else needs[each.index][0], each.text) for each in found]
