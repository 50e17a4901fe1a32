"""The ports of a server."""

from __future__ import annotations

from dataclasses import replace

from ringstead.api.compute.creation import new_nic
from ringstead.api.compute.device_tags import attachment_tag
from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, since
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    ask_when_idle,
    finish,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.types import (
    ServerRecord,
)
from scheduler.requests.networks import AddCard, RemoveCard
from scheduler.requests.ports import ListPorts

routes = Routes(PREFIX + "/servers/{server}")


async def _views(call: Call, server: ServerRecord) -> list[Json]:
    return [
        {
            "port_id": port.record.id,
            "net_id": port.record.network_id,
            "mac_addr": port.record.mac,
            "port_state": "ACTIVE" if port.active else "DOWN",
            "fixed_ips": [{"subnet_id": each.subnet_id, "ip_address": each.address} for each in port.addresses],
            **since(call, 70, tag=server.device_tags.get(port.record.mac)),
        }
        for port in await call.ask(ListPorts(server.project, server.id))
    ]


async def _find(call: Call, server: ServerRecord, key: str, value: str) -> Json:
    for view in await _views(call, server):
        if view[key] == value:
            return {"interfaceAttachment": view}
    raise ApiError(404, f"the server has no port {value!r}")


@routes.get("/os-interface", Rule.READER)
async def _list(call: Call) -> Json:
    return {"interfaceAttachments": await _views(call, (await find_server(call)).record)}


@routes.get("/os-interface/{port}", Rule.READER)
async def _show(call: Call) -> Json:
    return await _find(call, (await find_server(call)).record, "port_id", call.path("port"))


@routes.post("/os-interface", Rule.MEMBER)
async def _attach(call: Call) -> Json:
    server = (await find_server(call)).record
    body = (await call.body("interfaceAttachment")).only("net_id", "port_id", "fixed_ips", "tag")
    addresses = [each.text("ip_address") for each in body.parts("fixed_ips")]
    nic = new_nic(body.text("net_id", ""), body.text("port_id", ""), addresses)
    nic = replace(nic, tag=attachment_tag(call, body))
    work = await ask_when_idle(call, AddCard(server.id, server.project, nic))
    await finish(call, work.task_id, server.project)
    return await _find(call, (await find_server(call)).record, "mac_addr", work.mac)


@routes.delete("/os-interface/{port}", Rule.MEMBER, 202)
async def _detach(call: Call) -> None:
    server = (await find_server(call)).record
    await _find(call, server, "port_id", call.path("port"))
    work = await ask_when_idle(call, RemoveCard(server.id, server.project, call.path("port")))
    await finish(call, work.task_id, server.project)
