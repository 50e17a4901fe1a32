"""The Network API, and the documents by which clients discover it. Horizon hides what no extension announces."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError, neutron_body
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.network import floating_ips, networks, ports, quotas, routers, security_groups, subnets

EXTENSIONS: Final = {
    "external-net": "External networks",
    "filter-validation": "Unknown filters are refused",
    "ip-substring-filtering": "Ports by part of an address",
    "pagination": "Pagination",
    "port-security": "Port security, chosen for a whole network",
    "port-security-groups-filtering": "Ports by security group",
    "project-id": "project_id beside tenant_id",
    "provider": "Flat and VLAN provider networks",
    "quota_details": "Quotas with their use",
    "quotas": "Quotas",
    "router": "Routers and floating IPs",
    "security-group": "Stateless IPv4 security groups",
    "sorting": "Sorting",
    "standard-attr-description": "Descriptions",
    "standard-attr-tag": "Tags",
}

routes = Routes()


@routes.get("/", Rule.PUBLIC)
async def versions(call: Call) -> Json:
    """One."""
    links = [{"rel": "self", "href": f"{call.url}/network/v2.0/"}]
    return {"versions": [{"id": "v2.0", "status": "CURRENT", "links": links}]}


def _extension(alias: str) -> Json:
    return {"alias": alias, "name": alias, "description": EXTENSIONS[alias], "links": []}


@routes.get("/v2.0/extensions", Rule.READER)
async def list_extensions(call: Call) -> Json:
    """All."""
    return {"extensions": [_extension(alias) for alias in EXTENSIONS]}


@routes.get("/v2.0/extensions/{extension}", Rule.READER)
async def show_extension(call: Call) -> Json:
    """By its alias."""
    if (alias := call.path("extension")) not in EXTENSIONS:
        raise ApiError(404, f"the extension {alias!r} is not supported", "ExtensionNotFound")
    return {"extension": _extension(alias)}


@routes.get("/v2.0/agents", Rule.ADMIN)
async def list_agents(call: Call) -> Json:
    """None: the controller configures hosts through XenAPI."""
    return {"agents": []}


@routes.get("/v2.0/availability_zones", Rule.READER)
async def list_zones(call: Call) -> Json:
    """None to choose from: a network spans all zones."""
    return {"availability_zones": []}


_MODULES: Final = (networks, subnets, ports, security_groups, routers, floating_ips, quotas)
API: Final = Api(
    "network",
    [routes, security_groups.rule_routes, *(each.routes for each in _MODULES)],
    neutron_body,
    quota_status=409,
)
