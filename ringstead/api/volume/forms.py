"""What requests about volumes and about snapshots have in common."""

from __future__ import annotations

import ast
from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    PAGING,
)
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import filtered, listing, ordered
from scheduler.lifecycle.labels import Labels
from scheduler.lifecycle.volume_operations import Notes

NOTES: Final = ("name", "description", "display_name", "display_description", "metadata")


def notes_of(body: Fields) -> Notes:
    """Name, description and metadata, as far as they are given. Metadata replace all that were there."""

    def text(name: str) -> str | None:
        return next((body.text(key, "") for key in (name, f"display_{name}") if key in body), None)

    labels = Labels(metadata=body.text_map("metadata"), clear_metadata=body.values.get("metadata") is not None)
    return Notes(text("name"), text("description"), labels)


def new_notes(body: Fields) -> Notes:
    """The same for something new, which needs no name."""
    notes = notes_of(body)
    return replace(notes, name=notes.name or "")


def listed(call: Call, name: str, views: list[Json], *filters: str) -> Json:
    """One page, by default the newest first. A filter that is not understood is refused."""
    call.query.only(*filters, *PAGING, "metadata", "all_tenants", "project_id")
    wanted = _metadata_filter(call.query)
    views = [
        view for view in filtered(call, views, *{*filters} - {"bootable"}) if wanted.items() <= view["metadata"].items()
    ]
    if "bootable" in call.query:
        views = [view for view in views if (view["bootable"] == "true") == call.query.flag("bootable")]
    views.sort(key=lambda view: (view["created_at"], view["id"]), reverse=True)
    return listing(call, name, ordered(call, views, "desc", {"display_name": "name"}))


def _metadata_filter(query: Fields) -> dict[str, str]:
    """Clients write it as a Python literal."""
    try:
        return Fields({"metadata": ast.literal_eval(query.text("metadata", "{}", chars_max=1024))}).text_map("metadata")
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        raise query.wrong("metadata", "must be written like {'key': 'value'}") from None
