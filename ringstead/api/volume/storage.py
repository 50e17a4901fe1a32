"""Where volumes can be: types, zones, and one `cinder-volume` service for each pool in each of its zones."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    availability_zones,
    gibibytes,
    heartbeat,
    zone_label,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered, listing, ordered
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import FILTERS, since
from scheduler.answers.storage import VolumeDetails, VolumeTypeDetails
from scheduler.formats.public_names import DEFAULT_TYPE as DEFAULT_TYPE
from scheduler.networks.layout import grouped
from scheduler.requests.hosts import ListHosts
from scheduler.requests.storage import ListVolumeTypes
from scheduler.requests.volumes import ListVolumes

BACKEND: Final = "volume_backend_name"
"""The extra spec of a type that is made of the SRs with one tag."""
_SPECS_FOR_MEMBERS: Final = ("multiattach", "replication_enabled")
_EXTENSIONS: Final = {
    "os-admin-actions": "AdminActions",
    "os-types-manage": "TypesManage",
    "os-types-extra-specs": "TypesExtraSpecs",
    "os-availability-zone": "AvailabilityZones",
    "os-quota-sets": "Quotas",
    "os-services": "Services",
    "os-hosts": "Hosts",
    "backups": "Backups",
    "os-volume-actions": "VolumeActions",
    "os-vol-image-meta": "VolumeImageMetadata",
    "os-vol-tenant-attr": "VolumeTenantAttribute",
    "os-vol-host-attr": "VolumeHostAttribute",
    "os-extended-snapshot-attributes": "ExtendedSnapshotAttributes",
    "os-used-limits": "UsedLimits",
    "OS-SCH-HNT": "SchedulerHints",
    "qos-specs": "Qos_specs_manage",
}

routes = Routes()


def stored_type(name: str) -> str:
    return "" if name == DEFAULT_TYPE else name


def _extra_specs(call: Call, kind: VolumeTypeDetails) -> Json:
    if not call.admin:
        return {key: value for key, value in kind.extra_specs.items() if key in _SPECS_FOR_MEMBERS}
    return {**kind.extra_specs, **({BACKEND: kind.tags[0]} if len(kind.tags) == 1 and not kind.sr_ids else {})}


async def _types(call: Call) -> list[Json]:
    types = [VolumeTypeDetails(DEFAULT_TYPE, DEFAULT_TYPE), *await call.ask(ListVolumeTypes())]
    return [
        {
            "id": each.id,
            "name": each.name,
            "description": each.description or None,
            "is_public": True,
            "os-volume-type-access:is_public": True,
            "extra_specs": _extra_specs(call, each),
            **({"qos_specs_id": each.qos_spec_id or None} if call.admin else {}),
        }
        for each in types
    ]


async def find_type(call: Call, wanted: str) -> Json:
    """Find a volume type by name or ID."""
    for view in await _types(call):
        if wanted in (view["id"], view["name"]):
            return view
    raise ApiError(404, f"there is no volume type {wanted!r}; `openstack volume type list` shows those that exist")


@routes.get("/types", Rule.READER)
async def _list_types(call: Call) -> Json:
    public = call.query.text("is_public", "").lower() in ("", "none") or call.query.flag("is_public")
    return listing(call, "volume_types", ordered(call, filtered(call, await _types(call) if public else [], "name")))


@routes.get("/types/{volume_type}", Rule.READER)
async def _show_type(call: Call) -> Json:
    wanted = call.path("volume_type")
    return {"volume_type": await find_type(call, DEFAULT_TYPE if wanted == "default" else wanted)}


@routes.get("/types/{volume_type}/encryption", Rule.ADMIN)
async def _show_encryption(call: Call) -> Json:
    """No type has encryption. Horizon lists types only if it can ask."""
    await _show_type(call)
    return {}


@routes.get("/os-availability-zone", Rule.READER)
async def _list_zones(call: Call) -> Json:
    return {"availabilityZoneInfo": await availability_zones(call)}


def service_host(call: Call, pool: str, zone: str) -> str:
    """Cinder's HOST@BACKEND. Clients find a service by it, so it is unique."""
    return pool if call.keeps_old_forms else f"{pool}@{zone_label(zone)}"


def _is_on(host: str, wanted: str) -> bool:
    """A pool's name stands for all its services."""
    return wanted in (host, host.rpartition("@")[0])


