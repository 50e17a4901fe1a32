"""Network quotas. -1 is no limit, which is the default."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.routes import Routes, Rule
from scheduler.answers.neutron import owned_by
from scheduler.answers.projects import NetworkQuota
from scheduler.requests.projects import ListNetworkQuotas, SetNetworkQuota, ShowNetworkQuota

_KINDS: Final = {
    "network": "networks",
    "subnet": "subnets",
    "port": "ports",
    "router": "routers",
    "floatingip": "floating_ips",
    "security_group": "security_groups",
    "security_group_rule": "rules",
    "subnetpool": "subnet_pools",
}
_ABSENT: Final = {"rbac_policy": 0}
"""Clients expect it, and nobody can create any."""

routes = Routes("/v2.0/quotas")


def _limits(quota: NetworkQuota) -> dict[str, int]:
    return {name: quota.limits.get(kind, -1) for name, kind in _KINDS.items()} | _ABSENT


@routes.get("", Rule.ADMIN)
async def list_quotas(call: Call) -> Json:
    """The quotas of the projects that have a limit."""
    found = await call.ask(ListNetworkQuotas())
    return {"quotas": [_limits(NetworkQuota(each.limits, {})) | owned_by(each.id) for each in found]}


@routes.get("/{project}", Rule.READER)
async def show_quota(call: Call) -> Json:
    return {"quota": _limits(await call.ask(ShowNetworkQuota(call.path("project"))))}


@routes.get("/{project}/default", Rule.READER)
async def show_defaults(call: Call) -> Json:
    return {"quota": _limits(replace(await call.ask(ShowNetworkQuota(call.path("project"))), limits={}))}


@routes.get("/{project}/details", Rule.READER)
@routes.get("/{project}/details.json", Rule.READER)  # as gophercloud asks
async def show_details(call: Call) -> Json:
    quota = await call.ask(ShowNetworkQuota(call.path("project")))
    used = {name: quota.used[kind] for name, kind in _KINDS.items()} | _ABSENT
    return {
        "quota": {name: {"limit": limit, "used": used[name], "reserved": 0} for name, limit in _limits(quota).items()}
    }


@routes.put("/{project}", Rule.ADMIN)
async def set_quota(call: Call) -> Json:
    """Limits that are not named stay."""
    body = (await call.body("quota")).only(*_KINDS, "force", "check_limit", **_ABSENT)
    limits = {kind: body.integer(name, minimum=-1) for name, kind in _KINDS.items() if name in body}
    check_use = body.flag("check_limit", not body.flag("force", True))
    return {"quota": _limits(await call.ask(SetNetworkQuota(call.path("project"), limits, check_use)))}


@routes.delete("/{project}", Rule.ADMIN, 204)
async def reset_quota(call: Call) -> None:
    """Remove the project's limits."""
    await call.ask(SetNetworkQuota(call.path("project"), dict.fromkeys(_KINDS.values(), -1)))
