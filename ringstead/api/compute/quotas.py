"""Quotas and limits of Compute: those of `ringstead quota`. The others are fixed, and can't be set to another value."""

from __future__ import annotations

from typing import Final

from ringstead.api.compute.versions import PREFIX, at_least
from ringstead.api.core.call import Call, Json
from ringstead.api.core.routes import Routes, Rule
from scheduler.lifecycle.images.image_catalog import LABELS_MAX
from scheduler.lifecycle.servers.labels import KEYS_MAX
from scheduler.requests.projects import SetQuota, ShowNetworkQuota, ShowQuota
from scheduler.requests.servers import ListGroups

_SETTABLE: Final = {"instances": "servers", "cores": "vcpus", "ram": "memory_mib"}
_FIXED: Final = {"key_pairs": -1, "metadata_items": KEYS_MAX, "server_groups": -1, "server_group_members": -1}
_FILES: Final = dict.fromkeys(("injected_files", "injected_file_content_bytes", "injected_file_path_bytes"), 0)
_NETWORK: Final = dict.fromkeys(("fixed_ips", "floating_ips", "security_groups", "security_group_rules"), -1)
_LIMITS: Final = {
    "maxTotalInstances": "instances",
    "maxTotalCores": "cores",
    "maxTotalRAMSize": "ram",
    "maxTotalKeypairs": "key_pairs",
    "maxServerMeta": "metadata_items",
    "maxServerGroups": "server_groups",
    "maxServerGroupMembers": "server_group_members",
    "maxPersonality": "injected_files",
    "maxPersonalitySize": "injected_file_content_bytes",
}
_USED: Final = {
    "totalInstancesUsed": "instances",
    "totalCoresUsed": "cores",
    "totalRAMUsed": "ram",
    "totalServerGroupsUsed": "server_groups",
}
_NETWORK_LIMITS: Final = {
    "maxSecurityGroups": "security_groups",
    "maxSecurityGroupRules": "rules",
    "maxTotalFloatingIps": "floating_ips",
}
_NETWORK_USED: Final = {"totalSecurityGroupsUsed": "security_groups", "totalFloatingIpsUsed": "floating_ips"}

routes = Routes(PREFIX)


def _fixed(call: Call) -> dict[str, int]:
    return _FIXED | ({} if at_least(call, 57) else _FILES) | ({} if at_least(call, 36) else _NETWORK)


async def _details(call: Call, project: str) -> dict[str, Json]:
    found = await call.ask(ShowQuota(project))
    limits = _fixed(call) | {name: getattr(found.quota, field) for name, field in _SETTABLE.items()}
    used = {name: getattr(found.usage, field) for name, field in _SETTABLE.items()}
    groups = await call.ask(ListGroups(project))
    used["server_groups"] = len(groups)
    return {
        name: {"limit": -1 if limit is None else limit, "in_use": used.get(name, 0), "reserved": 0}
        for name, limit in limits.items()
    }


@routes.get("/limits", Rule.READER)
async def _show_limits(call: Call) -> Json:
    project = call.query.text("tenant_id", call.project)
    found = await _details(call, project)
    limits = {key: found[name]["limit"] for key, name in _LIMITS.items() if name in found}
    limits |= {key: found[name]["in_use"] for key, name in _USED.items()}
    if not at_least(call, 39):
        limits["maxImageMeta"] = LABELS_MAX
    if not at_least(call, 36):
        network = await call.ask(ShowNetworkQuota(project))
        limits |= {key: network.limits.get(kind, -1) for key, kind in _NETWORK_LIMITS.items()}
        limits |= {key: network.used[kind] for key, kind in _NETWORK_USED.items()}
    return {"limits": {"rate": [], "absolute": limits}}


@routes.get("/os-quota-sets/{project}", Rule.READER)
async def _show(call: Call) -> Json:
    found = await _details(call, call.path("project"))
    return {"quota_set": {"id": call.path("project")} | {name: each["limit"] for name, each in found.items()}}


@routes.get("/os-quota-sets/{project}/detail", Rule.READER)
async def _show_details(call: Call) -> Json:
    return {"quota_set": {"id": call.path("project"), **await _details(call, call.path("project"))}}


@routes.get("/os-quota-sets/{project}/defaults", Rule.READER)
async def _show_defaults(call: Call) -> Json:
    return {"quota_set": (await _show(call))["quota_set"] | dict.fromkeys(_SETTABLE, -1)}


@routes.put("/os-quota-sets/{project}", Rule.ADMIN)
async def _update(call: Call) -> Json:
    """A quota may always be below what is used, so `force` changes nothing."""
    body = (await call.body("quota_set")).only(*_SETTABLE, "force", **_fixed(call))
    wanted = {field: body.integer(name, minimum=-1) for name, field in _SETTABLE.items() if name in body}
    await call.ask(SetQuota(call.path("project"), **wanted))
    return {"quota_set": {name: each["limit"] for name, each in (await _details(call, call.path("project"))).items()}}


@routes.delete("/os-quota-sets/{project}", Rule.ADMIN, 202)
async def _reset(call: Call) -> None:
    await call.ask(SetQuota(call.path("project"), servers=-1, vcpus=-1, memory_mib=-1))
