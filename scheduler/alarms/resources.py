"""A server as a resource of Gnocchi's type `instance`, which is what the query of a group alarm sees. Pure."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from scheduler.records.types import ServerRecord

GROUP_KEY: Final = "metering.server_group"
FIELDS: Final = (
    *("server_group", "id", "original_resource_id", "display_name", "flavor_name", "image_ref"),
    *("type", "project_id", "user_id", "started_at", "ended_at", "metadata.*"),
)


def as_resource(server: ServerRecord) -> dict[str, Any]:
    """Return the server's fields under Gnocchi's names, with `metadata.KEY` for each key of its metadata."""
    return {
        "server_group": server.metadata.get(GROUP_KEY),
        "id": server.id,
        "original_resource_id": server.id,
        "display_name": server.display_name or server.name,
        "flavor_name": server.flavor,
        "image_ref": server.image_id or None,
        "type": "instance",
        "project_id": server.project,
        "user_id": server.creator or None,
        "started_at": datetime.fromtimestamp(server.created_s, UTC).isoformat(),
        "ended_at": None,
        **{f"metadata.{key}": value for key, value in server.metadata.items()},
    }
