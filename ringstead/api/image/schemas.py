"""The JSON schemas of images and members. python-glanceclient builds its models and its options from them. Pure."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Json
from ringstead.api.core.fields import TEXT_CHARS_MAX
from ringstead.api.image.document import READ_ONLY, VISIBILITIES, WRITABLE
from scheduler.images.receive import FORMATS
from scheduler.service.image.image_members import STATUSES

_TEXT: Final = {"type": "string"}
_UUID: Final = {**_TEXT, "pattern": "^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$"}
_NULLABLE: Final = (
    "name", "owner", "disk_format", "container_format", "size", "virtual_size", "checksum", "os_hash_algo", "os_hash_value",
)  # fmt: skip
_DETAILS: Final[dict[str, Json]] = {
    "id": {**_UUID, "readOnly": False},
    "name": {"maxLength": TEXT_CHARS_MAX},
    "owner": {"maxLength": TEXT_CHARS_MAX},
    "status": {"enum": ["queued", "saving", "uploading", "importing", "active", "deactivated", "killed"]},
    "visibility": {"enum": VISIBILITIES},
    "disk_format": {"enum": [None, *FORMATS]},
    "container_format": {"enum": [None, "bare"]},
    "tags": {"items": {**_TEXT, "maxLength": TEXT_CHARS_MAX}},
    "locations": {"items": {"type": "object"}},
}


def _links(**relations: str) -> list[Json]:
    return [{"rel": relation, "href": f"{{{field}}}"} for relation, field in relations.items()]


def _field(name: str, kind: str) -> Json:
    types = ["null", kind] if name in _NULLABLE else kind
    return {"type": types, "readOnly": name in READ_ONLY, **_DETAILS.get(name, {})}


IMAGE_SCHEMA: Final[Json] = {
    "name": "image",
    "properties": {name: _field(name, kind) for name, kind in (WRITABLE | READ_ONLY).items()},
    "additionalProperties": _TEXT,
    "links": _links(self="self", enclosure="file", describedby="schema"),
}
IMAGES_SCHEMA: Final[Json] = {
    "name": "images",
    "properties": {"images": {"type": "array", "items": IMAGE_SCHEMA}, "first": _TEXT, "next": _TEXT, "schema": _TEXT},
    "links": _links(first="first", next="next", describedby="schema"),
}
MEMBER_SCHEMA: Final[Json] = {
    "name": "member",
    "properties": {
        **dict.fromkeys(("member_id", "created_at", "updated_at"), _TEXT),
        "image_id": _UUID,
        "status": {**_TEXT, "enum": STATUSES},
        "schema": {**_TEXT, "readOnly": True},
    },
}
MEMBERS_SCHEMA: Final[Json] = {
    "name": "members",
    "properties": {"members": {"type": "array", "items": MEMBER_SCHEMA}, "schema": _TEXT},
    "links": _links(describedby="schema"),
}
