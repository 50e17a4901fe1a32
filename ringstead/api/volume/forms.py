"""What requests about volumes, snapshots and backups have in common."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json, Version
from ringstead.api.core.cloud import (
    PAGING,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import PAGE_ITEMS_MAX, filtered, ordered, page
from ringstead.api.core.routes import dotted
from ringstead_common.messages import short
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.volumes.volume_operations import Notes

NOTES: Final = ("name", "description", "display_name", "display_description", "metadata")
FILTERS: Final[Mapping[str, tuple[str, ...]]] = {
    "volume": (
        "id", "name", "description", "status", "size", "availability_zone", "user_id", "bootable", "metadata",
        "glance_metadata", "group_id", "migration_status",
    ),
    "snapshot": ("id", "name", "description", "status", "volume_id", "availability_zone", "metadata"),
    "backup": ("id", "name", "description", "status", "volume_id"),
    "attachment": ("volume_id", "instance_id", "status", "attach_status"),
    "message": ("resource_uuid", "resource_type", "event_id", "request_id", "message_level"),
}  # fmt: skip
"""What each list can be filtered by."""
_NOT_TEXT: Final = ("bootable", "metadata", "glance_metadata")
_SORT_ALIASES: Final = {"display_name": "name", "display_description": "description", "volume_size": "size"}


def notes_of(body: Fields) -> Notes:
    """Name, description and metadata, as far as they are given. Metadata replace all that were there."""

    def text(name: str) -> str | None:
        return next((body.text(key, "") for key in (name, f"display_{name}") if key in body), None)

    labels = Labels(metadata=body.text_map("metadata"), clear_metadata=body.values.get("metadata") is not None)
    return Notes(text("name"), text("description"), labels)


def new_notes(body: Fields) -> Notes:
    """Read the notes like `notes_of`, for something new, which needs no name."""
    notes = notes_of(body)
    return replace(notes, name=notes.name or "")


async def reset_or_deletion(call: Call) -> str | None:
    """The action on a snapshot or backup: the status of `os-reset_status`, or None for `os-force_delete`."""
    body = await call.body()
    if (name := ", ".join(body.values)) not in ("os-reset_status", "os-force_delete"):
        raise ApiError(400, f"the action {short(name)!r} is not supported; there are os-reset_status, os-force_delete")
    return body.part(name).only("status").text("status").lower() if name == "os-reset_status" else None


def since(call: Call, minor: int, **fields: object) -> Json:
    """Return these fields from microversion 3.`minor` on, and none before."""
    return fields if call.version >= (3, minor) else {}


def require_version(call: Call, fields: Fields, version: Version, *names: str) -> None:
    """Refuse these fields below the microversion that added them."""
    for name in names:
        if fields.values.get(name) is not None and call.version < version:
            raise fields.wrong(name, f"needs microversion {dotted(version)} or later")


def links(call: Call, collection: str, item_id: str) -> list[Json]:
    """The bookmark has no version."""
    return [
        {"rel": "self", "href": f"{call.url}/volume/v3/{collection}/{item_id}"},
        {"rel": "bookmark", "href": f"{call.url}/volume/{collection}/{item_id}"},
    ]


def listed(call: Call, name: str, views: list[Json], filters: tuple[str, ...], shown: tuple[str, ...] = ()) -> Json:
    """One page, by default the newest first, with the fields `shown` or else all. An unknown filter is refused.

    Fields whose names begin with an underscore are only for filters.
    """
    query = call.query
    inexact = [f"{key}~" for key in filters if key not in _NOT_TEXT] if call.version >= (3, 34) else []
    aliases = ("display_name",) if "name" in filters else ()
    query.only(*filters, *inexact, *aliases, *PAGING, "all_tenants", "project_id", "with_count")
    require_version(call, query, (3, 45), "with_count")
    if (marker := query.text("marker", "")) and all(view["id"] != marker for view in views):
        raise ApiError(404, f"the marker {short(marker)!r} is not one of the {name}; start again without it")
    views = _matching(call, views, filters, inexact)
    views.sort(key=lambda view: (view.get("created_at", ""), view["id"]), reverse=True)
    found = paged(call, name, ordered(call, views, "desc", _SORT_ALIASES))
    found[name] = [{key: view[key] for key in shown or view if not key.startswith("_")} for view in found[name]]
    return found | ({"count": len(views)} if query.flag("with_count", False) else {})


def _matching(call: Call, views: list[Json], filters: tuple[str, ...], inexact: list[str]) -> list[Json]:
    query = call.query
    if not any(key in query for key in (*filters, *inexact, "display_name")):
        return views
    rows: list[Json] = [
        {"display_name": view.get("name"), "_view": view} | {key: view.get(key, view.get(f"_{key}")) for key in filters}
        for view in views
    ]
    rows = filtered(call, rows, "display_name", *(key for key in filters if key not in _NOT_TEXT))
    for key in (key for key in inexact if key in query):
        part = query.text(key).casefold()
        rows = [row for row in rows if part in str(row[key.removesuffix("~")] or "").casefold()]
    for key in (key for key in ("metadata", "glance_metadata") if key in query):
        wanted = _metadata_filter(query, key)
        rows = [row for row in rows if wanted.items() <= row[key].items()]
    if "bootable" in query:
        rows = [row for row in rows if (row["bootable"] == "true") == query.flag("bootable")]
    return [row["_view"] for row in rows]


def paged(call: Call, name: str, items: list[Json]) -> Json:
    """Return one page of the items.

    As in Cinder, a full page links to the next one even if that is empty, and `limit=0` gives nothing.
    """
    limit = min(call.query.integer("limit", PAGE_ITEMS_MAX), PAGE_ITEMS_MAX)
    found = page(call, items).items[:limit]
    if not found or len(found) < limit:
        return {name: found}
    url = call.request.url.remove_query_params("offset").include_query_params(marker=found[-1]["id"])
    return {name: found, f"{name}_links": [{"rel": "next", "href": f"{call.url}{url.path}?{url.query}"}]}


def _metadata_filter(query: Fields, name: str) -> dict[str, str]:
    """Clients write it as a Python literal."""
    try:
        return Fields({name: ast.literal_eval(query.text(name, chars_max=1024))}).text_map(name)
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        raise query.wrong(name, "must be written like {'key': 'value'}") from None
