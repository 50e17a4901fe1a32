"""Octavia's API reference. It has no microversions, and its answers have the fields of all versions.

Where the reference and Octavia differ, the table follows what clients are written for. Updates answer 200, not 202:
gophercloud accepts nothing else for a pool. Items also have `tenant_id`, and a monitor has `pools` in place of `pool_id`.
"""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ringstead.api.balancer.api import API
from tests.ringstead.api.answers.shapes import TIME_Z, URL, UUID, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour
from tests.ringstead.api.support import ServedApi, served_api
from tests.support.balancers import allow_balancers

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")
ERROR = {"faultcode": ("Client", "Server"), "faultstring": str, "debuginfo": None}
IDS = [{"id": UUID}]
LINKS = [{"rel": str, "href": URL}]
STATUS = {
    "id": UUID,
    "name": str,
    "provisioning_status": ("ACTIVE", "DELETED", "ERROR", "PENDING_CREATE", "PENDING_UPDATE", "PENDING_DELETE"),
    "operating_status": ("ONLINE", "DRAINING", "OFFLINE", "DEGRADED", "ERROR", "NO_MONITOR"),
}
COMMON = {
    **STATUS,
    "admin_state_up": bool,
    "project_id": str,
    "tenant_id": str,
    "tags": [str],
    "created_at": TIME,
    "updated_at": (TIME, None),
}
TLS = {"alpn_protocols": ([str], None), "tls_ciphers": str | None, "tls_versions": ([str], None)}
BALANCER = {
    **COMMON,
    "description": str,
    "additional_vips": list,
    "availability_zone": str | None,
    "flavor_id": (UUID, None),
    "listeners": IDS,
    "pools": IDS,
    "provider": str,
    "vip_address": str,
    "vip_network_id": UUID,
    "vip_port_id": UUID,
    "vip_qos_policy_id": (UUID, None),
    "vip_sg_ids": [UUID],
    "vip_subnet_id": UUID,
    "vip_vnic_type": ("normal", "direct"),
}
LISTENER = {
    **COMMON,
    **TLS,
    "description": str,
    "allowed_cidrs": ([str], None),
    "client_authentication": ("NONE", "OPTIONAL", "MANDATORY"),
    "client_ca_tls_container_ref": str | None,
    "client_crl_container_ref": str | None,
    "connection_limit": int,
    "default_pool_id": (UUID, None),
    "default_tls_container_ref": str | None,
    "hsts_include_subdomains": bool,
    "hsts_max_age": int | None,
    "hsts_preload": bool,
    "insert_headers": {str: str},
    "l7policies": IDS,
    "loadbalancers": IDS,
    "protocol": str,
    "protocol_port": int,
    "sni_container_refs": [str],
    "timeout_client_data": int,
    "timeout_member_connect": int,
    "timeout_member_data": int,
    "timeout_tcp_inspect": int,
}
PERSISTENCE = {
    "type": ("APP_COOKIE", "HTTP_COOKIE", "SOURCE_IP"),
    "cookie_name": str | None,
    "persistence_timeout": int | None,
    "persistence_granularity": str | None,
}
POOL = {
    **COMMON,
    **TLS,
    "description": str,
    "ca_tls_container_ref": str | None,
    "crl_container_ref": str | None,
    "healthmonitor_id": (UUID, None),
    "lb_algorithm": str,
    "listeners": IDS,
    "loadbalancers": IDS,
    "members": IDS,
    "protocol": str,
    "session_persistence": (PERSISTENCE, None),
    "tls_container_ref": str | None,
    "tls_enabled": bool,
}
MEMBER = {
    **COMMON,
    "address": str,
    "backup": bool,
    "monitor_address": str | None,
    "monitor_port": int | None,
    "protocol_port": int,
    "subnet_id": (UUID, None),
    "vnic_type": ("normal", "direct"),
    "weight": int,
}
MONITOR = {
    **COMMON,
    "delay": int,
    "domain_name": str | None,
    "expected_codes": str | None,
    "http_method": str | None,
    "http_version": float | None,
    "max_retries": int,
    "max_retries_down": int,
    "pools": IDS,
    "timeout": int,
    "type": str,
    "url_path": str | None,
}
WHOLE = {
    **BALANCER,
    "listeners": [LISTENER],
    "pools": [{**POOL, "members": [MEMBER], "healthmonitor": (MONITOR, None)}],
}
MONITOR_STATUS = {**STATUS, "type": str}
POOL_STATUS = {
    **STATUS,
    "healthmonitor": (MONITOR_STATUS, {}),
    "health_monitor": optional(MONITOR_STATUS),  # as Octavia itself calls it
    "members": [{**STATUS, "address": str, "protocol_port": int}],
}
TREE = {**STATUS, "listeners": [{**STATUS, "l7policies": list, "pools": [POOL_STATUS]}], "pools": [POOL_STATUS]}
STATISTICS = dict.fromkeys(("active_connections", "bytes_in", "bytes_out", "request_errors", "total_connections"), int)
QUOTA = {
    **dict.fromkeys(("healthmonitor", "l7policy", "l7rule", "listener", "loadbalancer", "member", "pool"), int | None),
    **dict.fromkeys(("health_monitor", "load_balancer"), int | None),  # Octavia still sends the older names
}
DESCRIBED = [{"name": str, "description": str}]
VERSION = {"id": re.compile(r"v2\.\d+"), "status": ("SUPPORTED", "CURRENT"), "updated": TIME_Z, "links": LINKS}
REFUSED = Answer(501, ERROR)

