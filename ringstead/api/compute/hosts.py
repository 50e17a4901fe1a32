"""Zones, hypervisors and services. Each host is one hypervisor and one `nova-compute` service."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import Final

from ringstead.api.compute.versions import PREFIX, at_least, since
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import (
    GIB,
    availability_zones,
    heartbeat,
    zone_label,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered, listing
from ringstead.api.core.routes import Routes, Rule
from ringstead_common.messages import short
from scheduler.answers.hosts import HostDetails
from scheduler.answers.storage import StorageDetails
from scheduler.lifecycle.servers.summaries import ServerSummary
from scheduler.requests.hosts import DisableHost, EnableHost, ForceHostDown, ListHosts
from scheduler.requests.servers import SummarizeServers
from scheduler.requests.storage import ListStorage

_BINARY: Final = "nova-compute"

routes = Routes(PREFIX)


def _id(call: Call, host: HostDetails) -> str | int:
    return host.id if at_least(call, 53) else host.device_id


def _condition(host: HostDetails) -> Json:
    return {
        "state": "down" if host.is_down else "up",
        "status": "disabled" if host.state in ("disabled", "maintenance") else "enabled",
    }


async def _find(call: Call, wanted: str) -> HostDetails:
    for host in await call.ask(ListHosts()):
        if str(_id(call, host)) == wanted:
            return host
    raise ApiError(404, f"there is no host with the ID {wanted!r}")


@routes.get("/os-availability-zone", Rule.READER)
async def _list_zones(call: Call) -> Json:
    return {"availabilityZoneInfo": [zone | {"hosts": None} for zone in await availability_zones(call)]}


@routes.get("/os-availability-zone/detail", Rule.ADMIN)
async def _list_zone_details(call: Call) -> Json:
    hosts: dict[str, Json] = {}
    for host in await call.ask(ListHosts()):
        said = _condition(host)
        service = {
            "available": said["state"] == "up",
            "active": said["status"] == "enabled",
            "updated_at": heartbeat([host]),
        }
        hosts.setdefault(zone_label(host.zone), {})[host.name] = {_BINARY: service}
    zones = await availability_zones(call)
    return {"availabilityZoneInfo": [zone | {"hosts": hosts.get(zone["zoneName"], {})} for zone in zones]}


def capacity(hosts: Sequence[HostDetails], storage: Sequence[StorageDetails]) -> Json:
    """The capacity of some hosts. An SR that several of them reach counts once, and the ring lies in their directories."""
    srs = [sr for sr in storage if sr.copies == 1 and any(host.id in sr.host_ids for host in hosts)]
    size, free = sum(sr.size_bytes for sr in srs) // GIB, sum(min(sr.free_bytes, sr.size_bytes) for sr in srs) // GIB
    return {
        "vcpus": sum(host.processors for host in hosts),
        "vcpus_used": sum(host.vcpus for host in hosts),
        "memory_mb": sum(host.memory_limit_mib for host in hosts),
        "memory_mb_used": sum(host.memory_mib for host in hosts),
        "free_ram_mb": sum(host.memory_limit_mib - host.memory_mib for host in hosts),
        "local_gb": size,
        "local_gb_used": size - free,
        "free_disk_gb": free,
        "disk_available_least": free,
        "running_vms": sum(host.servers for host in hosts),
    }


def _details(call: Call, host: HostDetails, storage: Sequence[StorageDetails]) -> Json:
    major, minor, patch, *_ = [*map(int, re.findall("[0-9]{1,3}", host.version)), 0, 0, 0]
    return capacity([host], storage) | {
        "hypervisor_type": host.kind,
        "hypervisor_version": major * 1_000_000 + minor * 1000 + patch,
        "host_ip": host.node,
        "cpu_info": {} if at_least(call, 28) else "{}",
        "service": {"id": _id(call, host), "host": host.name, "disabled_reason": None},
    }


def _workload(servers: Sequence[ServerSummary]) -> Json:
    return {"current_workload": sum(bool(each.work) for each in servers)}


async def _hypervisors(
    call: Call, hosts: Sequence[HostDetails], *, detailed: bool, with_servers: bool = False
) -> list[Json]:
    with_servers = with_servers or call.query.flag("with_servers", False)
    by_host: dict[str, list[ServerSummary]] = {}
    for server in await call.ask(SummarizeServers()) if with_servers or detailed else ():
        by_host.setdefault(server.record.host_id, []).append(server)
    storage, views = await call.ask(ListStorage()), []
    for host in hosts:
        view: Json = {"id": _id(call, host), "hypervisor_hostname": host.name} | _condition(host)
        servers = by_host.get(host.id, [])
        if with_servers and (servers or at_least(call, 75)):
            view["servers"] = [{"uuid": each.record.id, "name": each.record.name} for each in servers]
        views.append(view | _details(call, host, storage) | _workload(servers) if detailed else view)
    return views


@routes.get("/os-hypervisors", Rule.ADMIN)
@routes.get("/os-hypervisors/detail", Rule.ADMIN)
@routes.get("/os-hypervisors/{host}/search", Rule.ADMIN)
@routes.get("/os-hypervisors/{host}/servers", Rule.ADMIN)
async def _list_hypervisors(call: Call) -> Json:
    part = call.request.path_params.get("host") or call.query.text("hypervisor_hostname_pattern", "")
    hosts, last = (
        [host for host in await call.ask(ListHosts()) if part in host.name],
        call.request.url.path.rpartition("/")[2],
    )
    if part and not hosts:
        raise ApiError(404, f"no hypervisor's name contains {short(part)!r}")
    return listing(
        call, "hypervisors", await _hypervisors(call, hosts, detailed=last == "detail", with_servers=last == "servers")
    )


@routes.get("/os-hypervisors/statistics", Rule.ADMIN)
async def _show_statistics(call: Call) -> Json:
    hosts, storage = await call.ask(ListHosts()), await call.ask(ListStorage())
    workload = _workload(await call.ask(SummarizeServers()))
    return {"hypervisor_statistics": {"count": len(hosts)} | capacity(hosts, storage) | workload}


@routes.get("/os-hypervisors/{host}", Rule.ADMIN)
async def _show_hypervisor(call: Call) -> Json:
    return {"hypervisor": (await _hypervisors(call, [await _find(call, call.path("host"))], detailed=True))[0]}


@routes.get("/os-hypervisors/{host}/uptime", Rule.ADMIN)
async def _show_uptime(call: Call) -> Json:
    host = await _find(call, call.path("host"))
    if host.is_down:
        raise ApiError(400, f"host {host.name} does not answer")
    if not host.booted_s:
        raise ApiError(501, f"the pool of host {host.name} does not say when it was booted")
    view = {"id": _id(call, host), "hypervisor_hostname": host.name, **_condition(host)}
    return {"hypervisor": view | {"uptime": uptime_text(host.booted_s, time.time())}}


def uptime_text(booted_s: float, now_s: float) -> str:
    """Write what the command `uptime` does, without users and load: ` 08:32:11 up 93 days, 18:25`."""
    minutes = int(max(0.0, now_s - booted_s)) // 60
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    parts = [f"{hours:2}:{minutes:02}" if hours else f"{minutes} min"]
    if days:
        parts.insert(0, "1 day" if days == 1 else f"{days} days")
    clock = time.strftime("%H:%M:%S", time.gmtime(now_s))
    return f" {clock} up {', '.join(parts)}"


def _service(call: Call, host: HostDetails) -> Json:
    return {
        "id": _id(call, host),
        "binary": _BINARY,
        "host": host.name,
        "zone": zone_label(host.zone),
        "updated_at": heartbeat([host]),
        "disabled_reason": "maintenance" if host.state == "maintenance" else None,
        **_condition(host),
        **since(call, 11, forced_down=host.state == "fenced"),
    }


@routes.get("/os-services", Rule.ADMIN)
async def _list_services(call: Call) -> Json:
    return {
        "services": filtered(call, [_service(call, host) for host in await call.ask(ListHosts())], "host", "binary")
    }


@routes.put("/os-services/{service}", Rule.ADMIN)
async def _switch_service(call: Call) -> Json:
    """Enable, disable or force down a host's service. Before 2.53 the path has the verb, and the body the host."""
    body, word = await call.body(), call.path("service")
    if at_least(call, 53):
        name = (await _find(call, word)).id
        if body.only("status", "forced_down").flag("forced_down", False) or "status" not in body:
            forced = await _force_down(call, name, body.flag("forced_down"))
            if "status" not in body:
                return forced
        enable = body.choice("status", ("enabled", "disabled")) == "enabled"
    elif word == "force-down" and at_least(call, 11):
        return await _force_down(
            call, body.only("host", "forced_down", binary=_BINARY).text("host"), body.flag("forced_down")
        )
    elif word in ("enable", "disable"):
        name, enable = body.only("host", binary=_BINARY).text("host"), word == "enable"
    else:
        raise ApiError(400, f"{word!r} is not supported; a service can be enabled or disabled")
    record = (await call.ask(EnableHost(name) if enable else DisableHost(name))).record
    host = await _find(call, record.id if at_least(call, 53) else str(record.device_id))
    return _changed_service(call, _service(call, host) | {"status": "enabled" if enable else "disabled"}, "status")


def _changed_service(call: Call, view: Json, changed: str) -> Json:
    """Return the answer to a change of a service. Before 2.53 it has only what the request changed."""
    view = view | {"updated_at": time_us(time.time())}
    return {"service": view if at_least(call, 53) else {name: view[name] for name in ("host", "binary", changed)}}


async def _force_down(call: Call, name: str, down: bool) -> Json:
    """`forced_down` is the operator's word that the host is off. It ends when the host answers, and only then."""
    if down:
        await call.ask(ForceHostDown(name))
    host = next((each for each in await call.ask(ListHosts()) if name in (each.id, each.name)), None)
    if host is None:
        raise ApiError(404, f"there is no host {name!r}")
    if not down and host.state == "fenced":
        raise ApiError(409, f"host {host.name} stays forced down until it answers again")
    return _changed_service(call, _service(call, host), "forced_down")
