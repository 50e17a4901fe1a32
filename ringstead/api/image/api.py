"""The Image API, and the documents by which clients discover it. python-glanceclient builds its model from the schemas."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.image import images
from ringstead.api.image.document import READ_ONLY, WRITABLE

VERSION: Final = "v2.7"
"""The one that has `os_hidden` and `os_hash_value`."""

routes = Routes()


@routes.get("/", Rule.PUBLIC, 300)
@routes.get("/versions", Rule.PUBLIC)
async def versions(call: Call) -> Json:
    """One."""
    links = [{"rel": "self", "href": f"{call.url}/image/v2/"}]
    return {"versions": [{"id": VERSION, "status": "CURRENT", "links": links}]}


@routes.get("/v2/schemas/image", Rule.READER)
async def image_schema(call: Call) -> Json:
    """What is no field is a property."""
    fields = {
        name: {"type": ["null", kind], "readOnly": name in READ_ONLY} for name, kind in (WRITABLE | READ_ONLY).items()
    }
    return {"name": "image", "properties": fields, "additionalProperties": {"type": "string"}}


@routes.get("/v2/schemas/images", Rule.READER)
async def images_schema(call: Call) -> Json:
    """Of a page."""
    links = {name: {"type": "string"} for name in ("first", "next", "schema")}
    return {"name": "images", "properties": {"images": {"type": "array", "items": await image_schema(call)}, **links}}


@routes.get("/v2/info/import", Rule.READER)
async def import_methods(call: Call) -> Json:
    """None, so clients upload the file. The controller fetches no URLs for projects."""
    return {"import-methods": {"description": "Import methods available.", "type": "array", "value": []}}


@routes.get("/v2/metadefs/namespaces", Rule.READER)
async def namespaces(call: Call) -> Json:
    """There is no catalog of suggested properties. Horizon's launch dialog asks for it."""
    return {"namespaces": [], "first": "/v2/metadefs/namespaces"}


API: Final = Api("image", [routes, images.routes], quota_status=413)
