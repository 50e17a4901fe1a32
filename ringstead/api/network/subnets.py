"""Subnets. The records have one allocation range, which may hold the gateway; Neutron shows the parts around it."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    NOTES,
    Collection,
    common_fields,
    given_flag,
    given_text,
    key_of,
    notes_of,
    owned_by,
    scope,
)
from ringstead.api.network.networks import NETWORKS
from ringstead.api.network.released import released_status
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.networking.subnets import NewSubnet, SubnetChange
from scheduler.networks.addresses import parse_cidr, version_of
from scheduler.records.networks import SubnetRecord
from scheduler.service import networks

_WRITABLE: Final = ("name", "gateway_ip", "allocation_pools", "dns_nameservers", "enable_dhcp", "host_routes")
_MODES: Final = ("ipv6_address_mode", "ipv6_ra_mode")
_FIXED: Final[Json] = {
    "service_types": [],
    "subnetpool_id": None,
    "dns_publish_fixed_ip": False,
}


def _subnet(record: SubnetRecord) -> Json:
    return {
        **common_fields(record),
        "name": displayed(record),
        "network_id": record.network_id,
        "cidr": record.cidr,
        "ip_version": version_of(record),
        "gateway_ip": record.gateway or None,
        "enable_dhcp": record.dhcp_asked,
        "allocation_pools": _pools(record),
        "dns_nameservers": list(record.dns),
        "host_routes": [{"destination": to, "nexthop": by} for to, by in record.routes],
        "ipv6_address_mode": record.ipv6_address_mode or None,
        "ipv6_ra_mode": record.ipv6_ra_mode or None,
        **_FIXED,
    }


def _pools(record: SubnetRecord) -> list[Json]:
    start, end = ip_address(record.range_start), ip_address(record.range_end)
    gateway = ip_address(record.gateway or 0)
    parts = [(start, gateway - 1), (gateway + 1, end)] if int(start) <= int(gateway) <= int(end) else [(start, end)]
    return [{"start": str(first), "end": str(last)} for first, last in parts if int(first) <= int(last)]


def _range(body: Fields) -> tuple[str, str]:
    pools = body.parts("allocation_pools")
    if len(pools) != 1:
        raise body.wrong("allocation_pools", "must be exactly one range")
    return pools[0].text("start"), pools[0].text("end")


def _routes(body: Fields) -> tuple[tuple[str, str], ...]:
    return tuple((each.text("destination"), each.text("nexthop")) for each in body.parts("host_routes"))


async def _read(call: Call, item_id: str) -> list[Json]:
    return [_subnet(each.record) for each in await call.ask(networks.ListSubnets(scope(call)))]


SUBNETS: Final = Collection("subnet", "Subnet", _read, networks.UpdateSubnet)
routes = SUBNETS.routes()


@routes.post("", Rule.MEMBER, 201)
async def create_subnet(call: Call) -> Json:
    """It belongs to its network's project."""
    body = await SUBNETS.body(call)
    network_id, project = key_of(await NETWORKS.find(call, body.text("network_id")))
    body.only("network_id", "cidr", "ip_version", *_WRITABLE, *_MODES, *NOTES, **_FIXED, **owned_by(project))
    block = parse_cidr(body.text("cidr"))
    if body.integer("ip_version", block.version) != block.version:
        raise body.wrong("ip_version", f"must be {block.version} for {block}")
    start, end = _range(body) if body.parts("allocation_pools") else ("", "")
    dns, dhcp = body.texts("dns_nameservers"), body.flag("enable_dhcp", True)
    address_mode, ra_mode = (body.text(each, "") for each in _MODES)
    wanted = NewSubnet(
        str(block),
        given_text(body, "gateway_ip"),
        start,
        end,
        dns,
        dhcp,
        routes=_routes(body),
        ipv6_address_mode=address_mode,
        ipv6_ra_mode=ra_mode,
    )
    create = networks.CreateSubnet(body.text("name", ""), project, network_id, wanted, notes_of(body), any_name=True)
    async with released_status(call, address_mode, ra_mode):
        made = await call.ask(create)
    return {"subnet": _subnet(made.record)}


@routes.put("/{subnet}", Rule.MEMBER)
async def update_subnet(call: Call) -> Json:
    """A null gateway is none."""
    item, body = await SUBNETS.change(call, *_WRITABLE)
    same_range = body.values.get("allocation_pools") in (None, item["allocation_pools"])
    start, end = (None, None) if same_range else _range(body)
    dns = body.texts("dns_nameservers") if "dns_nameservers" in body else None
    new_routes = _routes(body) if "host_routes" in body else None
    change = SubnetChange(
        given_text(body, "gateway_ip"), start, end, dns, given_flag(body, "enable_dhcp"), routes=new_routes
    )
    update = networks.UpdateSubnet(*key_of(item), given_text(body, "name"), change, notes_of(body))
    return {"subnet": _subnet(await call.ask(update))}


@routes.delete("/{subnet}", Rule.MEMBER, 204)
async def delete_subnet(call: Call) -> None:
    """An unused one."""
    await call.ask(networks.DeleteSubnet(*key_of(await SUBNETS.find(call))))
