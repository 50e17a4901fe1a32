"""What Trove's resources have in common: links, times and pages, and the instance that a path names."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import listing
from ringstead_common.messages import short
from scheduler.answers.databases import DatabaseDetails
from scheduler.requests.databases import ListDatabases

INSTANCE: Final = "/instances/{instance}"


def links(call: Call, path: str) -> list[Json]:
    return [{"rel": "self", "href": f"{call.url}/database/v1.0/{quote(call.project, '')}/{quote(path)}"}]


def time_of(time_s: float) -> str:
    """2026-12-17T00:00:00. gophercloud rejects a zone here."""
    return time_z(time_s)[:-1]


def paged(call: Call, name: str, items: list[Json], key: str = "id") -> Json:
    """python-troveclient looks for the next page in `links`, and gophercloud in `NAME_links`."""
    found = listing(call, name, items, key)
    return found | ({"links": found[f"{name}_links"]} if f"{name}_links" in found else {})


async def find_instance(call: Call, instance_id: str = "") -> DatabaseDetails:
    """By default the one in the path. Administrators find it in any project."""
    instance_id = instance_id or call.path("instance")
    for found in await call.ask(ListDatabases(searched_project(call), instance_id)):
        return found
    raise ApiError(404, f"there is no database instance with the ID {short(instance_id)!r}")
