"""Networks and floating IPs in the form of nova-network. A pool of floating IPs is an external network."""

from __future__ import annotations

from typing import Final

from ringstead.api.compute.proxies import LAST
from ringstead.api.compute.versions import PREFIX, at_least
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.network.waiting import in_turn
from scheduler.answers.networks import FloatingIpDetails, NetworkDetails
from scheduler.records.network.networks import NetworkRecord
from scheduler.records.types import ServerRecord
from scheduler.requests import routers
from scheduler.requests.networks import ListNetworks

_UNSET: Final = dict.fromkeys(
    (
        "bridge", "bridge_interface", "broadcast", "cidr", "cidr_v6", "created_at", "deleted", "deleted_at",
        "dhcp_server", "dhcp_start", "dns1", "dns2", "enable_dhcp", "gateway", "gateway_v6", "host", "injected", "mtu",
        "multi_host", "netmask", "netmask_v6", "priority", "project_id", "rxtx_base", "share_address", "updated_at",
        "vlan", "vpn_private_address", "vpn_public_address", "vpn_public_port",
    )
)  # fmt: skip
"""Fields of nova-network, which are null wherever Neutron runs the networks."""

routes = Routes(PREFIX, until=LAST)


async def _usable(call: Call) -> list[NetworkDetails]:
    found = await call.ask(ListNetworks(call.project))
    return [each for each in found if each.record.project == call.project or each.record.shared]


async def _find_network(call: Call) -> NetworkDetails:
    for network in await call.ask(ListNetworks(searched_project(call), call.path("network"))):
        return network
    raise ApiError(404, f"there is no network {call.path('network')!r}")


def _network(network: NetworkDetails) -> Json:
    return _UNSET | {"id": network.record.id, "label": network.record.name}


def _tenant_network(network: NetworkDetails) -> Json:
    """Nova writes the text `None` for a missing CIDR."""
    cidr = next((each.record.cidr for each in network.subnets), "None")
    return {"id": network.record.id, "label": network.record.name, "cidr": cidr}


@routes.get("/os-networks", Rule.READER)
async def _list_networks(call: Call) -> Json:
    return {"networks": [_network(each) for each in await call.ask(ListNetworks(searched_project(call)))]}


@routes.get("/os-networks/{network}", Rule.READER)
async def _show_network(call: Call) -> Json:
    return {"network": _network(await _find_network(call))}


@routes.get("/os-tenant-networks", Rule.READER)
async def _list_tenant_networks(call: Call) -> Json:
    return {"networks": [_tenant_network(each) for each in await _usable(call)]}


@routes.get("/os-tenant-networks/{network}", Rule.READER)
async def _show_tenant_network(call: Call) -> Json:
    return {"network": _tenant_network(await _find_network(call))}


async def _pools(call: Call) -> list[NetworkRecord]:
    return [each.record for each in await call.ask(ListNetworks(call.project)) if each.record.external]


@routes.get("/os-floating-ip-pools", Rule.READER)
async def _list_pools(call: Call) -> Json:
    return {"floating_ip_pools": [{"name": each.name} for each in await _pools(call)]}


def _floating(details: FloatingIpDetails) -> Json:
    return {
        "id": details.record.id,
        "ip": details.record.name,
        "pool": details.network,
        "fixed_ip": details.fixed_address or None,
        "instance_id": details.server_id or None,
    }


async def _find_floating(call: Call, key: str) -> FloatingIpDetails:
    for details in await call.ask(routers.ListFloatingIps(searched_project(call), key)):
        if details.record.id == key:
            return details
    raise ApiError(404, f"there is no floating IP {key!r}")


@routes.get("/os-floating-ips", Rule.READER)
async def _list_floating(call: Call) -> Json:
    return {"floating_ips": [_floating(each) for each in await call.ask(routers.ListFloatingIps(call.project))]}


@routes.post("/os-floating-ips", Rule.MEMBER)
async def _create_floating(call: Call) -> Json:
    """The body is optional, and so is the pool where there is only one."""
    has_body = call.request.headers.get("content-length", "0") != "0" or "transfer-encoding" in call.request.headers
    name = (await call.body()).only("pool").text("pool", "") if has_body else ""
    pools = [each for each in await _pools(call) if name in ("", each.id, each.name)]
    if not pools:
        raise ApiError(404, f"there is no floating IP pool {name!r}" if name else "there is no floating IP pool")
    if len(pools) > 1:
        raise ApiError(400, f"several pools are possible; name one: {', '.join(each.id for each in pools[:10])}")
    made = await in_turn(call, routers.CreateFloatingIp("", call.project, pools[0].id))
    return {"floating_ip": _floating(await _find_floating(call, made.id))}


@routes.get("/os-floating-ips/{floatingip}", Rule.READER)
async def _show_floating(call: Call) -> Json:
    return {"floating_ip": _floating(await _find_floating(call, call.path("floatingip")))}


@routes.delete("/os-floating-ips/{floatingip}", Rule.MEMBER, 202)
async def _delete_floating(call: Call) -> None:
    record = (await _find_floating(call, call.path("floatingip"))).record
    await in_turn(call, routers.DeleteFloatingIp(record.id, record.project, detach=True))


async def _addressed(call: Call, server: ServerRecord, body: Fields) -> FloatingIpDetails:
    if at_least(call, 44):
        raise ApiError(404, "this action was removed after microversion 2.43; use the Network API")
    address = body.text("address")
    for details in await call.ask(routers.ListFloatingIps(server.project)):
        if details.record.name == address:
            return details
    raise ApiError(404, f"the server's project has no floating IP {address!r}")


async def add_floating_ip(call: Call, server: ServerRecord, body: Fields) -> None:
    """Attach a floating IP. As in Nova, an address of the server that has one already is refused with 400."""
    key = (await _addressed(call, server, body.only("address", "fixed_address"))).record.id
    wanted = routers.AttachFloatingIp(key, server.project, server.id, body.text("fixed_address", ""))
    with conflict_is_400():
        await in_turn(call, wanted)


async def remove_floating_ip(call: Call, server: ServerRecord, body: Fields) -> None:
    details = await _addressed(call, server, body.only("address"))
    if details.server_id != server.id:
        raise ApiError(409, f"floating IP {details.record.name} is not attached to this server")
    await in_turn(call, routers.DetachFloatingIp(details.record.id, server.project))
