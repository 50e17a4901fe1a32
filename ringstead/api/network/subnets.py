"""Subnets. Allocation pools read back as they were sent. Other ranges are shown without the gateway, as in Neutron."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    BY_NAME,
    NOTES,
    Collection,
    Wanted,
    given_flag,
    given_text,
    key_of,
    notes_of,
    update_notes,
)
from ringstead.api.network.networks import NETWORKS
from ringstead.api.network.released import released_status
from ringstead.api.network.subnet_pools import SUBNET_POOLS
from scheduler.answers.neutron import EXTERNAL, SUBNET_FIXED, owned_by, subnet_view
from scheduler.networks.addresses import parse_cidr
from scheduler.networks.operations.subnets import NewSubnet, SubnetChange, with_ranges
from scheduler.requests import networks
from scheduler.requests.network_batches import CreateSubnets

_WRITABLE: Final = ("name", "gateway_ip", "allocation_pools", "dns_nameservers", "enable_dhcp", "host_routes")
_MODES: Final = ("ipv6_address_mode", "ipv6_ra_mode")
_FROM_POOL: Final = ("subnetpool_id", "use_default_subnetpool", "prefixlen")


def _ranges(body: Fields) -> list[tuple[str, str]] | None:
    parts = (each.only("start", "end") for each in body.parts("allocation_pools"))
    ranges = [(each.text("start"), each.text("end")) for each in parts]
    return None if body.values.get("allocation_pools") is None else ranges


def _routes(body: Fields) -> tuple[tuple[str, str], ...]:
    parts = (each.only("destination", "nexthop") for each in body.parts("host_routes"))
    return tuple((each.text("destination"), each.text("nexthop")) for each in parts)


async def _read(call: Call, wanted: Wanted) -> list[Json]:
    return [subnet_view(each) for each in await call.ask(networks.ListSubnets(*wanted, with_use=False))]


_KEYS: Final = {
    "network_id": "network_id",
    **BY_NAME,
    "cidr": "cidr",
    "subnetpool_id": "subnet_pool_id",
    EXTERNAL: "external",
}
SUBNETS: Final = Collection("subnet", "Subnet", _read, networks.UpdateSubnet, keys=_KEYS)
routes = SUBNETS.routes()


@routes.post("", Rule.MEMBER, 201)
async def create_subnet(call: Call) -> Json:
    """Create one subnet, or several: all or none. Each belongs to its network's project."""
    parts, is_bulk = await SUBNETS.bodies(call)
    requests = tuple([await _new_subnet(call, each) for each in parts])
    async with released_status(call, *(each.wanted.ipv6_address_mode or each.wanted.ipv6_ra_mode for each in requests)):
        if not is_bulk:
            return await SUBNETS.answer(call, (await call.ask(requests[0])).record.id)
        made = await call.ask(CreateSubnets(requests[0].project, requests))
    return await SUBNETS.answers(call, [each.record.id for each in made])


async def _new_subnet(call: Call, body: Fields) -> networks.CreateSubnet:
    network_id, project = key_of(await NETWORKS.find(call, body.text("network_id")))
    known = ("network_id", "cidr", "ip_version", *_FROM_POOL, *_WRITABLE, *_MODES, *NOTES)
    body.only(*known, **SUBNET_FIXED, **owned_by(project))
    pool_id, by_default = body.text("subnetpool_id", ""), body.flag("use_default_subnetpool", False)
    cidr = body.text("cidr", "" if pool_id or by_default else None)
    if cidr or not (pool_id or by_default):
        block = parse_cidr(cidr, host_bits=True)
        cidr, version = str(block), block.version
    elif pool_id:
        version = (await SUBNET_POOLS.find(call, pool_id))["ip_version"]
    else:
        version = 6 if body.integer("ip_version", 4) == 6 else 4
    if body.integer("ip_version", version) != version:
        raise body.wrong("ip_version", f"must be {version} for {cidr or 'this subnet pool'}")
    wanted = NewSubnet(
        cidr,
        given_text(body, "gateway_ip"),
        dns=body.texts("dns_nameservers"),
        dhcp_asked=body.flag("enable_dhcp", True),
        routes=_routes(body),
        ipv6_address_mode=body.text("ipv6_address_mode", ""),
        ipv6_ra_mode=body.text("ipv6_ra_mode", ""),
        any_next_hop=True,
        subnet_pool=pool_id,
        default_pool=version if by_default else 0,
        prefix_length=body.integer("prefixlen", 0, minimum=1, maximum=128),
    )
    wanted = with_ranges(wanted, _ranges(body))
    return networks.CreateSubnet(body.text("name", ""), project, network_id, wanted, notes_of(body), any_name=True)


@routes.put("/{subnet}", Rule.MEMBER)
async def update_subnet(call: Call) -> Json:
    """A null gateway is none."""
    item, body = await SUBNETS.change(call, *_WRITABLE)
    change = SubnetChange(
        given_text(body, "gateway_ip"),
        dns=body.texts("dns_nameservers") if "dns_nameservers" in body else None,
        dhcp_asked=given_flag(body, "enable_dhcp"),
        routes=_routes(body) if "host_routes" in body else None,
        any_next_hop=True,
    )
    if body.values.get("allocation_pools") not in (None, item["allocation_pools"]):
        change = with_ranges(change, _ranges(body))
    await call.ask(networks.UpdateSubnet(*key_of(item), given_text(body, "name"), change, update_notes(call, body)))
    return await SUBNETS.answer(call)


@routes.delete("/{subnet}", Rule.MEMBER, 204)
async def delete_subnet(call: Call) -> None:
    """Delete an unused subnet."""
    await call.ask(networks.DeleteSubnet(*key_of(await SUBNETS.find(call))))
