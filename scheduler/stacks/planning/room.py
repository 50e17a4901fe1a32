"""Whether the project's quotas and the cloud's hosts have room for all that a plan adds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from scheduler.requests.servers import CheckRoom
from scheduler.stacks.resource_type import Cloud, Demand


async def shortages(cloud: Cloud, demands: Mapping[str, Demand]) -> list[tuple[str, str]]:
    """Ask the cloud whether all demands fit together. `demands` is by the paths of resources.

    Returns a resource's path and a sentence for each quota or other cause that stands in the way.
    """
    needs = []
    need_paths = []
    counts: Counter[str] = Counter()
    first_paths: dict[str, str] = {}
    for path, demand in demands.items():
        for need in demand.needs:
            needs.append(need)
            need_paths.append(path)
        for quota, count in demand.counts.items():
            if count > 0:
                counts[quota] += count
                first_paths.setdefault(quota, path)
    if not needs and not counts:
        return []
    found = await cloud.ask(CheckRoom(cloud.project, tuple(needs), dict(counts)))
    return [(first_paths[each.quota] if each.quota else need_paths[each.index], each.text) for each in found]
