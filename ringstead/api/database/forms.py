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
    """Return Trove's `links` for the resource at this path below the caller's project."""
    return [{"rel": "self", "href": f"{call.url}/database/v1.0/{quote(call.project, '')}/{quote(path)}"}]


def time_of(time_s: float) -> str:
    """Write a time in UTC as `2026-12-17T00:00:00`. gophercloud rejects a zone here."""
    return time_z(time_s)[:-1]


def paged(call: Call, name: str, items: list[Json], key: str = "id") -> Json:
    """Return the page of a list that the query asks for, with the link to the next page under two names.

    python-troveclient looks for it in `links`, and gophercloud in `NAME_links`.
    """
    page = listing(call, name, items, key)
    if f"{name}_links" in page:
        page["links"] = page[f"{name}_links"]
    return page


async def find_instance(call: Call, instance_id: str = "") -> DatabaseDetails:
    """Return the instance of this ID, by default the path's, or raise ApiError with 404.

    Administrators find it in any project.
    """
    instance_id = instance_id or call.path("instance")
    found = await call.ask(ListDatabases(searched_project(call), instance_id))
    if not found:
        raise ApiError(404, f"there is no database instance with the ID {short(instance_id)!r}")
    return found[0]
