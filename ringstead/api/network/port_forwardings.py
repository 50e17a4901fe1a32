"""Port forwardings of floating IPs, with ranges of ports."""

from __future__ import annotations

import re

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.network.collection import key_of
from ringstead.api.network.floating_ips import FLOATING_IPS
from ringstead.api.network.lists import neutron_listing, selected
from scheduler.answers.neutron import OWNER
from scheduler.networks.operations.port_forwarding import Forwarding
from scheduler.requests.routers import AddPortForwarding, RemovePortForwarding

_SIDES = ("external", "internal")

routes = Routes("/v2.0/floatingips/{floatingip}/port_forwardings")


def _find(floating: Json, forwarding_id: str) -> Json:
    for each in floating["port_forwardings"]:
        if each["id"] == forwarding_id:
            return dict(each)
    raise ApiError(404, f"Port Forwarding {forwarding_id} could not be found", "PortForwardingNotFound")


async def _answer(call: Call, forwarding_id: str) -> Json:
    return {"port_forwarding": selected(call, _find(await FLOATING_IPS.find(call), forwarding_id))}


def _ports(body: Fields, side: str, old: Json) -> tuple[int, int]:
    single, name = f"{side}_port", f"{side}_port_range"
    if body.values.get(single) is not None:
        port = body.integer(single, minimum=1, maximum=65535)
        if body.text(name, str(port)) not in (str(port), f"{port}:{port}"):
            raise body.wrong(single, f"contradicts {name}; give one of the two")
        return port, port
    if body.values.get(name) is None and not old:
        raise body.wrong(single, f"or {name} is required")
    found = re.fullmatch(r"([0-9]{1,5})(?::([0-9]{1,5}))?", body.text(name, old.get(name)))
    if found is None:
        raise body.wrong(name, "must be like 8000:8010")
    return int(found[1]), int(found[2] or found[1])


async def _wanted(call: Call, old: Json) -> Forwarding:
    """What the body leaves out is as in `old`."""
    ports = (f"{side}_port{suffix}" for side in _SIDES for suffix in ("", "_range"))
    body = await call.body("port_forwarding")
    body.only("protocol", "internal_port_id", "internal_ip_address", "description", *ports, *OWNER)
    port_id = body.text("internal_port_id", old.get("internal_port_id"))
    kept = old["internal_ip_address"] if port_id == old.get("internal_port_id") else ""
    return Forwarding(
        body.text("protocol", old.get("protocol", "tcp")).lower(),
        _ports(body, "external", old),
        _ports(body, "internal", old),
        port=port_id,
        fixed_address=body.text("internal_ip_address", kept),
        description=body.text("description", old.get("description", "")),
    )


@routes.get("", Rule.READER)
async def list_forwardings(call: Call) -> Json:
    """The forwardings are ordered by external port."""
    return neutron_listing(call, "port_forwardings", (await FLOATING_IPS.find(call))["port_forwardings"])


@routes.get("/{forwarding}", Rule.READER)
async def show_forwarding(call: Call) -> Json:
    return await _answer(call, call.path("forwarding"))


@routes.post("", Rule.MEMBER, 201)
async def create_forwarding(call: Call) -> Json:
    """Answered when the router forwards."""
    floating = await FLOATING_IPS.find(call)
    return await _answer(call, await call.ask(AddPortForwarding(*key_of(floating), await _wanted(call, {}))))


@routes.put("/{forwarding}", Rule.MEMBER)
async def update_forwarding(call: Call) -> Json:
    """Connections that it no longer leads to the same place end."""
    floating = await FLOATING_IPS.find(call)
    old = _find(floating, call.path("forwarding"))
    return await _answer(
        call, await call.ask(AddPortForwarding(*key_of(floating), await _wanted(call, old), old["id"]))
    )


@routes.delete("/{forwarding}", Rule.MEMBER, 204)
async def delete_forwarding(call: Call) -> None:
    """Delete a forwarding, and end its connections."""
    floating = await FLOATING_IPS.find(call)
    await call.ask(RemovePortForwarding(*key_of(floating), _find(floating, call.path("forwarding"))["id"]))
