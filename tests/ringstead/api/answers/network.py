"""The Network API, after neutron-lib's api-ref. A field of an extension that the cloud does not announce is left out."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ringstead.api.network.api import API
from tests.ringstead.api.answers.shapes import TIME_Z, URL, UUID, for_admins, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour
from tests.ringstead.api.support import ServedApi, served_api
from tests.support.model_hosts import model_cloud, model_hosts

ID_OR_NONE = (UUID, None)
MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
LINKS = [{"rel": str, "href": URL}]
OWNER = {"project_id": str, "tenant_id": str}
STAMPS = {"created_at": TIME_Z, "updated_at": TIME_Z, "revision_number": int}
STANDARD = {"id": UUID, **OWNER, **STAMPS, "description": str, "tags": [str]}
ROUTES = [{"destination": str, "nexthop": str}]
FIXED_IPS = [{"subnet_id": UUID, "ip_address": str}]
IPV6_MODE = (None, "slaac", "dhcpv6-stateful", "dhcpv6-stateless")
ZONES = {"availability_zone_hints": [str], "availability_zones": [str]}
NETWORK = {
    **STANDARD,
    **ZONES,
    "name": str,
    "admin_state_up": bool,
    "status": ("ACTIVE", "DOWN", "BUILD", "ERROR"),
    "mtu": int,
    "port_security_enabled": bool,
    "qos_policy_id": ID_OR_NONE,
    "router:external": bool,
    "is_default": optional(bool),
    "shared": bool,
    "subnets": [UUID],
    "provider:network_type": for_admins(str),
    "provider:physical_network": for_admins(str | None),
    "provider:segmentation_id": for_admins(int | None),
}
SUBNET = {
    **STANDARD,
    "name": str,
    "network_id": UUID,
    "cidr": str,
    "ip_version": (4, 6),
    "gateway_ip": str | None,
    "enable_dhcp": bool,
    "allocation_pools": [{"start": str, "end": str}],
    "dns_nameservers": [str],
    "host_routes": ROUTES,
    "ipv6_address_mode": IPV6_MODE,
    "ipv6_ra_mode": IPV6_MODE,
    "subnetpool_id": ID_OR_NONE,
    "router:external": bool,
    "service_types": [str],
    "dns_publish_fixed_ip": bool,
}
SUBNET_POOL = {
    **STANDARD,
    **dict.fromkeys(("min_prefixlen", "default_prefixlen", "max_prefixlen"), int),
    "name": str,
    "prefixes": [str],
    "ip_version": (4, 6),
    "default_quota": int | None,
    "address_scope_id": ID_OR_NONE,
    "shared": bool,
    "is_default": bool,
}
PORT = {
    **STANDARD,
    "name": str,
    "network_id": UUID,
    "admin_state_up": bool,
    "status": ("ACTIVE", "DOWN", "BUILD", "ERROR"),
    "mac_address": MAC,
    "fixed_ips": FIXED_IPS,
    "device_id": str,
    "device_owner": str,
    "security_groups": [UUID],
    "port_security_enabled": bool,
    "allowed_address_pairs": [{"ip_address": str, "mac_address": MAC}],
    "qos_policy_id": ID_OR_NONE,
    "qos_network_policy_id": ID_OR_NONE,
    "extra_dhcp_opts": [dict],
    "binding:vnic_type": "normal",
    "binding:profile": dict,
    "binding:host_id": for_admins(str),
    "binding:vif_type": for_admins(("unbound", "ovs", "bridge")),
    "binding:vif_details": for_admins(dict),
}
RULE = {
    **STANDARD,
    "security_group_id": UUID,
    "direction": ("ingress", "egress"),
    "ethertype": ("IPv4", "IPv6"),
    "protocol": str | None,
    "port_range_min": int | None,
    "port_range_max": int | None,
    "remote_ip_prefix": str | None,
    "normalized_cidr": str | None,
    "remote_group_id": ID_OR_NONE,
    "remote_address_group_id": ID_OR_NONE,
}
GROUP = {**STANDARD, "name": str, "stateful": bool, "shared": bool, "security_group_rules": [RULE]}
ROUTER = {
    **STANDARD,
    **ZONES,
    "name": str,
    "admin_state_up": bool,
    "status": str,
    "external_gateway_info": (None, {"network_id": UUID, "enable_snat": bool, "external_fixed_ips": FIXED_IPS}),
    "routes": ROUTES,
    "distributed": bool,
    "ha": bool,
}
INTERFACE = {
    **dict.fromkeys(("id", "subnet_id", "port_id", "network_id"), UUID),
    **OWNER,
    "subnet_ids": [UUID],
    "tags": [str],
}
FORWARDING = {
    "id": UUID,
    "protocol": str,
    "description": str,
    "internal_port_id": UUID,
    "internal_ip_address": str,
    **dict.fromkeys(("internal_port", "external_port"), int | None),
    **dict.fromkeys(("internal_port_range", "external_port_range"), str),
}
FLOATING_IP = {
    **STANDARD,
    "status": ("ACTIVE", "DOWN", "ERROR"),
    "floating_network_id": UUID,
    "floating_ip_address": str,
    "fixed_ip_address": str | None,
    "port_id": ID_OR_NONE,
    "router_id": ID_OR_NONE,
    "port_forwardings": [FORWARDING],
    "port_details": dict | None,
}
LIMIT = {
    "id": UUID,
    "direction": ("ingress", "egress"),
    "max_kbps": int,
    "max_burst_kbps": int,
    "qos_policy_id": optional(UUID),
    "type": optional("bandwidth_limit"),
}
POLICY = {**STANDARD, "name": str, "shared": bool, "is_default": bool, "rules": [LIMIT]}
EXTENSION = {"alias": str, "name": str, "description": str, "updated": str, "links": list}
QUOTAS = (
    "floatingip",
    "network",
    "port",
    "rbac_policy",
    "router",
    "security_group",
    "security_group_rule",
    "subnet",
    "subnetpool",
)
QUOTA = Answer(200, {"quota": dict.fromkeys(QUOTAS, int)})
QUOTA_DETAILS = Answer(200, {"quota": dict.fromkeys(QUOTAS, dict.fromkeys(("limit", "used", "reserved"), int))})
DRIVER = {
    "name": str,
    "supported_parameters": [{"parameter_name": str, "parameter_type": str, "parameter_values": object}],
}

COLLECTIONS = {
    "network": ("/v2.0/networks", NETWORK),
    "subnetpool": ("/v2.0/subnetpools", SUBNET_POOL),
    "subnet": ("/v2.0/subnets", SUBNET),
    "security_group": ("/v2.0/security-groups", GROUP),
    "security_group_rule": ("/v2.0/security-group-rules", RULE),
    "port": ("/v2.0/ports", PORT),
    "router": ("/v2.0/routers", ROUTER),
    "floatingip": ("/v2.0/floatingips", FLOATING_IP),
    "port_forwarding": ("/v2.0/floatingips/{floatingip}/port_forwardings", FORWARDING),
    "policy": ("/v2.0/qos/policies", POLICY),
    "bandwidth_limit_rule": ("/v2.0/qos/policies/{policy}/bandwidth_limit_rules", LIMIT),
}
"""By the name of an item's envelope. An item refers only to those before it."""
IN_BULK = ("network", "subnet", "security_group", "security_group_rule", "port")
WITHOUT_TAGS = ("security_group_rule", "port_forwarding", "bandwidth_limit_rule")
OF_ADMINS = ("policy", "bandwidth_limit_rule")
TAGS = {
    "PUT {}/tags": Answer(200, {"tags": [str]}),
    "POST {}/tags": Answer(201, {"tags": [str]}),
    "GET {}/tags": Answer(200, {"tags": [str]}),
    "PUT {}/tags/{{tag}}": Answer(201),
    "GET {}/tags/{{tag}}": Answer(204),
    "DELETE {}/tags/{{tag}}": Answer(204),
    "DELETE {}/tags": Answer(204),
}
POLICY_TAGS = {route.format("/v2.0/policies/{policy}"): answer for route, answer in TAGS.items()}
ROUTER_PATH = "/v2.0/routers/{router}"


