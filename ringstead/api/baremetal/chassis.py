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
    return FORM.document(call, record, {**record.attributes, "nodes": links(call, f"chassis/{record.id}/nodes")})


async def _find(call: Call) -> ChassisRecord:
    for found in await call.ask(ListChassis(uuid(Fields(call.request.path_params), "chassis"))):
        return found
    raise ApiError(404, f"there is no chassis {call.path('chassis')!r}")


@routes.get("", Rule.ADMIN)
@routes.get("/", Rule.ADMIN)
@routes.get("/detail", Rule.ADMIN)
async def list_chassis(call: Call) -> Json:
    return FORM.listed(call, [_document(call, each) for each in await call.ask(ListChassis())])


@routes.post("", Rule.ADMIN, 201)
async def create_chassis(call: Call) -> Response:
    chosen, given = FORM.given(call, await call.body())
    return created(FORM.shown(call, _document(call, await call.ask(CreateChassis(given, chosen)))))


@routes.get("/{chassis}", Rule.ADMIN)
async def show_chassis(call: Call) -> Json:
    return FORM.shown(call, _document(call, await _find(call)))


@routes.patch("/{chassis}", Rule.ADMIN)
async def patch_chassis(call: Call) -> Json:
    record, patch = await _find(call), await call.json()
    record = await call.ask(EditChassis(record.id, lambda old: FORM.patched(call, patch, FORM.completed(old))))
    return FORM.shown(call, _document(call, record))


@routes.delete("/{chassis}", Rule.ADMIN, 204)
async def delete_chassis(call: Call) -> None:
    await call.ask(DeleteChassis((await _find(call)).id))


@routes.get("/{chassis}/nodes", Rule.ADMIN)
@routes.get("/{chassis}/nodes/detail", Rule.ADMIN)
async def list_chassis_nodes(call: Call) -> Json:
    return await listed_nodes(call, (await _find(call)).id)
