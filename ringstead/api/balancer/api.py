"""The Load Balancer API: its version documents, providers and quotas, and the answers about what is not offered."""

from __future__ import annotations

from typing import Final

from ringstead.api.balancer import key_manager, resources
from ringstead.api.core.call import Call, Json
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.network.lists import selected
from scheduler.answers.projects import NetworkQuota
from scheduler.networks.balancers.rules import PROVIDERS
from scheduler.requests.projects import SetNetworkQuota, ShowNetworkQuota

MINOR_VERSION: Final = 13
"""Clients choose features by it. 2.14 brought availability zones, and 2.15 the choice of ciphers."""
_UPDATED: Final = "2019-09-13T00:00:00Z"
"""The date of Octavia's version 2.13."""
NOT_OFFERED: Final = {
    "l7policies": ("l7policies", "L7 policies"),
    "flavors": ("flavors", "flavors"),
    "flavorprofiles": ("flavorprofiles", "flavor profiles"),
    "availabilityzones": ("availability_zones", "availability zones"),
    "availabilityzoneprofiles": ("availability_zone_profiles", "availability zone profiles"),
}
"""By path: the name of the list, and what people call it."""
_QUOTA: Final = "load_balancers"
_QUOTA_NAMES: Final = ("load_balancer", "loadbalancer")
_FIXED_QUOTAS: Final = {
    **dict.fromkeys(("listener", "pool", "member", "health_monitor", "healthmonitor"), -1),
    **dict.fromkeys(("l7policy", "l7rule"), 0),
}
"""Parts are limited for each load balancer instead."""

root, routes = Routes(), Routes(*resources.PREFIXES)


def octavia_body(error: ApiError) -> Json:
    """The error as Octavia writes it."""
    return {"faultcode": "Client" if error.status < 500 else "Server", "faultstring": str(error), "debuginfo": None}


@root.get("/", Rule.PUBLIC)
async def versions(call: Call) -> Json:
    """cloud-provider-openstack takes the last one for the current one."""
    common = {"updated": _UPDATED, "links": [{"rel": "self", "href": f"{call.url}/balancer/v2"}]}
    return {
        "versions": [
            {"id": f"v2.{minor}", "status": "CURRENT" if minor == MINOR_VERSION else "SUPPORTED", **common}
            for minor in range(MINOR_VERSION + 1)
        ]
    }


@root.get("/v2/octavia/amphorae", Rule.ADMIN)
@root.get("/v2.0/octavia/amphorae", Rule.ADMIN)
async def list_amphorae(call: Call) -> Json:
    """List no amphorae: hosts run HAProxy themselves."""
    return {"amphorae": [], "amphorae_links": []}


@routes.get("/providers", Rule.READER)
async def list_providers(call: Call) -> Json:
    providers = ({"name": name, "description": "HAProxy and nftables on the hosts"} for name in PROVIDERS)
    return {"providers": [selected(call, each) for each in filtered(call, providers, "name", "description")]}


def _add_empty_list(path: str, *names: str) -> None:
    @routes.get(path, Rule.READER)
    async def list_none(call: Call) -> Json:
        return {name: [] for name in names}


def _add_refusal(path: str, title: str) -> None:
    @routes.post(path, Rule.MEMBER)
    async def refuse(call: Call) -> None:
        raise ApiError(501, f"{title} are not supported for load balancers")


for _path, (_name, _title) in NOT_OFFERED.items():
    _add_empty_list(f"/{_path}", _name, f"{_name}_links")
    _add_refusal(f"/{_path}", _title)
for _name in ("flavor_capabilities", "availability_zone_capabilities"):
    _add_empty_list(f"/providers/{{provider}}/{_name}", _name)


# ---------------------------------------------------------------------------------------------------------------- quotas


def _limits(quota: NetworkQuota) -> Json:
    return dict.fromkeys(_QUOTA_NAMES, quota.limits.get(_QUOTA, -1)) | _FIXED_QUOTAS


@routes.get("/quotas", Rule.READER)
async def list_quotas(call: Call) -> Json:
    """List the quota of one project: the caller's, or the one in the query."""
    project = call.query.text("project_id", call.project)
    return {
        "quotas": [{"project_id": project, **_limits(await call.ask(ShowNetworkQuota(project)))}],
        "quotas_links": [],
    }


@routes.get("/quotas/defaults", Rule.READER)
async def show_defaults(call: Call) -> Json:
    """Show the default quota, which has no limit."""
    return {"quota": _limits(NetworkQuota({}, {}))}


@routes.get("/quotas/{project}", Rule.READER)
async def show_quota(call: Call) -> Json:
    """-1 is no limit."""
    return {"quota": _limits(await call.ask(ShowNetworkQuota(call.path("project"))))}


@routes.put("/quotas/{project}", Rule.ADMIN, 202)
async def set_quota(call: Call) -> Json:
    """Set a project's quota. Only the number of load balancers can be set."""
    body = (await call.body("quota")).only(*_QUOTA_NAMES, **_FIXED_QUOTAS)
    name = next((each for each in _QUOTA_NAMES if each in body), "")
    limits = {_QUOTA: body.integer(name, -1, minimum=-1)} if name else {}
    return {"quota": _limits(await call.ask(SetNetworkQuota(call.path("project"), limits)))}


@routes.delete("/quotas/{project}", Rule.ADMIN, 202)
async def reset_quota(call: Call) -> None:
    """Remove the project's limits."""
    await call.ask(SetNetworkQuota(call.path("project"), {_QUOTA: -1}))


API: Final = Api(
    "balancer", [root, routes, *routes_beside(__name__, Routes, skip=[key_manager.__name__])], octavia_body
)