def _parameter(noun: str) -> str:
    return "forwarding" if noun == "port_forwarding" else noun


def _one(noun: str) -> str:
    return f"{COLLECTIONS[noun][0]}/{{{_parameter(noun)}}}"


def _plural(noun: str) -> str:
    return "policies" if noun == "policy" else f"{noun}s"


def _collection(noun: str) -> dict[str, Answer]:
    (path, shape), one, plural = COLLECTIONS[noun], _one(noun), _plural(noun)
    return {
        f"GET {path}": Answer(200, {plural: [shape], f"{plural}_links": optional(LINKS)}),
        f"POST {path}": Answer(201, {noun: shape}),
        f"GET {one}": Answer(200, {noun: shape}),
        f"DELETE {one}": Answer(204),
        **({f"POST {path} bulk": Answer(201, {plural: [shape]})} if noun in IN_BULK else {}),
        **({} if noun == "security_group_rule" else {f"PUT {one}": Answer(200, {noun: shape})}),
        **({} if noun in WITHOUT_TAGS else {route.format(one): answer for route, answer in TAGS.items()}),
    }


READ_ONLY = {
    "GET /": Answer(200, {"versions": [{"id": "v2.0", "status": "CURRENT", "links": LINKS}]}),
    **dict.fromkeys(
        ("GET /v2.0", "GET /v2.0/"), Answer(200, {"resources": [{"name": str, "collection": str, "links": LINKS}]})
    ),
    "GET /v2.0/extensions": Answer(200, {"extensions": [EXTENSION]}),
    "GET /v2.0/extensions/{extension}": Answer(200, {"extension": EXTENSION}),
    "GET /v2.0/agents": Answer(200, {"agents": list}),
    "GET /v2.0/service-providers": Answer(
        200, {"service_providers": [{"service_type": str, "name": str, "default": bool}]}
    ),
    "GET /v2.0/availability_zones": Answer(200, {"availability_zones": list}),
    "GET /v2.0/qos/rule-types": Answer(200, {"rule_types": [{"type": str}]}),
    "GET /v2.0/qos/rule-types/{rule_type}": Answer(200, {"rule_type": {"type": str, "drivers": [DRIVER]}}),
    "GET /v2.0/quotas/{project}": QUOTA,
    "GET /v2.0/quotas/{project}/default": QUOTA,
    "GET /v2.0/quotas/{project}/details": QUOTA_DETAILS,
    "GET /v2.0/quotas/{project}/details.json": QUOTA_DETAILS,
}
ANSWERS = {
    **READ_ONLY,
    **POLICY_TAGS,
    **{route: answer for noun in COLLECTIONS for route, answer in _collection(noun).items()},
    "GET /v2.0/quotas": Answer(200, {"quotas": [{**dict.fromkeys(QUOTAS, int), **OWNER}]}),
    "PUT /v2.0/quotas/{project}": QUOTA,
    "DELETE /v2.0/quotas/{project}": Answer(204),
    f"PUT {ROUTER_PATH}/add_router_interface": Answer(200, INTERFACE),
    f"PUT {ROUTER_PATH}/remove_router_interface": Answer(200, INTERFACE),
    f"PUT {ROUTER_PATH}/add_extraroutes": Answer(200, {"router": ROUTER}),
    f"PUT {ROUTER_PATH}/remove_extraroutes": Answer(200, {"router": ROUTER}),
}