async def _services(call: Call) -> list[Json]:
    hosts = await call.ask(ListHosts())
    members = grouped(hosts, lambda host: f"{host.pool}@{host.zone}")
    heartbeats = {key: heartbeat(its_hosts) for key, its_hosts in members.items()}
    services = {
        (host.pool, host.zone): {
            "binary": "cinder-volume",
            "host": service_host(call, host.pool, host.zone),
            "zone": zone_label(host.zone),
            "status": "enabled",
            "state": "down" if host.state == "pool down" else "up",
            "updated_at": heartbeats[f"{host.pool}@{host.zone}"],
            "disabled_reason": None,
            "replication_status": "disabled",
            "active_backend_id": None,
            "frozen": False,
            **since(call, 7, cluster=None),
            **since(call, 49, backend_state="down" if host.state == "pool down" else "up"),
        }
        for host in hosts
    }
    return list(services.values())


@routes.get("/os-services", Rule.ADMIN)
async def _list_services(call: Call) -> Json:
    found = [
        each for each in await _services(call) if _is_on(each["host"], call.query.text("host", "") or each["host"])
    ]
    return {"services": filtered(call, found, "binary")}


@routes.get("/os-hosts", Rule.ADMIN)
async def _list_hosts(call: Call) -> Json:
    hosts = [
        {
            "host_name": service["host"],
            "service": service["binary"],
            "zone": service["zone"],
            "service-status": "available" if service["state"] == "up" else "unavailable",
            "service-state": service["status"],
            "last-update": service["updated_at"],
        }
        for service in await _services(call)
    ]
    return {"hosts": filtered(call, hosts, "zone")}


@routes.get("/os-hosts/{host}", Rule.ADMIN)
async def _show_host(call: Call) -> Json:
    """What a pool holds, in all and by project. Cinder writes the numbers as text."""
    host = call.path("host")
    if not any(_is_on(service["host"], host) for service in await _services(call)):
        raise ApiError(404, f"there is no host {host!r}; name a pool, or POOL@ZONE")
    volumes = [each for each in await call.ask(ListVolumes()) if _is_on(service_host(call, each.pool, each.zone), host)]

    def resource(project: str, held: list[VolumeDetails]) -> Json:
        snapshots = [snapshot for each in held for snapshot in each.snapshots]
        numbers = {
            "volume_count": len(held),
            "total_volume_gb": sum(gibibytes(each.record.size_bytes) for each in held),
            "snapshot_count": len(snapshots),
            "total_snapshot_gb": sum(gibibytes(each.size_bytes) for each in snapshots),
        }
        return {"resource": {"host": host, "project": project} | {key: str(each) for key, each in numbers.items()}}

    by_project: dict[str, list[VolumeDetails]] = {}
    for each in volumes:
        by_project.setdefault(each.record.project, []).append(each)
    return {"host": [resource("(total)", volumes), *(resource(*each) for each in sorted(by_project.items()))]}


@routes.get("/os-volume-transfer", Rule.READER)
@routes.get("/os-volume-transfer/detail", Rule.READER)
async def _list_transfers(call: Call) -> Json:
    """List no transfers, since none can be created. Horizon lists no volumes without this list."""
    return {"transfers": []}


@routes.get("/resource_filters", Rule.READER, since=(3, 33))
async def _list_filters(call: Call) -> Json:
    wanted = call.query.only("resource").text("resource", "")
    found = [{"resource": name, "filters": list(keys)} for name, keys in FILTERS.items() if wanted in ("", name)]
    return {"resource_filters": found}


@routes.get("/groups", Rule.READER)
@routes.get("/groups/detail", Rule.READER)
async def _list_groups(call: Call) -> Json:
    """List no groups, since none can be created. Horizon asks for groups wherever the microversion has them."""
    return {"groups": []}


@routes.get("/group_snapshots", Rule.READER)
@routes.get("/group_snapshots/detail", Rule.READER)
async def _list_group_snapshots(call: Call) -> Json:
    return {"group_snapshots": []}


@routes.get("/extensions", Rule.READER)
async def _list_extensions(call: Call) -> Json:
    """Horizon offers zones only if they are named here."""
    return {
        "extensions": [
            {"alias": alias, "name": name, "description": "", "links": [], "updated": "2026-12-29T00:00:00+00:00"}
            for alias, name in _EXTENSIONS.items()
        ]
    }
