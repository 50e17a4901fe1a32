"""Version documents, and the catalog of services. It follows from the settings, so it can't be edited."""

from __future__ import annotations

from typing import Final, NamedTuple
from urllib.parse import quote

from ringstead.api.core.call import Call, Json
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import collection, entity, one_of

routes = Routes()
_INTERFACES: Final = ("public", "internal", "admin")
"""All have the same URL. Clients differ in which they ask for by default."""
_ANY_PROJECT: Final = "$(project_id)s"


class Service(NamedTuple):
    """`name` is that of the OpenStack service whose API it is: some clients look for it."""

    type: str
    name: str
    url: str


def _services(call: Call, project: str = _ANY_PROJECT) -> list[Service]:
    """gophercloud adds the version to the URLs of image, network, load-balancer and key-manager, and to no other."""
    cloud = [
        Service("compute", "nova", f"{call.url}/compute/v2.1"),
        Service("volumev3", "cinderv3", f"{call.url}/volume/v3/{project}"),
        Service("block-storage", "cinder", f"{call.url}/volume/v3/{project}"),
        Service("image", "glance", f"{call.url}/image"),
        Service("network", "neutron", f"{call.url}/network"),
        Service("placement", "placement", f"{call.url}/placement"),
        Service("load-balancer", "octavia", f"{call.url}/balancer"),
        Service("key-manager", "barbican", f"{call.url}/keymanager"),
    ]
    return [
        Service("identity", "keystone", f"{call.url}/identity"),
        Service("object-store", "swift", f"{call.backend.store_url(call.request)}/v1/AUTH_{project}"),
        *(cloud if call.backend.cloud is not None else ()),
    ]


def _endpoints(call: Call, service: Service) -> list[Json]:
    region = call.backend.config.region
    return [
        {"id": f"{service.type}-{kind}", "interface": kind, "region": region, "region_id": region, "url": service.url}
        for kind in _INTERFACES
    ]


def catalog(call: Call, project: str) -> list[Json]:
    """As a token for that project has it."""
    return [
        {"id": service.type, "type": service.type, "name": service.name, "endpoints": _endpoints(call, service)}
        for service in _services(call, quote(project))
    ]


@routes.get("/v3", Rule.PUBLIC)
@routes.get("/v3/", Rule.PUBLIC)
async def version(call: Call) -> Json:
    links = [{"rel": "self", "href": f"{call.url}/identity/v3/"}]
    media_types = [{"base": "application/json", "type": "application/vnd.openstack.identity-v3+json"}]
    release = {"id": "v3.14", "status": "stable", "updated": "2020-04-07T00:00:00Z"}
    return {"version": release | {"links": links, "media-types": media_types}}


@routes.get("", Rule.PUBLIC, 300)
async def versions(call: Call) -> Json:
    return {"versions": {"values": [(await version(call))["version"]]}}


@routes.get("/v3/auth/catalog", Rule.READER)
async def own_catalog(call: Call) -> Json:
    return collection(call, "catalog", catalog(call, call.project))


@routes.get("/v3/services", Rule.READER)
async def list_services(call: Call) -> Json:
    shown = (entity(call, "services", one.type, type=one.type, name=one.name, enabled=True) for one in _services(call))
    return collection(call, "services", shown, "type", "name")


@routes.get("/v3/services/{service}", Rule.READER)
async def show_service(call: Call) -> Json:
    return one_of((await list_services(call))["services"], call.path("service"), "service")


@routes.get("/v3/endpoints", Rule.READER)
async def list_endpoints(call: Call) -> Json:
    shown = (
        entity(call, "endpoints", one["id"], **one, service_id=service.type, enabled=True)
        for service in _services(call)
        for one in _endpoints(call, service)
    )
    return collection(call, "endpoints", shown, "interface", "service_id", "region_id")


@routes.get("/v3/endpoints/{endpoint}", Rule.READER)
async def show_endpoint(call: Call) -> Json:
    return one_of((await list_endpoints(call))["endpoints"], call.path("endpoint"), "endpoint")


@routes.get("/v3/regions", Rule.READER)
async def list_regions(call: Call) -> Json:
    region = entity(call, "regions", call.backend.config.region, description="", parent_region_id=None)
    return collection(call, "regions", [region], "parent_region_id")


@routes.get("/v3/regions/{region}", Rule.READER)
async def show_region(call: Call) -> Json:
    return one_of((await list_regions(call))["regions"], call.path("region"), "region")
