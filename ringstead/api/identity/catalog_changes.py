"""Creating, changing and deleting the catalog's entries for services that run elsewhere."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from proxy.identity.attributes import with_changes
from proxy.identity.catalog import INTERFACES, Catalog, Endpoint, Region, Service
from proxy.identity.registry import Registry
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.catalog import built_in, own_types, shown_endpoint, shown_region, shown_service
from ringstead.api.identity.forms import LONG_TEXT_CHARS_MAX, common_fields, entity_body, unchanged

routes = Routes("/v3")
_COMMON: Final = ("name", "description", "enabled")


async def _change(call: Call, change: Callable[[Catalog], Catalog]) -> Catalog:
    identity = call.backend.identity

    def changed(registry: Registry) -> Registry:
        catalog = change(registry.catalog)
        identity.require_format_3("changes to the catalog")
        return replace(registry, catalog=catalog)

    return (await identity.change_registry(changed)).catalog


def _new_id(call: Call) -> str:
    return call.backend.identity.random_bytes(16).hex()


def _refuse_built_in(call: Call, key: str) -> str:
    """The ID of a service or an endpoint, unless it is one of the cluster's own."""
    kind, _, interface = key.rpartition("-")
    if (kind if interface in INTERFACES else key) in own_types(call):
        raise ApiError(403, f"{key} is built in and follows from the settings; it can't be changed")
    return key


def _given(fields: Fields, *names: str) -> dict[str, Any]:
    """Return those of the named texts that the body has, with `description` and `enabled`. null clears a text."""
    texts = {name: fields.text(name, "", chars_max=LONG_TEXT_CHARS_MAX) for name in names if name in fields}
    return common_fields(fields) | texts


@routes.post("/services", Rule.ADMIN, 201)
async def create_service(call: Call) -> Json:
    fields, extra = await entity_body(call, "service", "type", *_COMMON)
    service = with_changes(Service(_new_id(call), fields.text("type")), _given(fields, "name") | extra)
    await _change(call, lambda old: old.with_service(service, built_in(call)))
    return {"service": shown_service(call, service)}


@routes.patch("/services/{service}", Rule.ADMIN)
async def update_service(call: Call) -> Json:
    key = _refuse_built_in(call, call.path("service"))
    fields, extra = await entity_body(call, "service", "type", *_COMMON, id=key)
    changes = _given(fields, "type", "name") | extra
    catalog = await _change(call, lambda old: old.with_service(with_changes(old.service(key), changes), built_in(call)))
    return {"service": shown_service(call, catalog.service(key))}


@routes.delete("/services/{service}", Rule.ADMIN, 204)
async def delete_service(call: Call) -> None:
    key = _refuse_built_in(call, call.path("service"))
    await _change(call, lambda old: old.without_service(key))


async def _save_endpoint(call: Call, key: str, *, is_new: bool) -> Json:
    texts = ("service_id", "interface", "url", "region_id")
    fields, extra = await entity_body(call, "endpoint", *texts, "region", *_COMMON, id=key)
    if not isinstance(fields.values.get("enabled"), bool | None):  # Keystone takes text for the other entities
        raise fields.wrong("enabled", "must be true or false, without quotes")
    changes, own = _given(fields, *texts, "name") | extra, built_in(call)
    _refuse_built_in(call, changes.get("service_id", ""))
    # As in Keystone, the older field `region` creates the region that it names.
    region = "" if changes.get("region_id") else fields.text("region", "")
    if region or (fields.values.get("region") == "" and "region_id" not in changes):
        changes["region_id"] = region
    new = Endpoint(key, fields.text("service_id"), fields.text("interface"), "") if is_new else None

    def change(catalog: Catalog) -> Catalog:
        if region not in ("", own.region, *catalog.regions):
            catalog = catalog.with_region(Region(region), own)
        return catalog.with_endpoint(with_changes(new or catalog.endpoint(key), changes), own)

    return {"endpoint": shown_endpoint(call, (await _change(call, change)).endpoint(key))}


@routes.post("/endpoints", Rule.ADMIN, 201)
async def create_endpoint(call: Call) -> Json:
    return await _save_endpoint(call, _new_id(call), is_new=True)


@routes.patch("/endpoints/{endpoint}", Rule.ADMIN)
async def update_endpoint(call: Call) -> Json:
    return await _save_endpoint(call, _refuse_built_in(call, call.path("endpoint")), is_new=False)


@routes.delete("/endpoints/{endpoint}", Rule.ADMIN, 204)
async def delete_endpoint(call: Call) -> None:
    key = _refuse_built_in(call, call.path("endpoint"))
    await _change(call, lambda old: old.without_endpoint(key))


async def _region_fields(call: Call) -> tuple[Fields, dict[str, Any]]:
    """The body and its changes. Clients send `enabled`, which regions don't have."""
    fields, extra = await entity_body(call, "region", "id", "description", "parent_region_id", enabled=True)
    return fields, {
        name: value for name, value in _given(fields, "parent_region_id").items() if name != "enabled"
    } | extra


def _stored_region_id(call: Call) -> str:
    if (key := call.path("region")) == built_in(call).region:
        raise ApiError(403, f"region {key} is built in and follows from the settings; it can't be changed")
    return key


@routes.post("/regions", Rule.ADMIN, 201)
@routes.put("/regions/{region}", Rule.ADMIN, 201)
async def create_region(call: Call) -> Json:
    fields, details = await _region_fields(call)
    key = call.path("region") if call.request.method == "PUT" else fields.text("id", "") or _new_id(call)
    if fields.text("id", "") not in ("", key):
        raise fields.wrong("id", "differs from the ID in the path")
    region = with_changes(Region(key), details)

    def add(catalog: Catalog) -> Catalog:
        if key in (built_in(call).region, *catalog.regions):
            raise ApiError(409, f"there is a region {key} already")
        return catalog.with_region(region, built_in(call))

    await _change(call, add)
    return {"region": shown_region(call, region)}


@routes.patch("/regions/{region}", Rule.ADMIN)
async def update_region(call: Call) -> Json:
    key, (fields, changes) = _stored_region_id(call), await _region_fields(call)
    unchanged(fields, id=key)
    catalog = await _change(call, lambda old: old.with_region(with_changes(old.region(key), changes), built_in(call)))
    return {"region": shown_region(call, catalog.region(key))}


@routes.delete("/regions/{region}", Rule.ADMIN, 204)
async def delete_region(call: Call) -> None:
    key = _stored_region_id(call)
    await _change(call, lambda old: old.without_region(key))
