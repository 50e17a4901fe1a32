"""The part of the Placement API that Horizon's Hypervisors page reads: each host with its capacity and use.

It is read-only, because the scheduler keeps its own claims. Source: `get_providers` in Horizon 27.
"""

from __future__ import annotations

from ringstead.api.compute.hosts import capacity
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered
from ringstead.api.core.routes import Api, Routes, Rule
from scheduler.answers.hosts import HostDetails
from scheduler.requests.hosts import ListHosts
from scheduler.requests.storage import ListStorage
from storage_node.http_phrases import phrase_of

routes = Routes()


def _error_body(error: ApiError) -> Json:
    return {"errors": [{"status": error.status, "title": phrase_of(error.status), "detail": str(error)}]}


API = Api("placement", [routes], _error_body, versions=((1, 0), (1, 14)))


@routes.get("", Rule.PUBLIC)
async def _versions(call: Call) -> Json:
    version = {"id": "v1.0", "status": "CURRENT", "min_version": "1.0", "max_version": "1.14"}
    return {"versions": [{**version, "links": [{"rel": "self", "href": f"{call.url}/placement"}]}]}


def _provider(call: Call, host: HostDetails) -> Json:
    tree = {"parent_provider_uuid": None, "root_provider_uuid": host.id} if call.version >= (1, 14) else {}
    own = f"/placement/resource_providers/{host.id}"
    links = [{"rel": "self", "href": own}, *({"rel": rel, "href": f"{own}/{rel}"} for rel in ("inventories", "usages"))]
    return {"uuid": host.id, "name": host.name, "generation": 0, "links": links, **tree}


async def _find(call: Call) -> HostDetails:
    for host in await call.ask(ListHosts()):
        if host.id == call.path("host"):
            return host
    raise ApiError(404, f"there is no resource provider {call.path('host')!r}")


@routes.get("/resource_providers", Rule.ADMIN)
async def _list(call: Call) -> Json:
    call.query.only("name", "uuid")
    providers = [_provider(call, host) for host in await call.ask(ListHosts())]
    return {"resource_providers": filtered(call, providers, "name", "uuid")}


@routes.get("/resource_providers/{host}", Rule.ADMIN)
async def _show(call: Call) -> Json:
    return _provider(call, await _find(call))


def _inventory(total: int, ratio: float = 1.0) -> Json:
    return {"total": total, "reserved": 0, "min_unit": 1, "max_unit": total, "step_size": 1, "allocation_ratio": ratio}


@routes.get("/resource_providers/{host}/inventories", Rule.ADMIN)
async def _show_inventories(call: Call) -> Json:
    host = await _find(call)
    inventories = {
        "VCPU": _inventory(host.processors, host.vcpu_limit / max(1, host.processors)),
        "MEMORY_MB": _inventory(host.memory_limit_mib),
        "DISK_GB": _inventory(capacity([host], await call.ask(ListStorage()))["local_gb"]),
    }
    return {"resource_provider_generation": 0, "inventories": inventories}


@routes.get("/resource_providers/{host}/usages", Rule.ADMIN)
async def _show_usages(call: Call) -> Json:
    host = await _find(call)
    disk_gib = capacity([host], await call.ask(ListStorage()))["local_gb_used"]
    usages = {"VCPU": host.vcpus, "MEMORY_MB": host.memory_mib, "DISK_GB": disk_gib}
    return {"resource_provider_generation": 0, "usages": usages}
