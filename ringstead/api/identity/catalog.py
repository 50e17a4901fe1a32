"""Reading the catalog: the cluster's own services, which follow from the settings, and then the stored ones."""

from __future__ import annotations

from typing import Final, NamedTuple

from old_imports import renamed_in
from proxy.identity import catalog as stored
from ringstead.api.core.call import Call, Json
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import collection, entity, own_login

__getattr__ = renamed_in(__name__)
routes = Routes()
_ANY_PROJECT: Final = "$(project_id)s"
_NO_ENTRIES: Final = stored.Catalog()


class Service(NamedTuple):
    """`name` is that of the OpenStack service whose API it is: some clients look for it."""

    type: str
    name: str
    url: str
    yields: bool = False
    """An operator's own service of this type replaces it, such as a real Heat."""


def _services(call: Call) -> list[Service]:
    """gophercloud adds the version to the URLs of image, network, load-balancer and key-manager, and to no other."""
    project = _ANY_PROJECT
    cloud = [
        Service("compute", "nova", f"{call.url}/compute/v2.1"),
        Service("volumev3", "cinderv3", f"{call.url}/volume/v3/{project}"),
        Service("block-storage", "cinder", f"{call.url}/volume/v3/{project}"),
        Service("image", "glance", f"{call.url}/image"),
        Service("network", "neutron", f"{call.url}/network"),
        Service("placement", "placement", f"{call.url}/placement"),
        Service("load-balancer", "octavia", f"{call.url}/balancer"),
        Service("key-manager", "barbican", f"{call.url}/keymanager"),
        Service("orchestration", "heat", f"{call.url}/orchestration/v1/{project}", yields=True),
        Service("alarming", "aodh", f"{call.url}/alarming", yields=True),
        Service("metric", "gnocchi", f"{call.url}/alarming", yields=True),
        Service("database", "trove", f"{call.url}/database/v1.0/{project}", yields=True),
        Service("baremetal", "ironic", f"{call.url}/baremetal", yields=True),
    ]
    return [
        Service("identity", "keystone", f"{call.url}/identity"),
        Service("object-store", "swift", f"{call.backend.store_url(call.request)}/v1/AUTH_{project}"),
        *(cloud if call.backend.has_cloud() else ()),
    ]


def built_in(call: Call) -> stored.BuiltIn:
    """What stored entries must leave alone."""
    return stored.BuiltIn(call.backend.config.region, frozenset(one.type for one in _services(call) if not one.yields))


def own_types(call: Call) -> set[str]:
    """Return the types of the cluster's own services. They are also their IDs."""
    return {one.type for one in _services(call)}


def _whole(call: Call, entries: stored.Catalog) -> stored.Catalog:
    """The cluster's own entries, and then the stored ones.

    Its own services have one URL for all interfaces, because clients differ in which they ask for by default.
    """
    region = call.backend.config.region
    own = [one for one in _services(call) if not (one.yields and _is_replaced(one, entries, region))]
    endpoints = (
        stored.Endpoint(f"{one.type}-{kind}", one.type, kind, one.url, region)
        for one in own
        for kind in stored.INTERFACES
    )
    return stored.Catalog(
        {**{one.type: stored.Service(one.type, one.type, one.name) for one in own}, **entries.services},
        {**{one.id: one for one in endpoints}, **entries.endpoints},
        {region: stored.Region(region), **entries.regions},
    )


def _is_replaced(own: Service, entries: stored.Catalog, region: str) -> bool:
    """A service without endpoints counts too: while the operator adds the first, its name and type must be unique."""
    for service in entries.services.values():
        if service.enabled and service.type == own.type:
            regions = {one.region_id or region for one in entries.endpoints.values() if one.service_id == service.id}
            if not regions or region in regions:
                return True
    return False


async def _current(call: Call) -> stored.Catalog:
    return _whole(call, (await call.backend.identity.registry(fresh=True)).catalog)


def catalog(call: Call, project: str, user_id: str = "", entries: stored.Catalog = _NO_ENTRIES) -> list[Json]:
    """Return the catalog as a token for that project has it. Without a project, the endpoints that need one are left out."""
    whole = _whole(call, entries)
    shown: dict[str, Json] = {
        one.id: {"id": one.id, "type": one.type, "name": one.name, "endpoints": []}
        for one in whole.services.values()
        if one.enabled
    }
    for one in whole.endpoints.values():
        if one.enabled and one.service_id in shown and (url := one.url_for(project, user_id)):
            shown[one.service_id]["endpoints"].append({"id": one.id, **_place(one), "url": url})
    return list(shown.values())


def _place(endpoint: stored.Endpoint) -> Json:
    region = endpoint.region_id or None
    return {"interface": endpoint.interface, "region": region, "region_id": region}


def shown_service(call: Call, one: stored.Service) -> Json:
    return entity(
        call,
        "services",
        one.id,
        one.attributes,
        type=one.type,
        name=one.name,
        description=one.description,
        enabled=one.enabled,
    )


def shown_endpoint(call: Call, one: stored.Endpoint) -> Json:
    optional = {name: text for name, text in (("name", one.name), ("description", one.description)) if text}
    fields = {"service_id": one.service_id, "url": one.url, "enabled": one.enabled}
    return entity(call, "endpoints", one.id, one.attributes, **_place(one), **fields, **optional)


def shown_region(call: Call, one: stored.Region) -> Json:
    return entity(
        call,
        "regions",
        one.id,
        one.attributes,
        description=one.description,
        parent_region_id=one.parent_region_id or None,
    )


def _may_pass(call: Call, entry: object, *filters: str) -> bool:
    """The catalog is small, and needs no index. It is enough to render only the entries that a list may have."""
    query = call.request.query_params
    return all(name not in query or getattr(entry, name) in query.getlist(name) for name in filters)


@routes.get("/v3/auth/catalog", Rule.READER)
async def own_catalog(call: Call) -> Json:
    project, registry = (await own_login(call)).token.project, await call.backend.identity.registry()
    return collection(call, "catalog", catalog(call, project, call.user.full_name, registry.catalog))


@routes.get("/v3/services", Rule.READER)
async def list_services(call: Call) -> Json:
    found = (await _current(call)).services.values()
    shown = (shown_service(call, one) for one in found if _may_pass(call, one, "type", "name"))
    return collection(call, "services", shown, "type", "name")


@routes.get("/v3/services/{service}", Rule.READER)
async def show_service(call: Call) -> Json:
    return {"service": shown_service(call, (await _current(call)).service(call.path("service")))}


@routes.get("/v3/endpoints", Rule.READER)
async def list_endpoints(call: Call) -> Json:
    found = (await _current(call)).endpoints.values()
    shown = (shown_endpoint(call, one) for one in found if _may_pass(call, one, "service_id"))
    return collection(call, "endpoints", shown, "interface", "service_id", "region_id")


@routes.get("/v3/endpoints/{endpoint}", Rule.READER)
async def show_endpoint(call: Call) -> Json:
    return {"endpoint": shown_endpoint(call, (await _current(call)).endpoint(call.path("endpoint")))}


@routes.get("/v3/regions", Rule.READER)
async def list_regions(call: Call) -> Json:
    shown = (shown_region(call, one) for one in (await _current(call)).regions.values())
    return collection(call, "regions", shown, "parent_region_id")


@routes.get("/v3/regions/{region}", Rule.READER)
async def show_region(call: Call) -> Json:
    return {"region": shown_region(call, (await _current(call)).region(call.path("region")))}
