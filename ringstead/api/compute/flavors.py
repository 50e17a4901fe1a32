"""Flavors, and who may use them. Extra specs are traits, metadata of aggregates, or notes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from ringstead.api.compute.versions import PREFIX, at_least, links, offered, since
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    GIB,
    gibibytes,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import listing, ordered
from ringstead.api.core.project_grants import grant_to_project
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.types import (
    FlavorRecord,
    ServerOptions,
)
from scheduler.requests.images import CreateFlavor, DeleteFlavor, ListFlavors, SetFlavor, SetFlavorAccess

_TRAIT: Final = "trait:"
_AGGREGATE: Final = "aggregate_instance_extra_specs:"
_PUBLIC: Final = "os-flavor-access:is_public"
_EPHEMERAL: Final = "OS-FLV-EXT-DATA:ephemeral"
_SORT_KEYS: Final = {"flavorid": "id", "memory_mb": "ram", "root_gb": "disk", "ephemeral_gb": _EPHEMERAL}

routes = Routes(f"{PREFIX}/flavors")


def extra_specs(required: Iterable[str], forbidden: Iterable[str], tags: Iterable[str]) -> dict[str, str]:
    """What a host must have, in Nova's words."""
    specs = {_TRAIT + name: "required" for name in required} | {_TRAIT + name: "forbidden" for name in forbidden}
    return specs | {_AGGREGATE + key: value for key, _, value in (tag.partition("=") for tag in tags)}


def all_specs(of: FlavorRecord | ServerOptions) -> dict[str, str]:
    """The notes, and what a host must have."""
    return dict(of.extra_specs) | extra_specs(of.required_traits, of.forbidden_traits, of.required_tags)


def _view(call: Call, flavor: FlavorRecord) -> Json:
    return {
        "id": flavor.id,
        "name": flavor.name,
        "ram": flavor.memory_mib,
        "vcpus": flavor.vcpus,
        "disk": gibibytes(flavor.disk_bytes),
        "swap": flavor.swap_bytes >> 20 or (0 if at_least(call, 75) else ""),
        "rxtx_factor": 1.0,
        _EPHEMERAL: gibibytes(flavor.ephemeral_bytes),
        _PUBLIC: not flavor.private,
        "OS-FLV-DISABLED:disabled": False,
        "links": links(call, f"flavors/{flavor.id}"),
        **since(call, 55, description=flavor.description or None),
        **since(call, 61, extra_specs=all_specs(flavor)),
    }


async def _find(call: Call) -> FlavorRecord:
    for flavor in await call.ask(ListFlavors(call.path("flavor"))):
        return flavor
    raise ApiError(404, f"there is no flavor {call.path('flavor')!r}")


@routes.get("/detail", Rule.READER)
async def _list_details(call: Call) -> Json:
    query = call.query
    flavors = await call.ask(ListFlavors())
    if call.admin and query.text("is_public", "").lower() != "none":  # as in Nova, others' choice has no effect
        public = query.flag("is_public", True)
        flavors = tuple(each for each in flavors if (each.is_offered_to(call.project) if public else each.private))
    ram, disk = query.integer("minRam", 0), query.integer("minDisk", 0)
    views = [_view(call, flavor) for flavor in flavors]
    views = [view for view in views if view["ram"] >= ram and view["disk"] >= disk]
    return listing(call, "flavors", ordered(call, views, aliases=_SORT_KEYS))


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    found, keys = await _list_details(call), ("id", "name", "links", "description")
    return found | {"flavors": [{key: view[key] for key in keys if key in view} for view in found["flavors"]]}


