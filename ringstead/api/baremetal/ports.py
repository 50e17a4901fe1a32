"""Ports, which are a machine's NICs, and VIFs, which are ports of the Network API."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ringstead.api.baremetal.forms import COMMON, Field, Form, created, mapping, text, uuid, uuid_or_none
from ringstead.api.baremetal.node_form import NODE
from ringstead.api.baremetal.nodes import find_node
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import references
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from scheduler.networks.addresses import parse_mac
from scheduler.records.infrastructure.machines import MachinePortRecord
from scheduler.requests.machine_parts import (
    AttachMachineVif,
    CreateMachinePort,
    DeleteMachinePort,
    DetachMachineVif,
    EditMachinePort,
    ListMachinePorts,
)
from scheduler.requests.machines import ShowMachine
from scheduler.service.machine.ports import VIF

routes = Routes()
PORT: Final = "/v1/ports/{machine_port}"
FORM: Final = Form(
    "ports",
    {
        **COMMON,
        "address": Field(1, Fields.text),
        "node_uuid": Field(1, uuid),
        "internal_info": Field(18, default={}),
        "local_link_connection": Field(19, mapping, {}),
        "pxe_enabled": Field(19, lambda fields, name: fields.flag(name, True), True),
        "portgroup_uuid": Field(24),
        "physical_network": Field(34, text),
        "is_smartnic": Field(53, default=False),
    },
    ("uuid", "address"),
)


def _document(call: Call, port: MachinePortRecord) -> Json:
    internal = {"tenant_vif_port_id": port.attributes[VIF]} if VIF in port.attributes else {}
    own = {"address": port.mac, "node_uuid": port.machine_id, "internal_info": internal}
    return FORM.document(call, port, {**port.attributes, **own})


async def _find(call: Call) -> MachinePortRecord:
    for found in await call.ask(ListMachinePorts(id=uuid(Fields(call.request.path_params), "machine_port"))):
        return found
    raise ApiError(404, f"there is no port {call.path('machine_port')!r}")


async def vifs_of(call: Call, machine_id: str) -> list[str]:
    return [each.attributes[VIF] for each in await call.ask(ListMachinePorts(machine_id)) if VIF in each.attributes]


@routes.get("/v1/ports", Rule.ADMIN)
@routes.get("/v1/ports/", Rule.ADMIN)
@routes.get("/v1/ports/detail", Rule.ADMIN)
@routes.get(f"{NODE}/ports", Rule.ADMIN)
@routes.get(f"{NODE}/ports/detail", Rule.ADMIN)
async def list_ports(call: Call) -> Json:
    query = call.query
    node = call.request.path_params.get("machine") or query.text("node", query.text("node_uuid", ""))
    ports = await call.ask(ListMachinePorts(node and (await call.ask(ShowMachine(node))).record.id))
    mac = query.text("address", "") and parse_mac(query.text("address"))
    found = [_document(call, each) for each in ports if mac in ("", each.mac)]
    return FORM.listed(call, found, "node", "node_uuid", "address")


@routes.post("/v1/ports", Rule.ADMIN, 201)
async def create_port(call: Call) -> Response:
    chosen, given = FORM.given(call, await call.body(), "node_uuid", "address")
    machine_id, mac = given.pop("node_uuid"), given.pop("address")
    with references():
        port = await call.ask(CreateMachinePort(machine_id, mac, given, chosen))
    return created(FORM.shown(call, _document(call, port)))


@routes.get(PORT, Rule.ADMIN)
async def show_port(call: Call) -> Json:
    return FORM.shown(call, _document(call, await _find(call)))


@routes.patch(PORT, Rule.ADMIN)
async def patch_port(call: Call) -> Json:
    port, patch = await _find(call), await call.json()

    def edit(old: MachinePortRecord) -> MachinePortRecord:
        changes = FORM.patched(call, patch, _document(call, old))
        machine_id, mac = changes.pop("node_uuid", old.machine_id), changes.pop("address", old.mac)
        return replace(old, machine_id=machine_id, mac=mac, attributes={**old.attributes, **changes})

    with references():
        return FORM.shown(call, _document(call, await call.ask(EditMachinePort(port.id, edit))))


@routes.delete(PORT, Rule.ADMIN, 204)
async def delete_port(call: Call) -> None:
    await call.ask(DeleteMachinePort((await _find(call)).id))


@routes.get(f"{NODE}/vifs", Rule.ADMIN, since=(1, 28))
async def list_vifs(call: Call) -> Json:
    return {"vifs": [{"id": each} for each in await vifs_of(call, (await find_node(call)).record.id)]}


@routes.post(f"{NODE}/vifs", Rule.ADMIN, 204, since=(1, 28))
async def attach_vif(call: Call) -> None:
    record, body = (await find_node(call)).record, (await call.body()).only("id", "port_uuid")
    with references():
        await call.ask(AttachMachineVif(record.id, body.text("id"), uuid_or_none(body, "port_uuid") or ""))


@routes.delete(f"{NODE}/vifs/{{vif}}", Rule.ADMIN, 204, since=(1, 28))
async def detach_vif(call: Call) -> None:
    await call.ask(DetachMachineVif(call.path("machine"), call.path("vif")))
