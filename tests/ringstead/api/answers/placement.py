"""The routes of Placement that Ringstead has, from Placement's API reference."""

from ringstead.api.compute.placement import API
from tests.ringstead.api.answers.shapes import UUID, since
from tests.ringstead.api.answers.tour import Answer, Reference, Tour

LINKS = [{"rel": str, "href": str}]
PROVIDER = {
    "uuid": UUID,
    "name": str,
    "generation": int,
    "links": LINKS,
    "parent_provider_uuid": since(14, (UUID, None)),
    "root_provider_uuid": since(14, UUID),
}
INVENTORY = dict.fromkeys(("total", "reserved", "min_unit", "max_unit", "step_size"), int) | {"allocation_ratio": float}
VERSION = {"id": "v1.0", "status": "CURRENT", "min_version": "1.0", "max_version": str, "links": LINKS}
GENERATION = {"resource_provider_generation": int}
ANSWERS = {
    "GET /": Answer(200, {"versions": [VERSION]}),
    "GET /resource_providers": Answer(200, {"resource_providers": [PROVIDER]}),
    "GET /resource_providers/{host}": Answer(200, PROVIDER),
    "GET /resource_providers/{host}/inventories": Answer(200, GENERATION | {"inventories": {str: INVENTORY}}),
    "GET /resource_providers/{host}/usages": Answer(200, GENERATION | {"usages": {str: int}}),
}


async def tour(t: Tour) -> None:
    t.ids["host"] = (await t.call("GET /resource_providers", admin=True))["resource_providers"][0]["uuid"]
    for route in ANSWERS:
        await t.call(route, admin=True)


REFERENCE = Reference(API, ANSWERS, tour, error={"errors": [{"status": int, "title": str, "detail": str}]})
