"""Chassis: groups of nodes, with a description."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from ringstead.api.baremetal.forms import COMMON, Field, Form, created, links, text, uuid
from ringstead.api.baremetal.nodes import listed_nodes
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.infrastructure.machines import ChassisRecord
from scheduler.requests.machine_parts import CreateChassis, DeleteChassis, EditChassis, ListChassis

routes = Routes("/v1/chassis")
FORM: Final = Form("chassis", {**COMMON, "description": Field(1, text), "nodes": Field()}, ("uuid", "description"))


def _document(call: Call, record: ChassisRecord) -> Json:
    """Return a chassis with the fields of all microversions."""
    return FORM.document(call, record, {**record.attributes, "nodes": links(call, f"chassis/{record.id}/nodes")})


async def _find(call: Call) -> ChassisRecord:
    """Return the chassis that the request's path names. Raises ApiError."""
    chassis_id = uuid(Fields(call.request.path_params), "chassis")
    found = await call.ask(ListChassis(chassis_id))
    if not found:
        raise ApiError(404, f"there is no chassis {call.path('chassis')!r}")
    return found[0]


@routes.get("", Rule.ADMIN)
@routes.get("/", Rule.ADMIN)
@routes.get("/detail", Rule.ADMIN)
async def list_chassis(call: Call) -> Json:
    records = await call.ask(ListChassis())
    return FORM.listed(call, [_document(call, record) for record in records])


@routes.post("", Rule.ADMIN, 201)
async def create_chassis(call: Call) -> Response:
    chosen, given = FORM.given(call, await call.body())
    record = await call.ask(CreateChassis(given, chosen))
    return created(FORM.shown(call, _document(call, record)))


@routes.get("/{chassis}", Rule.ADMIN)
async def show_chassis(call: Call) -> Json:
    record = await _find(call)
    return FORM.shown(call, _document(call, record))


@routes.patch("/{chassis}", Rule.ADMIN)
async def patch_chassis(call: Call) -> Json:
    record = await _find(call)
    patch = await call.json()

    def edit(attributes: Json) -> Json:
        return FORM.patched(call, patch, FORM.completed(attributes))

    record = await call.ask(EditChassis(record.id, edit))
    return FORM.shown(call, _document(call, record))


@routes.delete("/{chassis}", Rule.ADMIN, 204)
async def delete_chassis(call: Call) -> None:
    record = await _find(call)
    await call.ask(DeleteChassis(record.id))


@routes.get("/{chassis}/nodes", Rule.ADMIN)
@routes.get("/{chassis}/nodes/detail", Rule.ADMIN)
async def list_chassis_nodes(call: Call) -> Json:
    record = await _find(call)
    return await listed_nodes(call, record.id)
