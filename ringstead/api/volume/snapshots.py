"""Snapshots of volumes. One that is being taken has no record yet, and is shown from its volume's task."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import (
    add_metadata_routes,
    ask_when_idle,
    finish,
    gibibytes,
    listed_project,
    searched_project,
    zone_label,
)
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import FILTERS, NOTES, listed, new_notes, notes_of, reset_or_deletion, since
from scheduler.answers.storage import VolumeDetails
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.records.types import (
    SnapshotRecord,
)
from scheduler.requests.resets import ResetVolumeSnapshot
from scheduler.requests.volumes import DeleteVolumeSnapshot, ListVolumes, SetVolumeSnapshot, ShowVolume, SnapshotVolume
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_data.storage import NewSnapshotData, SnapshotData
from scheduler.transactions.display_names import displayed

routes = Routes("/snapshots")


class _Snapshot(NamedTuple):
    record: SnapshotRecord
    project: str
    status: str
    zone: str = ""


def _snapshots(volumes: tuple[VolumeDetails, ...]) -> Iterator[_Snapshot]:
    for details in volumes:
        volume, task = details.record, details.task
        for record in details.snapshots:
            deleting = task is not None and task.kind == "snapshot-delete" and Uses.of(task.data).snapshot == record.id
            yield _Snapshot(
                record, volume.project, "deleting" if deleting else record.marked_status or "available", details.zone
            )
        if task is not None and task.kind == "volume-snapshot":
            data = NewSnapshotData.of(task.data)
            record = SnapshotRecord(
                data.snapshot,
                data.name,
                "",
                volume.id,
                volume.size_bytes,
                volume.pool_id,
                task.created_s,
            )
            yield _Snapshot(replace(record, creator=data.user, **data.fields), volume.project, "creating", details.zone)


def _view(snapshot: _Snapshot) -> Json:
    record = snapshot.record
    return {
        "id": record.id,
        "name": displayed(record),
        "description": record.description or None,
        "status": snapshot.status,
        "size": gibibytes(record.size_bytes),
        "volume_id": record.volume_id,
        "metadata": record.metadata,
        "created_at": time_us(record.created_s),
        "updated_at": time_us(max(record.created_s, record.updated_s)),
    }


def _full_view(call: Call, snapshot: _Snapshot) -> Json:
    creator = snapshot.record.creator or None
    return _view(snapshot) | since(call, 14, group_snapshot_id=None) | since(call, 41, user_id=creator)


def _read_view(call: Call, snapshot: _Snapshot) -> Json:
    """Return a snapshot with the fields that Cinder's extensions add only when it is shown or listed in detail."""
    return _full_view(call, snapshot) | {
        "os-extended-snapshot-attributes:project_id": snapshot.project,
        "os-extended-snapshot-attributes:progress": "0%" if snapshot.status == "creating" else "100%",
    }


async def _find(call: Call, snapshot_id: str = "") -> _Snapshot:
    wanted = snapshot_id or call.path("snapshot")
    for snapshot in _snapshots(await call.ask(ListVolumes(searched_project(call), snapshot=wanted))):
        if snapshot.record.id == wanted:
            return snapshot
    raise ApiError(404, f"there is no snapshot {wanted!r}")


@routes.get("", Rule.READER)
@routes.get("/detail", Rule.READER)
async def _list(call: Call) -> Json:
    in_detail = call.request.url.path.endswith("/detail")
    views = [
        (_read_view(call, each) if in_detail else _view(each)) | {"_availability_zone": zone_label(each.zone)}
        for each in _snapshots(await call.ask(ListVolumes(listed_project(call))))
    ]
    return listed(call, "snapshots", views, FILTERS["snapshot"])


@routes.get("/{snapshot}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"snapshot": _read_view(call, await _find(call))}


@routes.post("", Rule.MEMBER, 202)
async def _create(call: Call) -> Json:
    """An attached volume needs no `force`."""
    body = (await call.body("snapshot")).only(*NOTES, "volume_id", "force")
    if "volume_id" in body and body.values["volume_id"] is None:  # Cinder looks it up like any other
        raise ApiError(404, "there is no volume with the ID null")
    volume = (await call.ask(ShowVolume(body.text("volume_id"), searched_project(call)))).record
    with conflict_is_400():
        work = await ask_when_idle(call, SnapshotVolume(volume.id, volume.project, "", new_notes(body)))
    await finish(call, work.task_id, volume.project)
    assert work.volume.task is not None
    return {"snapshot": _full_view(call, await _find(call, SnapshotData.of(work.volume.task.data).snapshot))}


@routes.put("/{snapshot}", Rule.MEMBER)
async def _update(call: Call) -> Json:
    found, body = await _find(call), (await call.body("snapshot")).only(*NOTES)
    record = await call.ask(SetVolumeSnapshot(found.record.id, found.project, notes_of(body)))
    return {"snapshot": _full_view(call, found._replace(record=record))}


@routes.delete("/{snapshot}", Rule.MEMBER, 202)
async def _delete(call: Call) -> None:
    record, project, *_ = await _find(call)
    with conflict_is_400():
        work = await ask_when_idle(call, DeleteVolumeSnapshot(record.volume_id, project, record.id))
    await finish(call, work.task_id, project)


@routes.post("/{snapshot}/action", Rule.ADMIN, 202)
async def _act(call: Call) -> None:
    found, status = await _find(call), await reset_or_deletion(call)
    if status is None:
        await _delete(call)
        return
    if found.status == "creating" and not found.record.marked_status:
        raise ApiError(409, "the snapshot is being taken; wait until that is done")
    await call.ask(ResetVolumeSnapshot(found.record.id, found.project, status))


async def _metadata(call: Call) -> Mapping[str, str]:
    return (await _find(call)).record.metadata


async def _change_metadata(call: Call, labels: Labels) -> Mapping[str, str]:
    record, project, *_ = await _find(call)
    return (await call.ask(SetVolumeSnapshot(record.id, project, Notes(labels=labels)))).metadata


add_metadata_routes(routes, "/{snapshot}", _metadata, _change_metadata, 200)