@asynccontextmanager
async def serve(folder: Path) -> AsyncIterator[ServedApi]:
    """On libvirt hosts, which have all features. The one host runs all routers."""
    with model_hosts(1) as hosts:
        host, apply = hosts[0], hosts[0]._apply
        host._apply = lambda change: replace(apply(change), active=tuple(host.plan.routers))
        async with served_api(folder, make_cloud=partial(model_cloud, hosts)) as api:
            yield api


async def _visit(t: Tour, noun: str, **fields: Any) -> None:
    """Create an item, and call the routes that leave it there."""
    (path, _), one, admin = COLLECTIONS[noun], _one(noun), noun in OF_ADMINS
    t.ids[_parameter(noun)] = (await t.call(f"POST {path}", {noun: fields}, admin=admin))[noun]["id"]
    if f"PUT {one}" in ANSWERS:
        change = {"max_kbps": 9} if noun == "bandwidth_limit_rule" else {"description": "changed"}
        await t.call(f"PUT {one}", {noun: change}, admin=admin)
    for route in () if noun in WITHOUT_TAGS else TAGS:
        await t.call(
            route.format(one), {"tags": ["a"]} if route in ("PUT {}/tags", "POST {}/tags") else None, admin=admin
        )
    await t.call(f"GET {one}")
    await t.call(f"GET {path}", admin=True, params={"limit": 1})


