"""Heat's type for a Swift container."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote, urlsplit

from scheduler.answers.buckets import BucketDetails
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.types.buckets.base import BucketType

NAME_BYTES_MAX: Final = 256


class Container(BucketType):
    """A Swift container. `get_resource` gives its name."""

    name = "OS::Swift::Container"
    for_s3, purge_property, reveals_properties = False, "PurgeOnDelete", True
    properties = {
        "name": Property("string", "Its name, which the project must not have yet."),
        "X-Container-Read": Property("string", "Who may read, such as `.r:*` for everybody.", on_change="update"),
        "X-Container-Write": Property("string", "Who may write.", on_change="update"),
        "X-Container-Meta": Property("map", "The container's metadata.", on_change="update"),
        "X-Account-Meta": Property(
            "map", "Metadata for the project's account. It is never removed.", on_change="update", secret=True
        ),
        "PurgeOnDelete": Property("boolean", "Delete its objects with it.", default=False, on_change="update"),
    }
    attributes = {
        "DomainName": "The host in its URL.",
        "WebsiteURL": "Its URL.",
        "RootURL": "The account's URL.",
        "ObjectCount": "The number of objects.",
        "BytesUsed": "Their size.",
        "HeadContainer": "Its totals and metadata as headers, without secrets.",
    }
    changes_attributes = dict.fromkeys(properties, ("ObjectCount", "BytesUsed", "HeadContainer"))

    def validate(self, properties: Values) -> None:
        name = properties["name"]
        if isinstance(name, str) and ("/" in name or not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX):
            raise BadProperty(f"a name has at most {NAME_BYTES_MAX} bytes, and no `/` or control characters", "name")

    def settings(self, key: str, properties: Values, name: str) -> Values:
        if key.endswith("-Meta"):
            items = (properties[key] or {}).items()
            return {f"{key}-{item}".encode().lower().decode(): str(value) for item, value in items if value is not None}
        return {key.lower(): properties[key]} if key.startswith("X-") else {}

    def describe(self, name: str, project: str, details: BucketDetails) -> Values:
        root = f"{details.endpoint}/v1/AUTH_{quote(project)}"
        totals = {
            "x-container-object-count": str(details.object_count),
            "x-container-bytes-used": str(details.size_bytes),
        }
        return {
            "DomainName": urlsplit(root).hostname,
            "WebsiteURL": f"{root}/{quote(name)}",
            "RootURL": root,
            "ObjectCount": details.object_count,
            "BytesUsed": details.size_bytes,
            "HeadContainer": details.headers | totals,
        }


TYPES: Final = (Container(),)
