"""Flavors. All are public. Their extra specs are what placement enforces: traits, and metadata of aggregates."""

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
from ringstead.api.core.lists import listing, ordered
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.types import (
    FlavorRecord,
)
from scheduler.service.flavors import SetFlavor
from scheduler.service.images import CreateFlavor, DeleteFlavor, ListFlavors

_TRAIT: Final = "trait:"
_AGGREGATE: Final = "aggregate_instance_extra_specs:"
_PUBLIC: Final = "os-flavor-access:is_public"
_EPHEMERAL: Final = "OS-FLV-EXT-DATA:ephemeral"
_SORT_KEYS: Final = {"flavorid": "id", "memory_mb": "ram", "root_gb": "disk"}

routes = Routes(f"{PREFIX}/flavors")


def extra_specs(required: Iterable[str], forbidden: Iterable[str], tags: Iterable[str]) -> dict[str, str]:
    """What a host must have, in Nova's words."""
    specs = {_TRAIT + name: "required" for name in required} | {_TRAIT + name: "forbidden" for name in forbidden}
    return specs | {_AGGREGATE + key: value for key, _, value in (tag.partition("=") for tag in tags)}


def _specs(flavor: FlavorRecord) -> dict[str, str]:
    return extra_specs(flavor.required_traits, flavor.forbidden_traits, flavor.required_tags)


def _view(call: Call, flavor: FlavorRecord) -> Json:
    return {
        "id": flavor.id,
        "name": flavor.name,
        "ram": flavor.memory_mib,
        "vcpus": flavor.vcpus,
        "disk": gibibytes(flavor.disk_bytes),
        "swap": 0 if at_least(call, 75) else "",
        "rxtx_factor": 1.0,
        _EPHEMERAL: 0,
        _PUBLIC: True,
        "OS-FLV-DISABLED:disabled": False,
        "links": links(call, f"flavors/{flavor.id}"),
        **since(call, 55, description=flavor.description or None),
        **since(call, 61, extra_specs=_specs(flavor)),
    }


async def _find(call: Call) -> FlavorRecord:
    for flavor in await call.ask(ListFlavors()):
        if flavor.id == call.path("flavor"):
            return flavor
    raise ApiError(404, f"there is no flavor {call.path('flavor')!r}")


@routes.get("/detail", Rule.READER)
async def _list_details(call: Call) -> Json:
    query = call.query
    public = query.text("is_public", "none").lower() == "none" or query.flag("is_public")
    ram, disk = query.integer("minRam", 0), query.integer("minDisk", 0)
    views = [_view(call, flavor) for flavor in await call.ask(ListFlavors()) if public]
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
    fixed = {"swap": 0, "rxtx_factor": 1, _EPHEMERAL: 0, _PUBLIC: True}
    body.only("id", "name", "ram", "vcpus", "disk", *offered(call, body, description=55), **fixed)
    wanted = CreateFlavor(
        body.text("name"),
        body.integer("ram"),
        body.integer("vcpus"),
        body.integer("disk") * GIB,
        id=body.text("id", ""),
        description=body.text("description", ""),
    )
    return {"flavor": _view(call, await call.ask(wanted))}


@routes.put("/{flavor}", Rule.ADMIN, since=(2, 55))
async def _update(call: Call) -> Json:
    description = (await call.body("flavor")).only("description").text("description", "")
    return {"flavor": _view(call, await call.ask(SetFlavor((await _find(call)).id, description)))}


@routes.delete("/{flavor}", Rule.ADMIN, 202)
async def _delete(call: Call) -> None:
    await call.ask(DeleteFlavor((await _find(call)).id))


async def _change_specs(call: Call, specs: Mapping[str, str | None]) -> None:
    traits, metadata = {}, {}
    for key, value in specs.items():
        if key.startswith(_TRAIT) and value in ("required", "forbidden", None):
            traits[key.removeprefix(_TRAIT)] = None if value is None else value == "required"
        elif key.startswith(_AGGREGATE) and "=" not in key:
            metadata[key.removeprefix(_AGGREGATE)] = value
        else:
            known = f"{_TRAIT}NAME=required or forbidden, and {_AGGREGATE}KEY=VALUE"
            raise ApiError(400, f"the extra spec {key}={value} is not supported; there are {known}")
    await call.ask(SetFlavor((await _find(call)).id, traits=traits, aggregate_metadata=metadata))


@routes.get("/{flavor}/os-extra_specs", Rule.READER)
async def _list_specs(call: Call) -> Json:
    return {"extra_specs": _specs(await _find(call))}


@routes.post("/{flavor}/os-extra_specs", Rule.ADMIN)
async def _set_specs(call: Call) -> Json:
    specs = (await call.body()).only("extra_specs").text_map("extra_specs")
    await _change_specs(call, specs)
    return {"extra_specs": specs}


@routes.get("/{flavor}/os-extra_specs/{key}", Rule.READER)
async def _show_spec(call: Call) -> Json:
    key, specs = call.path("key"), _specs(await _find(call))
    if key not in specs:
        raise ApiError(404, f"the flavor has no extra spec {key!r}")
    return {key: specs[key]}


@routes.put("/{flavor}/os-extra_specs/{key}", Rule.ADMIN)
async def _set_spec(call: Call) -> Json:
    key = call.path("key")
    spec = {key: (await call.body()).only(key).text(key)}
    await _change_specs(call, spec)
    return spec


@routes.delete("/{flavor}/os-extra_specs/{key}", Rule.ADMIN)
async def _delete_spec(call: Call) -> None:
    await _change_specs(call, dict.fromkeys(await _show_spec(call)))
