"""Backups of volumes. They are Ringstead's own, so each can be restored and deleted without any other."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import ask_when_idle, gibibytes, listed_project, searched_project, wanted_zone, zone_label
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import (
    FILTERS,
    NOTES,
    links,
    listed,
    new_notes,
    notes_of,
    require_version,
    reset_or_deletion,
    since,
)
from ringstead.api.volume.volumes import find_volume
from scheduler.answers.storage import VolumeBackup
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.pools.links import UUID
from scheduler.records.volume.backup_notes import BackupNotesRecord
from scheduler.records.volume.backups import BackupState
from scheduler.requests.backups import (
    BackUpVolume,
    DeleteBackup,
    ListVolumeBackups,
    RestoreVolumeBackup,
    SetVolumeBackup,
    ShowVolumeBackup,
)
from scheduler.requests.resets import ResetVolumeBackup
from scheduler.requests.volumes import CreateVolume
from scheduler.transactions.display_names import displayed

_ERRORS: Final = (BackupState.FAILED, BackupState.DAMAGED)

routes = Routes("/backups")


def _brief(call: Call, notes: BackupNotesRecord) -> Json:
    return {"id": notes.id, "name": notes.display_name or None, "links": links(call, "backups", notes.id)}


def _view(call: Call, backup: VolumeBackup) -> Json:
    record, notes = backup.record, backup.notes
    status = "error" if record.state in _ERRORS else "restoring" if backup.is_restoring else record.state.value
    return {
        **_brief(call, notes),
        "description": notes.description or None,
        "status": (notes.marked_status or status) if status == "available" else status,
        "fail_reason": record.fault or None,
        "volume_id": record.source_id,
        "snapshot_id": notes.snapshot_id or None,
        "size": gibibytes(notes.size_bytes),
        "availability_zone": zone_label(notes.zone) if notes.zone else None,
        "container": None,
        "object_count": 0,  # blocks are shared between backups, so none is this one's own
        "is_incremental": notes.incremental,
        "has_dependent_backups": False,
        "created_at": time_us(notes.asked_s),
        "updated_at": time_us(max(notes.asked_s, record.created_s, notes.updated_s)),
        "data_timestamp": time_us(record.created_s),
        **since(call, 43, metadata=notes.metadata),
        **({"os-backup-project-attr:project_id": record.project} if call.admin and call.version >= (3, 18) else {}),
    }


async def _find(call: Call) -> VolumeBackup:
    """Look up by ID alone: several backups may show one name."""
    wanted = call.path("backup")
    if UUID.fullmatch(wanted):
        backup = await call.ask(ShowVolumeBackup(wanted, searched_project(call)))
        if backup.record.id == wanted:
            return backup
    raise ApiError(404, f"there is no backup with the ID {wanted!r}")


@routes.get("", Rule.READER)
@routes.get("/detail", Rule.READER)
async def _list(call: Call) -> Json:
    views = [_view(call, backup) for backup in await call.ask(ListVolumeBackups(listed_project(call)))]
    shown = () if call.request.url.path.endswith("/detail") else ("id", "name", "links")
    return listed(call, "backups", views, FILTERS["backup"], shown)


@routes.get("/{backup}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"backup": _view(call, await _find(call))}


@routes.post("", Rule.MEMBER, 202)
async def _create(call: Call) -> Json:
    body = await call.body("backup")
    body.only(*NOTES, "volume_id", "snapshot_id", "incremental", "force", "availability_zone", container="")
    require_version(call, body, (3, 43), "metadata")
    require_version(call, body, (3, 51), "availability_zone")
    if not (volume_id := body.text("volume_id")):
        raise body.wrong("volume_id", "is required")
    volume = (await find_volume(call, volume_id)).record
    wanted = BackUpVolume(
        volume.id,
        volume.project,
        new_notes(body),
        snapshot=body.text("snapshot_id", ""),
        incremental=body.flag("incremental", False),
        force=body.flag("force", False),
        zone=wanted_zone(body),
    )
    with conflict_is_400():
        return {"backup": _brief(call, (await call.ask(wanted)).notes)}


@routes.put("/{backup}", Rule.MEMBER, since=(3, 9))
async def _update(call: Call) -> Json:
    backup, body = (await _find(call)).record, (await call.body("backup")).only(*NOTES)
    require_version(call, body, (3, 43), "metadata")
    return {"backup": _brief(call, await call.ask(SetVolumeBackup(backup.id, backup.project, notes_of(body))))}


@routes.delete("/{backup}", Rule.MEMBER, 202)
async def _delete(call: Call) -> None:
    backup = await _find(call)
    if backup.is_restoring or backup.record.state is BackupState.CREATING:
        raise ApiError(400, "the backup is being created or restored; wait until that is done")
    with conflict_is_400():  # a backup is available a moment before its task ends
        await ask_when_idle(call, DeleteBackup(backup.record.id, backup.record.project))


@routes.post("/{backup}/action", Rule.ADMIN, 202)
async def _act(call: Call) -> None:
    """Force overrides no lock."""
    backup, status = (await _find(call)).record, await reset_or_deletion(call)
    if status is None:
        await _delete(call)
        return
    with conflict_is_400():
        await call.ask(ResetVolumeBackup(backup.id, backup.project, status))


@routes.post("/{backup}/restore", Rule.MEMBER, 202)
async def _restore(call: Call) -> Json:
    """Over the volume `volume_id`, or else as a new one."""
    backup = await _find(call)
    record, body = backup.record, (await call.body()).only("restore").part("restore", required=False)
    body.only("volume_id", "name")
    with conflict_is_400():
        if volume_id := body.text("volume_id", ""):
            target = (await find_volume(call, volume_id)).record
            work = await call.ask(RestoreVolumeBackup(record.id, record.project, target.id))
        else:
            notes = Notes(body.text("name", "") or f"restore_backup_{record.id}")
            work = await call.ask(CreateVolume("", record.project, notes=notes, backup=record.id, with_others=True))
    volume = work.volume.record
    return {"restore": {"backup_id": record.id, "volume_id": volume.id, "volume_name": displayed(volume)}}
