"""Ports: the NICs of servers and routers, and those that wait for a server."""

from __future__ import annotations

from functools import partial
from typing import Final

from old_imports import renamed_in
from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields, read_each
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    NOTES,
    Collection,
    Wanted,
    given_flag,
    given_text,
    key_of,
    notes_of,
    owner_of,
    scope,
    update_notes,
)
from ringstead.api.network.released import released_status
from scheduler.answers.networks import PortDetails
from scheduler.answers.neutron import (
    OWNER,
    PORT_FIXED,
    has_addresses,
    port_view,
)
from scheduler.drivers.traits import Traits
from scheduler.networks.operations.port_security import WantedPair
from scheduler.networks.ports import ADDRESSES_MAX, WantedAddress
from scheduler.requests import ports
from scheduler.requests.network_batches import CreatePorts

_SETTINGS: Final = (
    "security_groups",
    "port_security_enabled",
    "allowed_address_pairs",
    "qos_policy_id",
    "admin_state_up",
)
_DEVICE: Final = ("device_id", "device_owner")


async def _read(call: Call, wanted: Wanted) -> list[Json]:
    found = await call.ask(ports.ListPorts(wanted.project, id=wanted.id, keys=wanted.keys))
    return [_view(call, each) for each in found]


def _view(call: Call, port: PortDetails) -> Json:
    """Render a port. As in Neutron, only administrators see its binding."""
    view = port_view(port)
    if not call.admin:
        return view
    if not port.host:
        return view | {"binding:host_id": "", "binding:vif_type": "unbound", "binding:vif_details": {}}
    return view | {
        "binding:host_id": port.host,
        "binding:vif_type": "ovs" if port.host_kind == Traits().kind else "bridge",  # XCP-ng has Open vSwitch
        "binding:vif_details": {"connectivity": "l2", "port_filter": view["port_security_enabled"]},
    }


async def ports_of_router(call: Call, router_id: str, port_id: str) -> list[Json]:
    """The router's ports that the caller sees, or only the one with this ID."""
    return [_view(call, each) for each in await call.ask(ports.ListPorts(scope(call), router_id, port_id))]


_KEYS: Final = {
    "mac_address": "mac",
    "device_id": "server_id device_id",
    "name": "name",
    "fixed_ips": "address subnet_id",
    "network_id": "network_id",
    "security_groups": "group_ids",
}
PORTS: Final = Collection("port", "Port", _read, ports.UpdatePort, keys=_KEYS)
routes = PORTS.routes()


def wanted_addresses(body: Fields, name: str, count_max: int) -> tuple[WantedAddress, ...]:
    parts = [each.only("subnet_id", "ip_address") for each in body.parts(name)]
    if len(parts) > count_max:
        raise body.wrong(name, f"has too many addresses; the limit is {count_max}")
    return tuple(WantedAddress(each.text("subnet_id", ""), each.text("ip_address", "")) for each in parts)


def _groups(body: Fields) -> tuple[str, ...] | None:
    return body.texts("security_groups") if "security_groups" in body else None


def _pairs(body: Fields) -> tuple[WantedPair, ...] | None:
    parts = [each.only("ip_address", "mac_address") for each in body.parts("allowed_address_pairs")]
    pairs = tuple(WantedPair(each.text("ip_address"), each.text("mac_address", "")) for each in parts)
    return pairs if "allowed_address_pairs" in body else None


@routes.post("", Rule.MEMBER, 201)
async def create_port(call: Call) -> Json:
    """Create one port, or several: all or none. Compute attaches a port to a server."""
    parts, is_bulk = await PORTS.bodies(call)
    requests = await read_each(partial(_new_port, call), parts)
    async with (
        released_status(call, *(each.address_pairs or each.qos_policy for each in requests)),
        released_status(call, *(each.protected is False for each in requests), status=409),
    ):
        if not is_bulk:
            return await PORTS.answer(call, (await call.ask(requests[0])).id)
        made = await call.ask(CreatePorts(requests[0].project, requests))
    return await PORTS.answers(call, [each.id for each in made])


def _new_port(call: Call, body: Fields) -> ports.CreatePort:
    known = ("name", "network_id", "fixed_ips", "mac_address", *_DEVICE, *_SETTINGS)
    body.only(*known, *OWNER, *NOTES, **PORT_FIXED, **{"binding:host_id": ""})
    return ports.CreatePort(
        body.text("name", ""),
        owner_of(call, body),
        body.text("network_id"),
        addresses=wanted_addresses(body, "fixed_ips", ADDRESSES_MAX),
        security_groups=_groups(body),
        protected=given_flag(body, "port_security_enabled"),
        notes=notes_of(body),
        address_pairs=_pairs(body) or (),
        qos_policy=body.text("qos_policy_id", ""),
        up=body.flag("admin_state_up", True),
        mac=body.text("mac_address", ""),
        device_id=body.text("device_id", ""),
        device_owner=body.text("device_owner", ""),
        no_addresses=body.values.get("fixed_ips") == [],
    )


@routes.put("/{port}", Rule.MEMBER)
async def update_port(call: Call) -> Json:
    """Answered when the hosts enforce the change."""
    item, body = await PORTS.change(call, "name", "fixed_ips", *_DEVICE, *_SETTINGS)
    wanted = wanted_addresses(body, "fixed_ips", ADDRESSES_MAX)
    device = {name: text for name in _DEVICE if (text := given_text(body, name)) not in (None, item[name])}
    addresses = None if body.values.get("fixed_ips") is None or has_addresses(item["fixed_ips"], wanted) else wanted
    update = ports.UpdatePort(
        *key_of(item),
        given_text(body, "name"),
        addresses,
        _groups(body),
        update_notes(call, body),
        protected=given_flag(body, "port_security_enabled"),
        address_pairs=_pairs(body),
        qos_policy=given_text(body, "qos_policy_id"),
        up=given_flag(body, "admin_state_up"),
        device_id=device.get("device_id"),
        device_owner=device.get("device_owner"),
    )
    switches_security = update.protected not in (None, item["port_security_enabled"])
    async with released_status(call, switches_security, update.address_pairs, update.qos_policy):
        await call.ask(update)
    return await PORTS.answer(call)


@routes.delete("/{port}", Rule.MEMBER, 204)
async def delete_port(call: Call) -> None:
    """Delete a port that has no server."""
    await call.ask(ports.DeletePort(*key_of(await PORTS.find(call))))


__getattr__ = renamed_in(__name__)
