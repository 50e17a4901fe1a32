"""Quotas and limits of Block Storage: those of `ringstead quota`. They also count servers' root disks and snapshots.

`backup_gigabytes` is what the backups of volumes and servers take in the object store. Cinder adds up the volumes' sizes.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    GIB,
    gibibytes,
)
from ringstead.api.core.routes import Routes, Rule
from scheduler.records.quotas.quota_table import BACKUP_BYTES
from scheduler.requests.backups import ListVolumeBackups
from scheduler.requests.projects import SetNetworkQuota, SetQuota, ShowNetworkQuota, ShowQuota

_FIXED: Final = dict.fromkeys(("per_volume_gigabytes", "backups", "groups"), -1)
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
    backup_bytes = counted.limits.get(BACKUP_BYTES.name)
    limits = _FIXED | {
        "backup_gigabytes": -1 if backup_bytes is None else backup_bytes // GIB,
        "snapshots": counted.limits.get("snapshots", -1),
        "volumes": -1 if found.quota.volumes is None else found.quota.volumes,
        "gigabytes": -1 if found.quota.disk_bytes is None else found.quota.disk_bytes // GIB,
    }
    backups = await call.ask(ListVolumeBackups(project))
    used = {
        "backups": len(backups),
        "backup_gigabytes": gibibytes(counted.used[BACKUP_BYTES.name]),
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
        "volumes", "gigabytes", "snapshots", "backup_gigabytes", "force", tenant_id=project, **_FIXED
    )
    volumes = body.integer("volumes", minimum=-1) if "volumes" in body else None
    disk_bytes = max(-1, body.integer("gigabytes", minimum=-1) * GIB) if "gigabytes" in body else None
    counted = {"snapshots": body.integer("snapshots", minimum=-1)} if "snapshots" in body else {}
    if "backup_gigabytes" in body:
        counted[BACKUP_BYTES.name] = max(-1, body.integer("backup_gigabytes", minimum=-1) * GIB)
    if counted:
        await call.ask(SetNetworkQuota(project, counted))
    await call.ask(SetQuota(project, volumes=volumes, disk_bytes=disk_bytes))
    return {"quota_set": {name: each["limit"] for name, each in (await _details(call, project)).items()}}


@routes.delete("/os-quota-sets/{project}", Rule.ADMIN)
async def _reset(call: Call) -> None:
    await call.ask(SetQuota(call.path("project"), volumes=-1, disk_bytes=-1))
    await call.ask(SetNetworkQuota(call.path("project"), {"snapshots": -1, BACKUP_BYTES.name: -1}))
