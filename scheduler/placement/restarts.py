"""New hosts for the servers of lost ones. Unlike an evacuation, it keeps the given order and moves no healthy server."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from scheduler.errors import NoValidHost, RequestError
from scheduler.placement.draft import Draft, units_of
from scheduler.placement.inventory import Inventory
from scheduler.placement.moves import MovePlan, PlacedServer
from scheduler.placement.settings import PlacementSettings


def plan_restarts(
    inventory: Inventory, servers: Iterable[PlacedServer], lost: Collection[str], settings: PlacementSettings, seed: int
) -> MovePlan:
    """One wave. An affinity group has the turn of its first member."""
    draft, stranded = Draft(inventory, settings, seed), dict[str, str]()
    for unit in units_of(servers):
        try:
            draft.suppose(unit, draft.find(unit, lost), frees=False)
        except (NoValidHost, RequestError) as error:
            stranded |= {server.request.server_id: str(error) for server in unit}
    return MovePlan((tuple(draft.moves),), stranded)