async def tour(t: Tour) -> None:
    ids = t.ids
    ids |= {"project": "demo", "tag": "b", "extension": "router", "rule_type": "bandwidth_limit"}
    public = (await t.call("POST /v2.0/networks", {"network": {"router:external": True}}, admin=True))["network"]["id"]
    await t.call("POST /v2.0/subnets bulk", {"subnets": [{"network_id": public, "cidr": "203.0.113.0/24"}]})
    await _visit(t, "network")
    await _visit(t, "subnetpool", prefixes=["10.1.0.0/16"], default_prefixlen=24)
    route = {"destination": "10.9.0.0/24", "nexthop": "10.1.0.9"}
    await _visit(t, "subnet", network_id=ids["network"], subnetpool_id=ids["subnetpool"], host_routes=[route])
    await _visit(t, "security_group", name="web")
    rule = {"security_group_id": ids["security_group"], "direction": "ingress"}
    await _visit(t, "security_group_rule", **rule, protocol=6, port_range_min=80, port_range_max=80)
    await _visit(t, "port", network_id=ids["network"], allowed_address_pairs=[{"ip_address": "10.1.0.99"}])
    await _visit(t, "router", external_gateway_info={"network_id": public})
    await t.call(f"PUT {ROUTER_PATH}/add_router_interface", {"subnet_id": ids["subnet"]})
    for verb in ("add", "remove"):
        await t.call(f"PUT {ROUTER_PATH}/{verb}_extraroutes", {"router": {"routes": [route]}})
    await _visit(t, "floatingip", floating_network_id=public)
    await _visit(t, "port_forwarding", internal_port_id=ids["port"], internal_port=22, external_port=22)
    await _visit(t, "policy", name="gold")
    for each in POLICY_TAGS:
        await t.call(each, {"tags": ["a"]} if each[0] == "P" and each.endswith("/tags") else None, admin=True)
    await _visit(t, "bandwidth_limit_rule", max_kbps=1000)
    for noun, fields in {"network": {}, "security_group": {}, "security_group_rule": rule}.items():
        await t.call(f"POST {COLLECTIONS[noun][0]} bulk", {_plural(noun): [fields]})
    await t.call("POST /v2.0/ports bulk", {"ports": [{"network_id": public}]})
    await t.call("PUT /v2.0/quotas/{project}", {"quota": {"subnetpool": 5}}, admin=True)
    for each in (*READ_ONLY, "GET /v2.0/quotas", "GET /v2.0/floatingips", "GET /v2.0/qos/policies"):
        await t.call(each, admin=True)
    await t.call("DELETE /v2.0/quotas/{project}", admin=True)
    for noun in reversed(COLLECTIONS):
        if noun == "router":
            await t.call(f"PUT {ROUTER_PATH}/remove_router_interface", {"subnet_id": ids["subnet"]})
        await t.call(f"DELETE {_one(noun)}", admin=noun in OF_ADMINS)


REFERENCE = Reference(
    API, ANSWERS, tour, error={"NeutronError": dict.fromkeys(("type", "message", "detail"), str)}, serve=serve
)
