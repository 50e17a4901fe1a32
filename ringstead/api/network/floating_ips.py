"""Floating IPs. One is ACTIVE only once its router has confirmed the translation."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    NOTES,
    Collection,
    Wanted,
    by_ids,
    given_text,
    key_of,
    notes_of,
    owner_of,
    update_notes,
)
from ringstead.api.network.ports import PORTS
from ringstead.api.network.waiting import in_turn
from scheduler.answers.neutron import OWNER, floating_ip_view
from scheduler.requests import routers

_PORT_DETAILS: Final = ("name", "network_id", "mac_address", "admin_state_up", "status", "device_id", "device_owner")
_KEYS: Final = {
    "floating_ip_address": "name",
    "port_id": "port_id",
    "router_id": "router_id",
    "floating_network_id": "network_id",
}


async def _read(call: Call, wanted: Wanted) -> list[Json]:
    found = await call.ask(routers.ListFloatingIps(wanted.project, wanted.id, keys=wanted.keys))
    port_ids = {each.record.port_id for each in found} - {""}
    ports = await PORTS.read(call, by_ids(call, port_ids)) if port_ids else []
    details = {port["id"]: {name: port[name] for name in _PORT_DETAILS} for port in ports}
    return [floating_ip_view(each) | {"port_details": details.get(each.record.port_id)} for each in found]


FLOATING_IPS: Final = Collection("floatingip", "FloatingIP", _read, routers.UpdateFloatingIp, keys=_KEYS)
routes = FLOATING_IPS.routes()


def _fixed_address(body: Fields) -> str:
    address = body.text("fixed_ip_address", "")
    if address and "port_id" not in body:
        raise body.wrong("fixed_ip_address", "needs port_id")
    return address


@routes.post("", Rule.MEMBER, 201)
async def create_floating_ip(call: Call) -> Json:
    """Create a floating IP. If it can't be attached to the port that is named, it is not created."""
    body = await FLOATING_IPS.body(call)
    body.only("floating_network_id", "floating_ip_address", "subnet_id", "port_id", "fixed_ip_address", *OWNER, *NOTES)
    create = routers.CreateFloatingIp(
        body.text("floating_ip_address", ""),
        owner_of(call, body),
        body.text("floating_network_id"),
        subnet_id=body.text("subnet_id", ""),
        port=body.text("port_id", ""),
        fixed_address=_fixed_address(body),
        notes=notes_of(body),
    )
    return await FLOATING_IPS.answer(call, (await in_turn(call, create)).id)


@routes.put("/{floatingip}", Rule.MEMBER)
async def update_floating_ip(call: Call) -> Json:
    """A null port detaches it. So does an empty update, which Cluster API's provider sends."""
    item, body = await FLOATING_IPS.change(call, "port_id", "fixed_ip_address")
    port = given_text(body, "port_id") if body.values else ""
    await in_turn(call, routers.UpdateFloatingIp(*key_of(item), port, _fixed_address(body), update_notes(call, body)))
    return await FLOATING_IPS.answer(call)


@routes.delete("/{floatingip}", Rule.MEMBER, 204)
async def delete_floating_ip(call: Call) -> None:
    """Delete a floating IP, also one that is attached or has port forwardings."""
    await call.ask(routers.DeleteFloatingIp(*key_of(await FLOATING_IPS.find(call)), detach=True))
