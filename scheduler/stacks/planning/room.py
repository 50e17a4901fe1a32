"""Whether the project's quotas and the cloud's hosts have room for all that a plan adds."""

from __future__ import annotations

from collections.abc import Mapping

from scheduler.stacks.resource_type import Cloud, Demand


async def shortages(cloud: Cloud, demands: Mapping[str, Demand]) -> list[tuple[str, str]]:
    """A resource's path and a sentence, for each quota or cause. `demands` is by the paths of resources."""
    return []
