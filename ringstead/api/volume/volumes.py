"""Volumes. They are attached and detached through Compute."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import (
    GIB,
    add_metadata_routes,
    finish,
    gibibytes,
    listed_project,
    references,
    searched_project,
    wanted_zone,
    zone_label,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import NOTES, listed, new_notes, notes_of
from ringstead.api.volume.storage import DEFAULT_TYPE, find_type, stored_type
from scheduler.lifecycle.display_names import displayed
from scheduler.lifecycle.labels import Labels
from scheduler.lifecycle.pools import UUID
from scheduler.lifecycle.task_data import VolumeMoveData
from scheduler.lifecycle.volume_operations import Notes
from scheduler.records.types import (
    VolumeRecord,
)
from scheduler.service.volumes import (
    CreateVolume,
    DeleteVolume,
    ExtendVolume,
    ListVolumes,
    MoveVolume,
    SetVolume,
    ShowVolume,
    VolumeDetails,
)

_STATUS_OF_TASK: Final = {
    "attach": "attaching",
    "detach": "detaching",
    "extend": "extending",
    "volume-move": "retyping",
    "volume-restore": "restoring-backup",
}

routes = Routes("/volumes")


def device_path(volume: VolumeRecord) -> str | None:
    """Where a Linux guest has it, if that is known."""
    return f"/dev/{volume.device}" if volume.device else None


def _view(call: Call, volume: VolumeDetails) -> Json:
    """As the answer to a creation or a change has it."""
    record, task = volume.record, volume.task
    work = "" if task is None else task.kind
    if task is not None and work == "volume-move" and VolumeMoveData.of(task.data).to_attach:
        work = "attach"
    attachment = {
        **dict.fromkeys(("id", "attachment_id", "volume_id"), record.id),
        "server_id": record.server_id,
        "device": device_path(record) or "",  # Horizon sorts by it
        "host_name": None,
        "attached_at": None,
    }
    return {
        "id": record.id,
        "name": displayed(record),
        "description": record.description or None,
        "size": gibibytes(record.size_bytes),
        "status": _STATUS_OF_TASK.get(work, record.state.value),
        "availability_zone": zone_label(volume.zone or record.zone),
        "volume_type": record.type or DEFAULT_TYPE,
        "bootable": "true" if record.bootable else "false",
        "attachments": [attachment] if record.server_id else [],
        "metadata": record.metadata,
        "snapshot_id": record.source_snapshot_id or None,
        "source_volid": record.source_volume_id or None,
        "created_at": time_us(record.created_s),
        "updated_at": None,
        "user_id": record.creator,
        "encrypted": False,
        "multiattach": False,
        "consistencygroup_id": None,
        "replication_status": None,
        "links": [{"rel": "self", "href": f"{call.url}/volume/v3/volumes/{record.id}"}],
        **({"group_id": None} if call.version >= (3, 13) else {}),
        **({"migration_status": None} if call.admin else {}),
        **({"provider_id": None} if call.admin and call.version >= (3, 21) else {}),
    }


def _read_view(call: Call, volume: VolumeDetails) -> Json:
    """With the fields that Cinder's extensions add only when a volume is shown or listed."""
    record = volume.record
    view = _view(call, volume) | {"os-vol-tenant-attr:tenant_id": record.project}
    if record.image_id:
        view["volume_image_metadata"] = {"image_id": record.image_id}
    if call.admin:
        view["os-vol-host-attr:host"] = volume.pool or None
        view |= dict.fromkeys(("os-vol-mig-status-attr:migstat", "os-vol-mig-status-attr:name_id"))
    return view


async def _find(call: Call) -> VolumeDetails:
    """By ID alone: several volumes may show one name."""
    wanted = call.path("volume")
    if UUID.fullmatch(wanted):
        volume = await call.ask(ShowVolume(wanted, searched_project(call)))
        if volume.record.id == wanted:
            return volume
    raise ApiError(404, f"there is no volume with the ID {wanted!r}")


