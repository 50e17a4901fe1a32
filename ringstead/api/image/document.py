"""An image as Glance writes it, and the way back to its settings. Pure.

Glance mixes an image's own fields and its owner's properties in one object. A JSON patch is applied to the writable part of
that object, which is then read like the body of a new image, so both have the same checks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Json, time_z
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead_common.messages import short
from scheduler.lifecycle.images.image_catalog import VALUE_CHARACTERS_MAX, ImageSettings
from scheduler.records.types import Firmware, ImageRecord, ImageState, Sharing, Transfer, Visibility
from scheduler.transactions.display_names import displayed

WRITABLE: Final = {
    **dict.fromkeys(("name", "owner", "visibility", "disk_format", "container_format"), "string"),
    **dict.fromkeys(("protected", "os_hidden"), "boolean"),
    **dict.fromkeys(("min_disk", "min_ram"), "integer"),
    "tags": "array",
}
"""With their types in JSON Schema."""
READ_ONLY: Final = {
    **dict.fromkeys(("id", "status", "created_at", "updated_at", "self", "file", "schema"), "string"),
    **dict.fromkeys(("checksum", "os_hash_algo", "os_hash_value", "direct_url", "stores"), "string"),
    **dict.fromkeys(("size", "virtual_size"), "integer"),
    "locations": "array",
}
VISIBILITIES: Final = ("public", "private", "shared", "community")
RESERVED: Final = "os_glance"
"""Properties whose names begin so are the service's."""
STORE: Final = "ringstead"
"""Glance reports the progress of an import as names of stores."""
_OPERATIONS: Final = ("add", "replace", "remove")
_STATUS: Final = {
    ImageState.QUEUED: "queued",
    ImageState.SAVING: "saving",
    ImageState.READY: "active",
    ImageState.ERROR: "killed",
}
_WHILE_QUEUED: Final = {
    Transfer.NONE: "queued",
    Transfer.SAVING: "saving",
    Transfer.IMPORTING: "importing",
    Transfer.STAGED: "uploading",
}


def status_of(image: ImageRecord) -> str:
    """The status in Glance's words."""
    if image.state is ImageState.QUEUED:
        return _WHILE_QUEUED[image.transfer]
    return "deactivated" if image.is_deactivated else _STATUS[image.state]


def _import_progress(image: ImageRecord) -> Json:
    status = status_of(image)
    if status == "importing":
        return {"os_glance_importing_to_stores": STORE, "os_glance_failed_import": ""}
    if status == "queued" and image.fault:
        return {"os_glance_importing_to_stores": "", "os_glance_failed_import": STORE, "ringstead:problem": image.fault}
    return {}


def document_of(image: ImageRecord) -> Json:
    """Format, size and checksums are those of the file that a download gives."""
    file, status = image.as_uploaded, status_of(image)
    ready = status in ("active", "deactivated", "uploading")
    return _writable(image) | {
        **_import_progress(image),
        # Glance would verify it. Clients that manage all properties leave those with `os_` alone.
        **({"os_signature_verified": "false"} if "img_signature" in image.properties else {}),
        "id": image.id,
        "name": displayed(image) or None,
        "owner": image.project or None,
        "status": status,
        "disk_format": file.format or None,
        "size": file.size_bytes if ready else None,
        "virtual_size": image.disk_bytes if ready else None,
        "checksum": file.checksum or None,
        "os_hash_algo": "sha512" if image.upload_sha512 else None,
        "os_hash_value": image.upload_sha512 or None,
        "created_at": time_z(image.created_s),
        "updated_at": time_z(image.updated_s or image.created_s),
        "self": f"/v2/images/{image.id}",
        "file": f"/v2/images/{image.id}/file",
        "schema": "/v2/schemas/image",
    }


def _writable(image: ImageRecord | ImageSettings) -> Json:
    is_shared = image.visibility is Visibility.PRIVATE and image.sharing is not Sharing.NONE
    return {
        **{key: value for key, value in image.properties.items() if key not in READ_ONLY and key not in WRITABLE},
        "name": image.name,
        "visibility": image.sharing.value if is_shared else image.visibility.value,
        "disk_format": image.upload_format,
        "container_format": "bare",
        "protected": image.protected,
        "os_hidden": image.hidden,
        "min_disk": image.min_disk_bytes >> 30,
        "min_ram": image.min_ram_mib,
        "tags": list(image.tags),
    }


