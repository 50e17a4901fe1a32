"""The preview under the form of a new server or volume: where it would go, and how full the project's quota would be."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ringstead.api.console.frame.view import Block, Facts, Meter, Notice
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.messages import short_message
from scheduler.answers.servers import Preview
from scheduler.errors import ServiceError
from scheduler.formats.public_names import zone_label
from scheduler.requests.base import Request
from scheduler.requests.projects import ShowQuota

_OBSTACLES_SHOWN: Final = 5
_UNITS: Final = {"memory_mib": ("memory", 1 << 20), "disk_bytes": ("disk", 1), "vcpus": ("vCPUs", 0)}


async def placement(visit: Visit, operation: Request[Preview], needs: Mapping[str, int]) -> list[Block]:
    """`needs` is what it adds to the project's usage, by the names of the quota's fields."""
    try:
        found = await visit.ask(operation)
    except ServiceError as error:
        return [Notice("It can't be created like this", "warn", [short_message(str(error))])]
    meters = await _quota_meters(visit, needs)
    obstacles = [*found.obstacles[:_OBSTACLES_SHOWN], "And others." if found.obstacles[_OBSTACLES_SHOWN:] else ""]
    if any(meter.share > 1 for meter in meters.values()):
        notice = Notice("It exceeds the project's quota", "bad")
    elif not found.zone:
        notice = Notice("There is no room for it", "bad", obstacles)
    else:
        where = (f"on {found.place} " if found.place else "") + f"in zone {zone_label(found.zone)}"
        others = "There is room elsewhere too, so the final place may differ." if found.has_alternatives else ""
        notice = Notice(f"It fits {where}", "good", [others, *obstacles])
    return [notice, Facts("", meters)] if meters else [notice]


async def _quota_meters(visit: Visit, needs: Mapping[str, int]) -> dict[str, Meter]:
    found, meters = await visit.ask(ShowQuota(visit.project)), {}
    for name, more in needs.items():
        used, limit = getattr(found.usage, name) + more, getattr(found.quota, name)
        label, unit_bytes = _UNITS.get(name, (name, 0))
        if limit is not None and more:
            text = " of ".join(size_text(one * unit_bytes) if unit_bytes else str(one) for one in (used, limit))
            meters[f"Quota of {label}"] = Meter(used / limit if limit else used + 1, text)
    return meters