L = "/v2/lbaas"
KINDS = {
    "loadbalancer": (f"{L}/loadbalancers", BALANCER),
    "listener": (f"{L}/listeners", LISTENER),
    "pool": (f"{L}/pools", POOL),
    "member": (f"{L}/pools/{{pool}}/members", MEMBER),
    "healthmonitor": (f"{L}/healthmonitors", MONITOR),
}
NOT_OFFERED = {
    "l7policies": "l7policies",
    "flavors": "flavors",
    "flavorprofiles": "flavorprofiles",
    "availabilityzones": "availability_zones",
    "availabilityzoneprofiles": "availability_zone_profiles",
}


def listed(name: str, shape: object) -> Answer:
    return Answer(200, {name: [shape], f"{name}_links": LINKS})


ANSWERS = {
    "GET /": Answer(200, {"versions": [VERSION]}),
    "GET /v2/octavia/amphorae": listed("amphorae", dict),
    **{f"GET {path}": listed(f"{noun}s", shape) for noun, (path, shape) in KINDS.items()},
    **{f"POST {path}": Answer(201, {noun: shape}) for noun, (path, shape) in KINDS.items()},
    **{f"GET {path}/{{{noun}}}": Answer(200, {noun: shape}) for noun, (path, shape) in KINDS.items()},
    **{f"PUT {path}/{{{noun}}}": Answer(200, {noun: shape}) for noun, (path, shape) in KINDS.items()},
    **{f"DELETE {path}/{{{noun}}}": Answer(204) for noun, (path, _) in KINDS.items()},
    f"POST {L}/loadbalancers whole": Answer(201, {"loadbalancer": WHOLE}),
    f"GET {L}/loadbalancers/{{loadbalancer}}/status": Answer(200, {"statuses": {"loadbalancer": TREE}}),
    f"GET {L}/loadbalancers/{{loadbalancer}}/statuses": Answer(200, {"statuses": {"loadbalancer": TREE}}),
    f"GET {L}/loadbalancers/{{loadbalancer}}/stats": Answer(200, {"stats": STATISTICS}),
    f"PUT {L}/loadbalancers/{{loadbalancer}}/failover": REFUSED,
    f"GET {L}/listeners/{{listener}}/stats": Answer(200, {"stats": STATISTICS}),
    f"PUT {L}/pools/{{pool}}/members": Answer(202),
    f"GET {L}/providers": Answer(200, {"providers": DESCRIBED}),
    f"GET {L}/providers/{{provider}}/flavor_capabilities": Answer(200, {"flavor_capabilities": DESCRIBED}),
    f"GET {L}/providers/{{provider}}/availability_zone_capabilities": Answer(
        200, {"availability_zone_capabilities": DESCRIBED}
    ),
    f"GET {L}/quotas": listed("quotas", {**QUOTA, "project_id": str}),
    f"GET {L}/quotas/defaults": Answer(200, {"quota": QUOTA}),
    f"GET {L}/quotas/{{project}}": Answer(200, {"quota": QUOTA}),
    f"PUT {L}/quotas/{{project}}": Answer(202, {"quota": QUOTA}),
    f"DELETE {L}/quotas/{{project}}": Answer(202),
    **{f"GET {L}/{path}": listed(name, dict) for path, name in NOT_OFFERED.items()},
    **{f"POST {L}/{path}": REFUSED for path in NOT_OFFERED},
}


