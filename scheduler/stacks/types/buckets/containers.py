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
    for_s3 = False
    purge_property = "PurgeOnDelete"
    reveals_properties = True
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
        """Check that the name is one that Swift takes. Raises BadProperty."""
        name = properties["name"]
        if not isinstance(name, str):
            return
        if "/" in name or not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
            raise BadProperty(f"a name has at most {NAME_BYTES_MAX} bytes, and no `/` or control characters", "name")

    def settings(self, key: str, properties: Values, name: str) -> Values:
        """Return the Swift headers that the property `key` decides, with their names in lower case."""
        if key.endswith("-Meta"):
            headers = {}
            for item, value in (properties[key] or {}).items():
                if value is not None:
                    header = f"{key}-{item}".encode().lower().decode()  # as bytes, so that only ASCII letters change
                    headers[header] = str(value)
            return headers
        if key.startswith("X-"):
            return {key.lower(): properties[key]}
        return {}

    def describe(self, name: str, project: str, details: BucketDetails) -> Values:
        """Return the container's attributes under Heat's names: its URLs, totals and headers."""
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
