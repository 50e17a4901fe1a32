"""The Image API v2, after Glance's api-ref. It has no microversions."""

from __future__ import annotations

import re

from ringstead.api.image.api import API
from tests.ringstead.api.answers.shapes import TIME_Z, URL, UUID, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour

FILE = "application/octet-stream"
PATH = re.compile(r"/v2/images\S*")
NUMBER = re.compile(r"\d+")
IMAGE = {
    "id": UUID,
    "name": str | None,
    "owner": str | None,
    "status": ("queued", "saving", "uploading", "importing", "active", "deactivated", "killed"),
    "visibility": ("public", "community", "shared", "private"),
    "disk_format": str | None,
    "container_format": str | None,
    "size": int | None,
    "virtual_size": int | None,
    "checksum": str | None,
    "os_hash_algo": str | None,
    "os_hash_value": str | None,
    "os_hidden": bool,
    "protected": bool,
    "min_disk": int,
    "min_ram": int,
    "tags": [str],
    "created_at": TIME_Z,
    "updated_at": TIME_Z,
    "self": PATH,
    "file": PATH,
    "schema": "/v2/schemas/image",
    "os_distro": optional(str),
}
"""The last is the one property that the tour sets."""
MEMBER = {
    "image_id": UUID,
    "member_id": str,
    "status": ("pending", "accepted", "rejected"),
    "created_at": TIME_Z,
    "updated_at": TIME_Z,
    "schema": "/v2/schemas/member",
}
VERSIONS = {
    "versions": [
        {"id": re.compile(r"v2\.\d+"), "status": ("CURRENT", "SUPPORTED"), "links": [{"rel": "self", "href": URL}]}
    ]
}
LINKS = [{"rel": str, "href": str}]
FIELDS = {name: dict for name in IMAGE if name != "os_distro"} | {str: dict}
IMAGE_SCHEMA = {"name": "image", "properties": FIELDS, "additionalProperties": {"type": "string"}, "links": LINKS}
MEMBER_SCHEMA = {"name": "member", "properties": dict.fromkeys(MEMBER, dict)}
IMAGES_FIELDS = {"images": {"type": "array", "items": IMAGE_SCHEMA}, "first": dict, "next": dict, "schema": dict}
MEMBERS_FIELDS = {"members": {"type": "array", "items": MEMBER_SCHEMA}, "schema": dict}
ONE = "/v2/images/{image}"
ANSWERS = {
    "GET /": Answer(300, VERSIONS),
    "GET /versions": Answer(200, VERSIONS),
    "GET /v2/schemas/image": Answer(200, IMAGE_SCHEMA),
    "GET /v2/schemas/images": Answer(200, {"name": "images", "properties": IMAGES_FIELDS, "links": LINKS}),
    "GET /v2/schemas/member": Answer(200, MEMBER_SCHEMA),
    "GET /v2/schemas/members": Answer(200, {"name": "members", "properties": MEMBERS_FIELDS, "links": LINKS}),
    "GET /v2/info/import": Answer(200, {"import-methods": {"description": str, "type": "array", "value": [str]}}),
    "GET /v2/metadefs/namespaces": Answer(
        200, {"namespaces": [dict], "first": str, "schema": "/v2/schemas/metadefs/namespaces"}
    ),
    "GET /v2/images": Answer(
        200, {"images": [IMAGE], "first": PATH, "next": optional(PATH), "schema": "/v2/schemas/images"}
    ),
    "POST /v2/images": Answer(201, IMAGE, {"location": URL, "openstack-image-import-methods": str}),
    f"GET {ONE}": Answer(200, IMAGE),
    f"GET {ONE}/tasks": Answer(200, {"tasks": [dict]}),
    f"PATCH {ONE}": Answer(200, IMAGE),
    f"PATCH {ONE} json": Answer(415, dict, {"accept-patch": re.compile(".*v2.1-json-patch.*")}),
    f"DELETE {ONE}": Answer(204),
    f"POST {ONE}/actions/deactivate": Answer(204),
    f"POST {ONE}/actions/reactivate": Answer(204),
    f"PUT {ONE}/tags/{{tag}}": Answer(204),
    f"DELETE {ONE}/tags/{{tag}}": Answer(204),
    f"PUT {ONE}/file": Answer(204),
    f"PUT {ONE}/file json": Answer(415, dict),
    f"GET {ONE}/file": Answer(200, object, {"content-md5": str, "content-length": NUMBER}, media_type=FILE),
    f"GET {ONE}/file empty": Answer(204),
    f"GET {ONE}/file part": Answer(
        206, object, {"content-range": "bytes 1-2/4", "content-length": "2"}, media_type=FILE
    ),
    f"GET {ONE}/file beyond": Answer(416, dict),
    f"PUT {ONE}/stage": Answer(204),
    f"POST {ONE}/import": Answer(202),
    f"GET {ONE}/members": Answer(200, {"members": [MEMBER], "schema": "/v2/schemas/members"}),
    f"POST {ONE}/members": Answer(200, MEMBER),
    f"GET {ONE}/members/{{member_id}}": Answer(200, MEMBER),
    f"PUT {ONE}/members/{{member_id}}": Answer(200, MEMBER),
    f"DELETE {ONE}/members/{{member_id}}": Answer(204),
}


async def tour(on: Tour) -> None:
    """One image is uploaded and shared, another staged and imported."""
    bob, call = await on.api.user("other", "bob"), on.call
    file = {"content": b"disk", "headers": {"content-type": FILE}}
    new = {"name": "one", "disk_format": "raw", "container_format": "bare", "os_distro": "debian"}
    on.ids |= {"image": (await call("POST /v2/images", new))["id"], "tag": "old", "member_id": "other"}
    await call(f"GET {ONE}/file empty")
    await call(f"PUT {ONE}/file json", {})
    await call(f"PUT {ONE}/file", **file)
    await call(f"GET {ONE}/file part", headers={"range": "bytes=1-2"})
    await call(f"GET {ONE}/file beyond", headers={"range": "bytes=4-"})
    rename = [{"op": "replace", "path": "/name", "value": "two"}]
    await call(f"PATCH {ONE} json", rename)
    await call(f"PATCH {ONE}", rename, headers={"content-type": "application/openstack-images-v2.1-json-patch"})
    await call(f"PUT {ONE}/tags/{{tag}}")
    await call(f"POST {ONE}/members", {"member": "other"})
    await call(f"PUT {ONE}/members/{{member_id}}", {"status": "accepted"}, client=bob)
    for route in ANSWERS:
        if route.startswith("GET") and route not in on.called:
            await call(route)
    await call("GET /v2/images", params={"limit": 1}, admin=True)
    await call(f"POST {ONE}/actions/deactivate")
    await call(f"GET {ONE}")
    await call(f"POST {ONE}/actions/reactivate")
    for part in ("/members/{member_id}", "/tags/{tag}", ""):
        await call(f"DELETE {ONE}{part}")

    on.ids["image"] = (await call("POST /v2/images", {"disk_format": "raw"}))["id"]
    await call(f"PUT {ONE}/stage", **file)
    await call(f"GET {ONE}")
    await call(f"POST {ONE}/import", {"method": {"name": "glance-direct"}})


REFERENCE = Reference(API, ANSWERS, tour)