@asynccontextmanager
async def serve(folder: Path) -> AsyncIterator[ServedApi]:
    with pytest.MonkeyPatch.context() as patch:
        allow_balancers(patch)
        async with served_api(folder) as api:
            yield api


async def tour(t: Tour) -> None:
    t.ids |= {"project": "demo", "provider": "amphora"}
    wanted = {"name": "lan", "provider:network_type": "vlan", "provider:segmentation_id": 7}
    network = (await t.root.post("/network/v2.0/networks", json={"network": wanted})).json()["network"]
    wanted = {"network_id": network["id"], "cidr": "10.7.0.0/24", "ip_version": 4}
    subnet = (await t.root.post("/network/v2.0/subnets", json={"subnet": wanted})).json()["subnet"]
    await t.settle()

    async def create(noun: str, **body: object) -> str:
        t.ids[noun] = (await t.call(f"POST {KINDS[noun][0]}", {noun: body}))[noun]["id"]
        return t.ids[noun]

    listener = {"protocol": "HTTP", "protocol_port": 80, "insert_headers": {"X-Forwarded-For": "true"}}
    pool = {"protocol": "HTTP", "lb_algorithm": "ROUND_ROBIN"}
    member = {"address": "10.7.0.50", "protocol_port": 8080}
    monitor = {"type": "HTTP", "delay": 5, "timeout": 3, "max_retries": 1}
    listeners = [listener | {"default_pool": pool | {"members": [member], "healthmonitor": monitor}}]
    await t.call(
        f"POST {L}/loadbalancers whole", {"loadbalancer": {"vip_subnet_id": subnet["id"], "listeners": listeners}}
    )
    balancer_id = await create("loadbalancer", vip_subnet_id=subnet["id"], tags=["a"])
    listener_id = await create("listener", loadbalancer_id=balancer_id, allowed_cidrs=["10.0.0.0/8"], **listener)
    await create("pool", loadbalancer_id=balancer_id, **pool)
    pool_id = await create("pool", listener_id=listener_id, session_persistence={"type": "SOURCE_IP"}, **pool)
    await create("member", subnet_id=subnet["id"], monitor_port=81, **member)
    await create("healthmonitor", pool_id=pool_id, http_version=1.1, domain_name="a.test", **monitor)
    await t.call(f"PUT {L}/pools/{{pool}}/members", {"members": [member]})
    for noun, (path, _) in KINDS.items():
        await t.call(f"PUT {path}/{{{noun}}}", {noun: {"name": "new"}})
    await t.call(f"PUT {L}/loadbalancers/{{loadbalancer}}/failover", admin=True)
    await t.call(f"PUT {L}/quotas/{{project}}", {"quota": {"loadbalancer": 5}}, admin=True)
    for path in NOT_OFFERED:
        await t.call(f"POST {L}/{path}", {})
    for route in ANSWERS:
        if route.startswith("GET "):
            await t.call(route, admin="amphorae" in route)
    await t.call(f"DELETE {L}/quotas/{{project}}", admin=True)
    for noun, (path, _) in reversed(KINDS.items()):
        await t.call(f"DELETE {path}/{{{noun}}}", params={"cascade": "true"} if noun == "loadbalancer" else {})


REFERENCE = Reference(API, ANSWERS, tour, ERROR, lambda path: path.replace("/v2.0/", "/v2/"), serve)