@routes.get("/detail", Rule.READER)
async def _list_details(call: Call) -> Json:
    views = [_read_view(call, volume) for volume in await call.ask(ListVolumes(listed_project(call)))]
    return listed(call, "volumes", views, "id", "name", "status", "size", "availability_zone", "user_id", "bootable")


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    found = await _list_details(call)
    return found | {"volumes": [{key: view[key] for key in ("id", "name", "links")} for view in found["volumes"]]}


@routes.get("/{volume}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"volume": _read_view(call, await _find(call))}


@routes.post("", Rule.MEMBER, 202)
async def _create(call: Call) -> Json:
    whole = (await call.body()).only("volume", "OS-SCH-HNT:scheduler_hints")
    hints = whole.part("OS-SCH-HNT:scheduler_hints", required=False).only("local_to_instance")
    sources = ("imageRef", "snapshot_id", "source_volid")
    body = whole.part("volume").only(*NOTES, *sources, "size", "availability_zone", "volume_type", multiattach=False)
    image, snapshot, source = (body.text(name, "") for name in sources)
    wanted = CreateVolume(
        "",
        call.project,
        body.integer("size", 0 if snapshot or source else None, minimum=1) * GIB,
        zone=wanted_zone(body),
        type=await _type_name(call, body.text("volume_type", "")),
        image=image,
        source=source,
        snapshot=snapshot,
        near=hints.text("local_to_instance", ""),
        notes=new_notes(body),
    )
    with references():
        return {"volume": _view(call, (await call.ask(wanted)).volume)}


async def _type_name(call: Call, wanted: str) -> str:
    return wanted and stored_type((await find_type(call, wanted))["name"])


@routes.put("/{volume}", Rule.MEMBER)
async def _update(call: Call) -> Json:
    volume, body = (await _find(call)).record, (await call.body("volume")).only(*NOTES)
    return {"volume": _view(call, await call.ask(SetVolume(volume.id, volume.project, notes_of(body))))}


@routes.delete("/{volume}", Rule.MEMBER, 202)
async def _delete(call: Call) -> None:
    volume = (await _find(call)).record
    await call.ask(DeleteVolume(volume.id, volume.project, with_snapshots=call.query.flag("cascade", False)))


@routes.post("/{volume}/action", Rule.MEMBER, 202)
async def _act(call: Call) -> Response | None:
    volume, body = (await _find(call)).record, await call.body()
    match list(body.values):
        case ["os-extend" as name]:
            if volume.server_id and call.version < (3, 42):
                raise ApiError(400, "the volume is in-use; extending it needs microversion 3.42 or later")
            work = await call.ask(ExtendVolume(volume.id, volume.project, body.part(name).integer("new_size") * GIB))
            await finish(call, work.task_id, volume.project)
        case ["os-retype" as name]:
            if body.part(name).text("migration_policy", "never") != "on-demand":
                raise body.part(name).wrong("migration_policy", "must be on-demand: a new type may move the volume")
            kind = await _type_name(call, body.part(name).text("new_type"))
            await call.ask(MoveVolume(volume.id, volume.project, zone=volume.zone, type=kind))
        case ["os-set_bootable" as name]:
            await call.ask(SetVolume(volume.id, volume.project, bootable=body.part(name).flag("bootable")))
            return Response()
        case ["os-force_delete"]:
            await _delete(call)
        case names:
            known = "os-extend, os-retype, os-set_bootable, os-force_delete"
            raise ApiError(400, f"the action {', '.join(names)[:60]!r} is not supported; there are {known}")
    return None


async def _metadata(call: Call) -> Mapping[str, str]:
    return (await _find(call)).record.metadata


async def _change_metadata(call: Call, labels: Labels) -> Mapping[str, str]:
    volume = (await _find(call)).record
    return (await call.ask(SetVolume(volume.id, volume.project, Notes(labels=labels)))).record.metadata


add_metadata_routes(routes, "/{volume}", _metadata, _change_metadata, 200)