@routes.get("/{flavor}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"flavor": _view(call, await _find(call))}


@routes.post("", Rule.ADMIN)
async def _create(call: Call) -> Json:
    body = await call.body("flavor")
    fixed = {"rxtx_factor": 1}
    as_text = [name for name, value in fixed.items() if body.values.get(name) in (str(value), str(float(value)))]
    sizes = ("ram", "vcpus", "disk", "swap", _EPHEMERAL)
    body.only("id", "name", *sizes, _PUBLIC, *as_text, *offered(call, body, description=55), **fixed)
    key = body.values.get("id")
    wanted = CreateFlavor(
        body.text("name"),
        body.integer("ram"),
        body.integer("vcpus"),
        body.integer("disk") * GIB,
        id=str(key) if isinstance(key, int) else body.text("id", ""),
        private=not body.flag(_PUBLIC, True),
        description=body.text("description", ""),
        ephemeral_bytes=body.integer(_EPHEMERAL, 0) * GIB,
        swap_bytes=body.integer("swap", 0) << 20,
    )
    return {"flavor": _view(call, await call.ask(wanted))}


@routes.put("/{flavor}", Rule.ADMIN, since=(2, 55))
async def _update(call: Call) -> Json:
    description = (await call.body("flavor")).only("description").text("description", "")
    return {"flavor": _view(call, await call.ask(SetFlavor((await _find(call)).id, description)))}


@routes.delete("/{flavor}", Rule.ADMIN, 202)
async def _delete(call: Call) -> None:
    await call.ask(DeleteFlavor((await _find(call)).id))


def _access(flavor: FlavorRecord) -> Json:
    return {"flavor_access": [{"flavor_id": flavor.id, "tenant_id": project} for project in flavor.projects]}


@routes.get("/{flavor}/os-flavor-access", Rule.ADMIN)
async def _list_access(call: Call) -> Json:
    flavor = await _find(call)
    if not flavor.private:
        raise ApiError(404, f"flavor {flavor.name} is public, so it has no access list")
    return _access(flavor)


@routes.post("/{flavor}/action", Rule.ADMIN)
async def _change_access(call: Call) -> Json:
    flavor, body = await _find(call), await call.body()
    if list(body.values) not in (["addTenantAccess"], ["removeTenantAccess"]):
        raise ApiError(400, "the action must be one of addTenantAccess, removeTenantAccess")
    (action,) = body.values
    project = body.part(action).only("tenant").text("tenant")
    withdraw = SetFlavorAccess(flavor.id, project, offered=False)
    if action == "removeTenantAccess":
        return _access(await call.ask(withdraw))
    return _access(await grant_to_project(call, project, SetFlavorAccess(flavor.id, project, offered=True), withdraw))


def _as_texts(specs: Fields) -> dict[str, str]:
    """Nova stores a number as its text."""
    return {key: str(value) if type(value) in (int, float) else specs.text(key) for key, value in specs.values.items()}


async def _change_specs(call: Call, specs: Mapping[str, str | None]) -> None:
    traits, metadata, notes = {}, {}, {}
    for key, value in specs.items():
        if key.startswith(_TRAIT) and value in ("required", "forbidden", None):
            traits[key.removeprefix(_TRAIT)] = None if value is None else value == "required"
        elif key.startswith(_AGGREGATE) and "=" not in key:
            metadata[key.removeprefix(_AGGREGATE)] = value
        else:
            notes[key] = value
    await call.ask(SetFlavor((await _find(call)).id, traits=traits, aggregate_metadata=metadata, extra_specs=notes))


@routes.get("/{flavor}/os-extra_specs", Rule.READER)
async def _list_specs(call: Call) -> Json:
    return {"extra_specs": all_specs(await _find(call))}


@routes.post("/{flavor}/os-extra_specs", Rule.ADMIN)
async def _set_specs(call: Call) -> Json:
    specs = _as_texts((await call.body()).only("extra_specs").part("extra_specs"))
    await _change_specs(call, specs)
    return {"extra_specs": specs}


@routes.get("/{flavor}/os-extra_specs/{key}", Rule.READER)
async def _show_spec(call: Call) -> Json:
    key, specs = call.path("key"), all_specs(await _find(call))
    if key not in specs:
        raise ApiError(404, f"the flavor has no extra spec {key!r}")
    return {key: specs[key]}


@routes.put("/{flavor}/os-extra_specs/{key}", Rule.ADMIN)
async def _set_spec(call: Call) -> Json:
    key = call.path("key")
    spec = _as_texts((await call.body()).only(key))
    if not spec:
        raise ApiError(400, f"the body must have the value of {key!r}")
    await _change_specs(call, spec)
    return spec


@routes.delete("/{flavor}/os-extra_specs/{key}", Rule.ADMIN)
async def _delete_spec(call: Call) -> None:
    await _change_specs(call, dict.fromkeys(await _show_spec(call)))
