"""Quotas and limits of Block Storage: those of `ringstead quota`. They also count servers' root disks and snapshots."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    GIB,
    gibibytes,
)
from ringstead.api.core.routes import Routes, Rule
from scheduler.requests.backups import ListVolumeBackups
from scheduler.requests.projects import SetNetworkQuota, SetQuota, ShowNetworkQuota, ShowQuota

_FIXED: Final = dict.fromkeys(("per_volume_gigabytes", "backups", "backup_gigabytes", "groups"), -1)
_LIMITS: Final = {
    "volumes": ("maxTotalVolumes", "totalVolumesUsed"),
    "gigabytes": ("maxTotalVolumeGigabytes", "totalGigabytesUsed"),
    "snapshots": ("maxTotalSnapshots", "totalSnapshotsUsed"),
    "backups": ("maxTotalBackups", "totalBackupsUsed"),
    "backup_gigabytes": ("maxTotalBackupGigabytes", "totalBackupGigabytesUsed"),
}

routes = Routes()


async def _details(call: Call, project: str) -> dict[str, Json]:
    found, counted = await call.ask(ShowQuota(project)), await call.ask(ShowNetworkQuota(project))
    limits = _FIXED | {
        "snapshots": counted.limits.get("snapshots", -1),
        "volumes": -1 if found.quota.volumes is None else found.quota.volumes,
        "gigabytes": -1 if found.quota.disk_bytes is None else found.quota.disk_bytes // GIB,
    }
    backups = await call.ask(ListVolumeBackups(project))
    used = {
        "backups": len(backups),
        "backup_gigabytes": sum(gibibytes(backup.notes.size_bytes) for backup in backups),
        "volumes": found.usage.volumes,
        "gigabytes": gibibytes(found.usage.disk_bytes),
        "snapshots": counted.used["snapshots"],
    }
    return {name: {"limit": limit, "in_use": used.get(name, 0), "reserved": 0} for name, limit in limits.items()}


@routes.get("/limits", Rule.READER)
async def _show_limits(call: Call) -> Json:
    found = await _details(call, call.query.text("project_id", call.project))
    limits = {most: found[name]["limit"] for name, (most, _) in _LIMITS.items()}
    return {
        "limits": {
            "rate": [],
            "absolute": limits | {used: found[name]["in_use"] for name, (_, used) in _LIMITS.items()},
        }
    }


@routes.get("/os-quota-sets/{project}", Rule.READER)
async def _show(call: Call) -> Json:
    found, usage = await _details(call, call.path("project")), call.query.flag("usage", False)
    return {
        "quota_set": {"id": call.path("project")}
        | {name: each if usage else each["limit"] for name, each in found.items()}
    }


@routes.get("/os-quota-sets/{project}/defaults", Rule.READER)
async def _show_defaults(call: Call) -> Json:
    return {"quota_set": {"id": call.path("project"), **dict.fromkeys(await _details(call, call.path("project")), -1)}}


@routes.put("/os-quota-sets/{project}", Rule.ADMIN)
async def _update(call: Call) -> Json:
    project = call.path("project")
    body = (await call.body("quota_set")).only(
        "volumes", "gigabytes", "snapshots", "force", tenant_id=project, **_FIXED
    )
    volumes = body.integer("volumes", minimum=-1) if "volumes" in body else None
    disk_bytes = max(-1, body.integer("gigabytes", minimum=-1) * GIB) if "gigabytes" in body else None
    if "snapshots" in body:
        await call.ask(SetNetworkQuota(project, {"snapshots": body.integer("snapshots", minimum=-1)}))
    await call.ask(SetQuota(project, volumes=volumes, disk_bytes=disk_bytes))
    return {"quota_set": {name: each["limit"] for name, each in (await _details(call, project)).items()}}


@routes.delete("/os-quota-sets/{project}", Rule.ADMIN)
async def _reset(call: Call) -> None:
    await call.ask(SetQuota(call.path("project"), volumes=-1, disk_bytes=-1))
    await call.ask(SetNetworkQuota(call.path("project"), {"snapshots": -1}))
