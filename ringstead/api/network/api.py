"""The Network API, and the documents by which clients discover it. Horizon hides what no extension announces."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import ApiError, neutron_body
from ringstead.api.core.lists import filtered
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.network import (
    qos,
    routers,
)
from ringstead.api.network.errors import with_neutron_errors
from scheduler.requests.qos_policies import CanLimitBandwidth

EXTENSIONS: Final = {
    "allowed-address-pairs": "Further addresses that a port may send from",
    "default-subnetpools": "A default subnet pool for each IP version",
    "external-net": "External networks",
    "filter-validation": "Unknown filters are refused",
    "fip-port-details": "Floating IPs show details of their ports",
    "ip-substring-filtering": "Ports by part of an address",
    "net-mtu": "The MTU of networks on libvirt hosts",
    "net-mtu-writable": "An MTU can be chosen, and changed while the network is unused",
    "pagination": "Pagination",
    "port-security": "Port security of networks and ports",
    "port-security-groups-filtering": "Ports by security group",
    "project-id": "project_id beside tenant_id",
    "provider": "Flat, VLAN and VXLAN provider networks",
    "quota_details": "Quotas with their use",
    "quotas": "Quotas",
    "revision-if-match": "Updates and deletions on condition of a revision number",
    "router": "Routers and floating IPs",
    "security-group": "Security groups",
    "security-groups-normalized-cidr": "Rules show their CIDR without host bits too",
    "sorting": "Sorting",
    "standard-attr-description": "Descriptions",
    "standard-attr-revisions": "Revision numbers",
    "standard-attr-tag": "Tags",
    "standard-attr-timestamp": "Times of creation and of the last change",
    "subnet-external-network": "Subnets of external networks are visible to all projects",
    "subnet_allocation": "Subnet pools",
    "tag-creation": "Adding several tags at once",
}

_UPDATED: Final = "2026-12-29T00:00:00-00:00"
"""When the extensions last changed."""
_RESOURCES: Final = ("network", "subnet", "subnetpool", "port")

routes = Routes()


@routes.get("/", Rule.PUBLIC)
async def versions(call: Call) -> Json:
    links = [{"rel": "self", "href": f"{call.url}/network/v2.0/"}]
    return {"versions": [{"id": "v2.0", "status": "CURRENT", "links": links}]}


@routes.get("/v2.0", Rule.READER)
@routes.get("/v2.0/", Rule.READER)
async def resources(call: Call) -> Json:
    """The resources of the core API."""
    return {
        "resources": [
            {
                "name": name,
                "collection": f"{name}s",
                "links": [{"rel": "self", "href": f"{call.url}/network/v2.0/{name}s"}],
            }
            for name in _RESOURCES
        ]
    }


async def _extensions(call: Call) -> dict[str, Json]:
    has_libvirt_hosts = await call.ask(CanLimitBandwidth())
    offered = EXTENSIONS | (qos.EXTENSIONS | routers.EXTENSIONS if has_libvirt_hosts else {})
    return {
        alias: {"alias": alias, "name": alias, "description": text, "updated": _UPDATED, "links": []}
        for alias, text in offered.items()
    }


@routes.get("/v2.0/extensions", Rule.READER)
async def list_extensions(call: Call) -> Json:
    """The extensions that this cluster's hosts support."""
    return {"extensions": list((await _extensions(call)).values())}


@routes.get("/v2.0/extensions/{extension}", Rule.READER)
async def show_extension(call: Call) -> Json:
    offered = await _extensions(call)
    if (alias := call.path("extension")) not in offered:
        raise ApiError(404, f"the extension {alias!r} is not supported", "ExtensionNotFound")
    return {"extension": offered[alias]}


@routes.get("/v2.0/agents", Rule.READER)
async def list_agents(call: Call) -> Json:
    """List no agents: the controller configures the hosts itself."""
    return {"agents": []}


@routes.get("/v2.0/service-providers", Rule.READER)
async def list_providers(call: Call) -> Json:
    """The routers that libvirt hosts run. Without an answer here, `openstack project cleanup` skips all networks."""
    found = (
        [{"service_type": "L3_ROUTER_NAT", "name": "ha", "default": True}]
        if await call.ask(CanLimitBandwidth())
        else []
    )
    return {"service_providers": filtered(call, found, "service_type", "name", "default")}


@routes.get("/v2.0/availability_zones", Rule.READER)
async def list_zones(call: Call) -> Json:
    """List no zones to choose from: a network spans all zones."""
    return {"availability_zones": []}


_TABLES: Final = (routes, *routes_beside(__name__, Routes))
API: Final = Api("network", [with_neutron_errors(each) for each in _TABLES], neutron_body, quota_status=409)