def settings_of(values: Mapping[str, object]) -> ImageSettings:
    """Check the body of a new image, or a patched one, and return its settings. Raises ApiError."""
    if fixed := READ_ONLY.keys() & values.keys():
        raise ApiError(403, f"attribute {min(fixed)} is read-only; leave it out")
    body = Fields(values)
    body.choice("container_format", ("bare",), "bare")
    properties = {key: body.text(key, chars_max=VALUE_CHARACTERS_MAX) for key in values if key not in WRITABLE}
    visibility = body.choice("visibility", VISIBILITIES, "shared")
    return ImageSettings(
        name=body.text("name", ""),
        visibility=Visibility.PUBLIC if visibility == "public" else Visibility.PRIVATE,
        sharing=Sharing.NONE if visibility in ("public", "private") else Sharing(visibility),
        owner=body.text("owner", ""),
        upload_format=body.text("disk_format", ""),
        firmware=_firmware(properties),
        protected=body.flag("protected", False),
        hidden=body.flag("os_hidden", False),
        min_disk_bytes=body.integer("min_disk", 0) << 30,
        min_ram_mib=body.integer("min_ram", 0),
        tags=body.texts("tags"),
        properties=properties,
    )


def refuse_reserved(names: Iterable[str]) -> None:
    """Raise ApiError if one of these property names is reserved for the service."""
    if reserved := next((name for name in names if name.startswith(RESERVED)), None):
        raise ApiError(403, f"attribute {short(reserved, 255)} is reserved; leave it out")


def _firmware(properties: Mapping[str, str]) -> Firmware:
    if properties.get("os_secure_boot") == "required":
        return Firmware.SECURE_BOOT
    return Firmware(Fields(properties).choice("hw_firmware_type", ("bios", "uefi"), ""))


def patched(before: ImageSettings, steps: Sequence[Fields]) -> ImageSettings:
    """Return the settings after a JSON patch. Raises ApiError.

    Firmware that was detected stays unless the patch changes its properties.
    """
    values = _writable(before) | {"owner": before.owner}
    for step in steps:
        _apply(values, step)
    after = settings_of(values)
    same = all(before.properties.get(key) == values.get(key) for key in ("hw_firmware_type", "os_secure_boot"))
    return replace(after, firmware=before.firmware) if same else after


def modern_step(step: Fields) -> Fields:
    """A step of the v2.0 media type, `{"add": PATH}`, as RFC 6902 writes it. Raises ApiError."""
    named = [each for each in _OPERATIONS if each in step]
    if len(named) != 1:
        raise ApiError(400, f"each step of this patch needs exactly one of {', '.join(_OPERATIONS)}")
    return Fields({**step.values, "op": named[0], "path": step.values[named[0]]}, "patch")


def _apply(values: Json, step: Fields) -> None:
    """Apply one step of a patch to an image's writable attributes. Raises ApiError.

    The library jsonpatch would save nothing here. A path names one attribute, so a step is one assignment or deletion. All
    the rest is Glance's rules, each with its own status.
    """
    operation, path = step.choice("op", _OPERATIONS), step.text("path", chars_max=1024)
    if not path.startswith("/") or "/" in path[1:]:
        raise step.wrong("path", "must name one attribute, like /name")
    key = path[1:].replace("~1", "/").replace("~0", "~")
    refuse_reserved([key])
    if key in READ_ONLY or (operation == "remove" and key in WRITABLE):
        raise ApiError(403, f"attribute {key} can't be {'removed' if operation == 'remove' else 'changed'}")
    if operation != "add" and key not in values:
        raise ApiError(409, f"the image has no property {key!r}")
    if operation == "remove":
        del values[key]
    elif key in ("visibility", "owner") and step.values.get("value") in (None, ""):
        raise step.wrong("value", f"of {key} must not be empty")
    elif "value" in step:
        values[key] = step.values["value"]
    else:
        raise step.wrong("value", "is required")
