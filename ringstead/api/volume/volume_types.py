"""Creating and changing volume types. The extra spec `volume_backend_name` names a tag of SRs; the others are stored."""

from __future__ import annotations

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.storage import BACKEND, DEFAULT_TYPE, find_type
from scheduler.requests.storage import DeleteVolumeType, SetVolumeType

routes = Routes("/types")


async def _changeable(call: Call) -> Json:
    found = await find_type(call, call.path("volume_type"))
    if found["id"] == DEFAULT_TYPE:
        raise ApiError(400, f"{DEFAULT_TYPE} stands for any storage, and cannot be changed or deleted")
    return found


def _split(specs: Fields) -> tuple[tuple[str, ...], dict[str, str]]:
    """The tags that extra specs name, and the other specs."""
    others = {key: specs.text(key) for key in specs.values}
    return (others.pop(BACKEND),) if BACKEND in others else (), others


async def _change_specs(call: Call, specs: Fields) -> None:
    tags, others = _split(specs)
    await call.ask(SetVolumeType((await _changeable(call))["id"], tags=tags, existing=True, extra_specs=others))


async def _shown(call: Call, type_id: str, *left_out: str) -> Json:
    found = await find_type(call, type_id)
    return {"volume_type": {key: value for key, value in found.items() if key not in ("qos_specs_id", *left_out)}}


@routes.post("", Rule.ADMIN)
async def _create(call: Call) -> Json:
    public = {"is_public": True, "os-volume-type-access:is_public": True}
    body = (await call.body("volume_type")).only("name", "description", "extra_specs", **public)
    name, (tags, specs) = body.text("name"), _split(body.part("extra_specs", required=False))
    if name == DEFAULT_TYPE:
        raise ApiError(409, f"there is a volume type {name!r} already")
    wanted = SetVolumeType(
        name, tags=tags, description=body.text("description", ""), everywhere=not tags, extra_specs=specs
    )
    return await _shown(call, (await call.ask(wanted)).id)


@routes.put("/{volume_type}", Rule.ADMIN)
async def _update(call: Call) -> Json:
    """Volumes name their type, so it cannot be renamed."""
    found = await _changeable(call)
    body = (await call.body("volume_type")).only("description", name=found["name"], is_public=True)
    description = body.text("description", found["description"] or "")
    await call.ask(SetVolumeType(found["id"], existing=True, description=description))
    return await _shown(call, found["id"], "os-volume-type-access:is_public")


@routes.delete("/{volume_type}", Rule.ADMIN, 202)
async def _delete(call: Call) -> None:
    with conflict_is_400():
        await call.ask(DeleteVolumeType((await _changeable(call))["id"]))


@routes.get("/{volume_type}/extra_specs", Rule.READER)
async def _list_specs(call: Call) -> Json:
    return {"extra_specs": (await find_type(call, call.path("volume_type")))["extra_specs"]}


@routes.post("/{volume_type}/extra_specs", Rule.ADMIN)
async def _set_specs(call: Call) -> Json:
    specs = await call.body("extra_specs")
    await _change_specs(call, specs)
    return {"extra_specs": specs.values}


@routes.get("/{volume_type}/extra_specs/{spec}", Rule.READER)
async def _show_spec(call: Call) -> Json:
    key, specs = call.path("spec"), (await _list_specs(call))["extra_specs"]
    if key not in specs:
        raise ApiError(404, f"the volume type has no extra spec {key!r}")
    return {key: specs[key]}


@routes.put("/{volume_type}/extra_specs/{spec}", Rule.ADMIN)
async def _set_spec(call: Call) -> Json:
    body = await call.body()
    if list(body.values) != [call.path("spec")]:
        raise ApiError(400, "the body must have just the key that is in the URL")
    await _change_specs(call, body)
    return await _show_spec(call)


@routes.delete("/{volume_type}/extra_specs/{spec}", Rule.ADMIN, 202)
async def _delete_spec(call: Call) -> None:
    await _show_spec(call)
    found, key = await _changeable(call), call.path("spec")
    await call.ask(SetVolumeType(found["id"], existing=True, everywhere=key == BACKEND, extra_specs={key: None}))
