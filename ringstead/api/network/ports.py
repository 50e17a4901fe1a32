"""Ports: the NICs of servers and routers, and those that wait for a server."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    NOTES,
    OWNER,
    Collection,
    common_fields,
    given_flag,
    given_text,
    key_of,
    notes_of,
    owner_of,
    scope,
    update_notes,
)
from ringstead.api.network.released import released_status
from scheduler.networks.operations.port_security import WantedPair
from scheduler.networks.ports import ADDRESSES_MAX, WantedAddress
from scheduler.records.networks import Protection
from scheduler.requests import ports
from scheduler.requests.answers.networks import PortDetails
from scheduler.requests.network_batches import CreatePorts

INTERFACE: Final = "network:router_interface"
VIP_PREFIX: Final = "lb-"
"""Before a load balancer's ID in its port's `device_id`, as Octavia writes it."""
_SETTINGS: Final = (
    "security_groups",
    "port_security_enabled",
    "allowed_address_pairs",
    "qos_policy_id",
    "admin_state_up",
)
_DEVICE: Final = ("device_id", "device_owner")
_FIXED: Final[Json] = {
    "extra_dhcp_opts": [],
    "binding:vnic_type": "normal",
    "binding:profile": {},
}


def _port(details: PortDetails) -> Json:
    record, owner = details.record, "compute:nova" if details.record.server_id else details.record.device_owner
    if details.is_vip:
        owner = "Octavia"
    if details.router is not None:
        owner = "network:router_gateway" if details.router.network_id == record.network_id else INTERFACE
    return {
        **common_fields(record),
        "network_id": record.network_id,
        "mac_address": record.mac,
        "fixed_ips": [{"subnet_id": each.subnet_id, "ip_address": each.address} for each in details.addresses],
        "device_id": VIP_PREFIX * details.is_vip + record.server_id or record.device_id,
        "device_owner": owner,
        "admin_state_up": record.up,
        "status": "ACTIVE" if details.active and record.up and details.network.up else "DOWN",
        "security_groups": list(record.group_ids),
        "port_security_enabled": details.protection is not Protection.NONE,
        "allowed_address_pairs": [{"mac_address": mac, "ip_address": block} for mac, block in record.address_pairs],
        "qos_policy_id": record.qos_policy_id or None,
        "qos_network_policy_id": details.network.qos_policy_id or None,
        **_FIXED,
    }


async def _read(call: Call, item_id: str) -> list[Json]:
    devices = call.request.query_params.getlist("device_id")
    is_one = len(devices) == 1 and not item_id and not devices[0].startswith(VIP_PREFIX)  # else the list filters
    return [
        _port(each)
        for each in await call.ask(
            ports.ListPorts(scope(call), devices[0] if is_one else "", item_id, or_device=is_one)
        )
    ]


async def ports_of_router(call: Call, router_id: str, port_id: str) -> list[Json]:
    """The router's ports that the caller sees, or only the one with this ID."""
    return [_port(each) for each in await call.ask(ports.ListPorts(scope(call), router_id, port_id))]


PORTS: Final = Collection("port", "Port", _read, ports.UpdatePort)
routes = PORTS.routes()


def wanted_addresses(body: Fields, name: str, count_max: int) -> tuple[WantedAddress, ...]:
    parts = [each.only("subnet_id", "ip_address") for each in body.parts(name)]
    if len(parts) > count_max:
        raise body.wrong(name, f"has too many addresses; the limit is {count_max}")
    return tuple(WantedAddress(each.text("subnet_id", ""), each.text("ip_address", "")) for each in parts)


def has_addresses(present: list[Json], wanted: tuple[WantedAddress, ...]) -> bool:
    """Whether these fixed IPs are what is asked for."""
    left = list(present)
    for each in sorted(wanted, key=lambda each: not each.address):
        fits = (ip for ip in left if each.subnet_id in ("", ip["subnet_id"]) and each.address in ("", ip["ip_address"]))
        if (found := next(fits, None)) is None:
            return False
        left.remove(found)
    return not left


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
    requests = tuple(_new_port(call, each) for each in parts)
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
    body.only(*known, *OWNER, *NOTES, **_FIXED, **{"binding:host_id": ""})
    if body.values.get("fixed_ips") == []:
        raise body.wrong("fixed_ips", "is empty, but a port always gets an address of its network; leave it out")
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
