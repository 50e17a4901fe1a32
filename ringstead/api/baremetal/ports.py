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
    """Return a machine's port with the fields of all microversions."""
    internal = {"tenant_vif_port_id": port.attributes[VIF]} if VIF in port.attributes else {}
    own = {"address": port.mac, "node_uuid": port.machine_id, "internal_info": internal}
    return FORM.document(call, port, {**port.attributes, **own})


async def _find(call: Call) -> MachinePortRecord:
    """Return the port that the request's path names. Raises ApiError."""
    port_id = uuid(Fields(call.request.path_params), "machine_port")
    found = await call.ask(ListMachinePorts(id=port_id))
    if not found:
        raise ApiError(404, f"there is no port {call.path('machine_port')!r}")
    return found[0]


async def vifs_of(call: Call, machine_id: str) -> list[str]:
    """Return the ids of the network ports that are attached to a machine as VIFs. There is at most one."""
    ports = await call.ask(ListMachinePorts(machine_id))
    return [port.attributes[VIF] for port in ports if VIF in port.attributes]


@routes.get("/v1/ports", Rule.ADMIN)
@routes.get("/v1/ports/", Rule.ADMIN)
@routes.get("/v1/ports/detail", Rule.ADMIN)
@routes.get(f"{NODE}/ports", Rule.ADMIN)
@routes.get(f"{NODE}/ports/detail", Rule.ADMIN)
async def list_ports(call: Call) -> Json:
    """List the ports of all nodes, or of the one that the path or the query names. `address` filters by MAC."""
    query = call.query
    node = call.request.path_params.get("machine") or query.text("node", query.text("node_uuid", ""))
    machine_id = ""
    if node:
        machine_id = (await call.ask(ShowMachine(node))).record.id
    ports = await call.ask(ListMachinePorts(machine_id))
    address = query.text("address", "")
    mac = parse_mac(address) if address else ""
    found = [_document(call, each) for each in ports if mac in ("", each.mac)]
    return FORM.listed(call, found, "node", "node_uuid", "address")


@routes.post("/v1/ports", Rule.ADMIN, 201)
async def create_port(call: Call) -> Response:
    chosen, given = FORM.given(call, await call.body(), "node_uuid", "address")
    machine_id = given.pop("node_uuid")
    mac = given.pop("address")
    with references():
        port = await call.ask(CreateMachinePort(machine_id, mac, given, chosen))
    return created(FORM.shown(call, _document(call, port)))


@routes.get(PORT, Rule.ADMIN)
async def show_port(call: Call) -> Json:
    port = await _find(call)
    return FORM.shown(call, _document(call, port))


@routes.patch(PORT, Rule.ADMIN)
async def patch_port(call: Call) -> Json:
    port = await _find(call)
    patch = await call.json()

    def edit(old: MachinePortRecord) -> MachinePortRecord:
        changes = FORM.patched(call, patch, _document(call, old))
        machine_id = changes.pop("node_uuid", old.machine_id)
        mac = changes.pop("address", old.mac)
        return replace(old, machine_id=machine_id, mac=mac, attributes={**old.attributes, **changes})

    with references():
        port = await call.ask(EditMachinePort(port.id, edit))
        return FORM.shown(call, _document(call, port))


@routes.delete(PORT, Rule.ADMIN, 204)
async def delete_port(call: Call) -> None:
    port = await _find(call)
    await call.ask(DeleteMachinePort(port.id))


@routes.get(f"{NODE}/vifs", Rule.ADMIN, since=(1, 28))
async def list_vifs(call: Call) -> Json:
    record = (await find_node(call)).record
    vif_ids = await vifs_of(call, record.id)
    return {"vifs": [{"id": vif_id} for vif_id in vif_ids]}


@routes.post(f"{NODE}/vifs", Rule.ADMIN, 204, since=(1, 28))
async def attach_vif(call: Call) -> None:
    """Attach a port of the Network API to a node. The node gets its addresses when it is deployed."""
    record = (await find_node(call)).record
    body = (await call.body()).only("id", "port_uuid")
    vif_id = body.text("id")
    machine_port_id = uuid_or_none(body, "port_uuid") or ""
    with references():
        await call.ask(AttachMachineVif(record.id, vif_id, machine_port_id))


@routes.delete(f"{NODE}/vifs/{{vif}}", Rule.ADMIN, 204, since=(1, 28))
async def detach_vif(call: Call) -> None:
    await call.ask(DetachMachineVif(call.path("machine"), call.path("vif")))
