"""Each field of each create and update request is refused, or stored and returned."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase

import pytest

from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.answers import balancer, database, identity, network
from tests.ringstead.api.readback.probe import ROUTES, Probe, differences
from tests.ringstead.api.readback.resources import RESOURCES
from tests.ringstead.api.support import served_api

SERVE = {each.API.name: each.REFERENCE.serve for each in (balancer, database, identity, network)}
EXCEPTIONS = {
    "secrets are never shown": {
        "identity": "users/password:lost application_credentials/secret:lost",
        "keymanager": "secrets/payload:lost",
    },
    "it steers the request, and upstream doesn't show it either": {
        "volume": "*/force:lost os-quota-sets/tenant_id:lost",
        "identity": "regions/enabled:lost",
        "orchestration": "stacks/converge:lost",
        "database": "instances/nics:lost backups/incremental:lost backups/storage_driver:lost",
        "compute": "os-quota-sets/force:lost",
        "network": "quotas/force:lost quotas/check_limit:lost",
    },
    "it is a set, upstream too": {
        "network": "*/tags:order subnetpools/prefixes:order ports/fixed_ips:order routers/routes:order",
        "identity": "application_credentials/roles:order",
        **dict.fromkeys(("compute", "image", "balancer"), "*/tags:order"),
    },
    "upstream also answers with the canonical spelling": {
        "network": "subnets/cidr:case subnets/gateway_ip:case subnets/allocation_pools:case ports/mac_address:case"
        " ports/allowed_address_pairs:case *-rules/ethertype:case *-rules/protocol:case",
        "identity": "*/expires_at:case",
        "compute": "servers/OS-DCF:diskConfig:case servers/accessIPv6:case",
        "baremetal": "*uuid:case ports/address:case",
    },
    "it refers to something, which is shown with its own ID and fields": {
        "identity": "users/domain_id:case */roles:case */roles:lost",
        "compute": "servers/imageRef:lost servers/networks:lost",
        "database": "instances/flavorRef:lost instances/datastore:lost",
    },
    "a part belongs to its parent's project, and upstream ignores the field too": {
        "network": "bandwidth_limit_rules/*_id:lost",
        "balancer": "*/project_id:c* */tenant_id:c*",
    },
    "it is read-only, and clients send back what they have read": {
        "alarming": "alarms/alarm_id:* alarms/*timestamp:* alarms/state_reason:*",
        "orchestration": "stacks/id:* stacks/stack_name:*",
    },
    "an empty value asks for the default, or changes nothing": {
        "compute": "servers/OS-DCF:diskConfig:not-emptied",
        "network": "tags/tags:not-emptied",  # POST adds tags
        "baremetal": "nodes/*_interface:not-emptied",
        "alarming": "alarms/severity:not-emptied alarms/state:not-emptied",
        "balancer": "loadbalancers/vip_vnic_type:not-emptied listeners/client_authentication:not-emptied",
    },
    "clients always send false, and a router on libvirt hosts is always highly available": {
        "network": "routers/ha:changed",
    },
    "another route shows it": {
        "orchestration": "stacks/template:lost",
    },
}
"""By reason and API: patterns of "collection/field:how"."""
NOT_PROBED = {
    "actions and queries, which store no fields": r"/(actions?|states|management|query|search|signal|preview|validate)\b"
    r"|/(tokens|password|root|remote-consoles|restore|failover|delete_keys|file|stage|import|state)$|/(add|remove)_\w+$"
    r"|/os-services/|/resources/|/maintenance$",
    "they connect two resources": r"^PUT /identity.*/(roles|implies|users)/{\w+}$|attachments|/os-interface$|/vifs$",
    "another form of a probed route": r"/(tags|metadata|(os-)?extra_specs)/{[\w:]+}$|/$|/v2.0/lbaas/|/volume/v3/{scope}/"
    r"|^PUT .*/(regions/{region}|members)$|/{stack_name}/{stack}$|/v2.0/policies/",
    "always refused": r"/lbaas/(l7policies|flavor|availabilityzone)|/software_|/{stack}/snapshots",
    "no GET shows one by its ID": r"/os-security-group-rules$|/alarming/v2/quotas$|/{instance}/(databases|users)",
    "they need a network with a running router": r"/os-floating-ips$|/port_forwardings",
}
"""By reason: a regular expression for "METHOD /path"."""


@pytest.mark.slow
@pytest.mark.parametrize("name", RESOURCES)
async def test_what_is_accepted_reads_back(name, tmp_path):
    """No field is dropped or rewritten, except as listed, and each listed exception still occurs."""
    async with SERVE.get(name, served_api)(tmp_path) as api:
        ids = {"scope": "demo", "project": "demo", "user": "demo:root"}
        probe = Probe(api, await api.user(name="root", admin=True), ids)
        if name == "volume":  # it is quickly copied
            ids["small_volume"] = (await api.cloud.do(CreateVolume("small", "demo", 1 << 20, "z1"))).subject
        for kind in RESOURCES[name]:
            if kind.path.startswith(f"/{name}/"):
                await probe.examine(kind)
            await probe.create(kind)
    allowed = [pattern for by_api in EXCEPTIONS.values() for pattern in by_api.get(name, "").split()]
    problems = [f"{key}: {how}" for key, how in probe.found.items() if not any(fnmatchcase(key, p) for p in allowed)]
    problems += [f"{p} no longer occurs" for p in allowed if not any(fnmatchcase(key, p) for key in probe.found)]
    assert not problems, "\n".join(problems)


def test_every_route_that_writes_is_probed_or_has_a_reason():
    """A new route can't be added without a place in one of the tables."""
    probed = {route for kinds in RESOURCES.values() for kind in kinds for route in kind.writes}
    others = [f"{method} {path}" for method, path in ROUTES - probed if method in ("POST", "PUT", "PATCH")]
    assert not [route for route in others if not any(re.search(each, route) for each in NOT_PROBED.values())]
    assert all(any(re.search(each, route) for route in others) for each in NOT_PROBED.values())


def test_each_kind_of_difference_is_found():
    """Fields that the answer adds, and another empty value, are none."""
    sent = {"a": "x", "b": ["1", "2"], "c": "Ab", "d": "a\nb", "e": True, "f": "", "g": [], "h": [{"k": 1}]}
    shown = {"b": ["2", "1"], "c": "ab", "d": "a b", "e": 1, "f": "old", "g": None, "h": [{"k": 1, "more": 2}]}
    assert list(differences(sent, shown)) == ["lost", "order", "case", "spaces", "changed", "not-emptied"]
