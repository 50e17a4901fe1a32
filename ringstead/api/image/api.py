"""The Image API, and the documents by which clients discover it. python-glanceclient builds its model from the schemas."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.image import schemas
from scheduler.requests.images import ListImportMethods

VERSION: Final = "v2.7"
"""The one that has `os_hidden` and `os_hash_value`."""

routes = Routes()


@routes.get("/", Rule.PUBLIC, 300)
@routes.get("/versions", Rule.PUBLIC)
async def versions(call: Call) -> Json:
    """Each minor version adds to the one before, at the same URL."""
    links = [{"rel": "self", "href": f"{call.url}/image/v2/"}]
    earlier = [f"v2.{minor}" for minor in reversed(range(int(VERSION.partition(".")[2])))]
    statuses = {VERSION: "CURRENT", **dict.fromkeys(earlier, "SUPPORTED")}
    return {"versions": [{"id": name, "status": status, "links": links} for name, status in statuses.items()]}


@routes.get("/v2/schemas/image", Rule.READER)
async def image_schema(call: Call) -> Json:
    """What is no field is a property."""
    return schemas.IMAGE_SCHEMA


@routes.get("/v2/schemas/images", Rule.READER)
async def images_schema(call: Call) -> Json:
    return schemas.IMAGES_SCHEMA


@routes.get("/v2/schemas/member", Rule.READER)
async def member_schema(call: Call) -> Json:
    return schemas.MEMBER_SCHEMA


@routes.get("/v2/schemas/members", Rule.READER)
async def members_schema(call: Call) -> Json:
    return schemas.MEMBERS_SCHEMA


@routes.get("/v2/info/import", Rule.READER)
async def import_methods(call: Call) -> Json:
    """Clients look here before they import."""
    methods = await call.ask(ListImportMethods())
    return {"import-methods": {"description": "Import methods available.", "type": "array", "value": methods}}


@routes.get("/v2/metadefs/namespaces", Rule.READER)
async def namespaces(call: Call) -> Json:
    """There is no catalog of suggested properties. Horizon's launch dialog asks for it."""
    return {"namespaces": [], "first": "/v2/metadefs/namespaces", "schema": "/v2/schemas/metadefs/namespaces"}


API: Final = Api("image", [routes, *routes_beside(__name__, Routes)], quota_status=413)
