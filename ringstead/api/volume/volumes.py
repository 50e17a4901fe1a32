"""Volumes. They are attached and detached through Compute."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import replace
from typing import Final

import orjson
from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response, time_us
from ringstead.api.core.cloud import (
    GIB,
    add_metadata_routes,
    ask_when_idle,
    gibibytes,
    listed_project,
    references,
    searched_project,
    wanted_zone,
    zone_label,
)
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
    since,
)
from ringstead.api.volume.storage import DEFAULT_TYPE, find_type, service_host, stored_type
from scheduler.answers.storage import VolumeDetails, VolumeWork
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.images.image_catalog import image_metadata
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.pools.links import UUID
from scheduler.records.types import (
    VolumeRecord,
    VolumeState,
)
from scheduler.requests.tasks import WaitForTask
from scheduler.requests.volumes import CreateVolume, DeleteVolume, ListVolumes, SetVolume, ShowVolume
from scheduler.tasks.task_data.storage import VolumeMoveData
from scheduler.transactions.display_names import displayed

HOLD_S_MAX: Final = 10.0
_STATUS_OF_TASK: Final = {
    "attach": "attaching",
    "detach": "detaching",
    "extend": "extending",
    "volume-move": "retyping",
    "volume-restore": "restoring-backup",
    "volume-revert": "reverting",
    "volume-upload": "uploading",
}

routes = Routes("/volumes")


def device_path(volume: VolumeRecord) -> str | None:
    """Return the volume's path in a Linux guest, if that is known."""
    return f"/dev/{volume.device}" if volume.device else None


def updated_at(volume: VolumeRecord) -> str:
    """Tell when it last changed. To Cinder, its creation is a change too."""
    return time_us(max(volume.created_s, volume.updated_s, volume.attached_s))


def attached_at(volume: VolumeRecord) -> str | None:
    """Tell when it was attached. None if an earlier release did that, which recorded no time."""
    return time_us(volume.attached_s) if volume.attached_s else None


def status_of(volume: VolumeDetails) -> str:
    """The status in Cinder's words."""
    record, task = volume.record, volume.task
    work = "" if task is None else task.kind
    if task is not None and work == "volume-move" and VolumeMoveData.of(task.data).to_attach:
        work = "attach"
    at_rest = ("reserved" if record.reserved_for else "attaching") if record.reserved else record.state.value
    marked = "" if record.state is VolumeState.DELETING else record.marked_status
    return _STATUS_OF_TASK.get(work, marked or at_rest)


def _view(call: Call, volume: VolumeDetails) -> Json:
    record = volume.record
    attachment = {
        **dict.fromkeys(("id", "attachment_id", "volume_id"), record.id),
        "server_id": record.server_id,
        "device": device_path(record) or "",  # Horizon sorts by it
        "host_name": None,
        "attached_at": attached_at(record),
    }
    return {
        "id": record.id,
        "name": displayed(record),
        "description": record.description or None,
        "size": gibibytes(record.size_bytes),
        "status": status_of(volume),
        "availability_zone": zone_label(volume.zone or record.zone),
        "volume_type": record.type or DEFAULT_TYPE,
        "bootable": "true" if record.bootable else "false",
        "attachments": [attachment] if record.server_id else [],
        "metadata": {**record.metadata, **({} if record.read_only is None else {"readonly": str(record.read_only)})},
        "snapshot_id": record.source_snapshot_id or None,
        "source_volid": record.source_volume_id or None,
        "created_at": time_us(record.created_s),
        "updated_at": updated_at(record),
        "user_id": record.creator,
        "encrypted": volume.is_encrypted,
        "multiattach": False,
        "consistencygroup_id": None,
        "replication_status": None,
        "links": links(call, "volumes", record.id),
        **since(call, 13, group_id=None),
        **since(call, 48, shared_targets=False, service_uuid=_service_id(record.pool_id)),
        **({"migration_status": None} | since(call, 21, provider_id=None) if call.admin else {}),
    }


def _service_id(pool_id: str) -> str | None:
    return str(uuid.uuid5(uuid.NAMESPACE_OID, pool_id)) if pool_id else None


def _read_view(call: Call, volume: VolumeDetails) -> Json:
    """Return a volume with the fields that Cinder's extensions add only when it is shown or listed."""
    record = volume.record
    view = _view(call, volume) | {"os-vol-tenant-attr:tenant_id": record.project}
    if described := image_metadata(record):
        view["volume_image_metadata"] = described
    if call.admin:
        host = service_host(call, volume.pool, volume.zone) + ("" if call.keeps_old_forms else f"#{record.sr_id}")
        view["os-vol-host-attr:host"] = host if volume.pool else None
        view |= dict.fromkeys(("os-vol-mig-status-attr:migstat", "os-vol-mig-status-attr:name_id"))
    return view


async def find_volume(call: Call, volume_id: str = "") -> VolumeDetails:
    """Look up by ID alone: several volumes may show one name."""
    wanted = volume_id or call.path("volume")
    if UUID.fullmatch(wanted):
        volume = await call.ask(ShowVolume(wanted, searched_project(call)))
        if volume.record.id == wanted:
            return volume
    raise ApiError(404, f"there is no volume with the ID {wanted!r}")


@routes.get("", Rule.READER)
@routes.get("/detail", Rule.READER)
async def _list(call: Call) -> Json:
    require_version(call, call.query, (3, 4), "glance_metadata")
    views = [
        _read_view(call, volume) | {"_glance_metadata": image_metadata(volume.record)}
        for volume in await call.ask(ListVolumes(listed_project(call)))
    ]
    shown = () if call.request.url.path.endswith("/detail") else ("id", "name", "links")
    return listed(call, "volumes", views, FILTERS["volume"], shown)


@routes.get("/summary", Rule.READER, since=(3, 12))
async def _summarize(call: Call) -> Json:
    call.query.only("all_tenants", "project_id")
    records = [volume.record for volume in await call.ask(ListVolumes(listed_project(call)))]
    values: dict[str, list[str]] = {}
    for key, value in sorted({item for record in records for item in record.metadata.items()}):
        values.setdefault(key, []).append(value)
    totals = {"total_count": len(records), "total_size": sum(gibibytes(record.size_bytes) for record in records)}
    return {"volume-summary": totals | since(call, 36, metadata=values)}


@routes.get("/{volume}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"volume": _read_view(call, await find_volume(call))}


@routes.post("", Rule.MEMBER, 202)
async def _create(call: Call) -> Json:
    whole = (await call.body()).only("volume", "OS-SCH-HNT:scheduler_hints")
    hints = whole.part("OS-SCH-HNT:scheduler_hints", required=False).only("local_to_instance")
    sources = ("imageRef", "snapshot_id", "source_volid", "backup_id")
    body = whole.part("volume").only(*NOTES, *sources, "size", "availability_zone", "volume_type", multiattach=False)
    require_version(call, body, (3, 47), "backup_id")
    image, snapshot, source, backup = (body.text(name, "") for name in sources)
    wanted = CreateVolume(
        "",
        call.project,
        body.integer("size", 0 if snapshot or source or backup else None, minimum=1) * GIB,
        zone=wanted_zone(body),
        type=await type_name(call, body.text("volume_type", "")),
        image=image,
        source=source,
        snapshot=snapshot,
        near=hints.text("local_to_instance", ""),
        notes=new_notes(body),
        backup=backup,
        with_others=True,
    )
    # Cinder answers 404 for its own kinds of source, and 400 for an image or a server.
    with conflict_is_400(), nullcontext() if snapshot or source or backup else references():
        work = await ask_when_idle(call, wanted)
    if not image:
        await _hold_answer(call, work)
    return {"volume": _view(call, work.volume)}


async def _hold_answer(call: Call, work: VolumeWork) -> None:
    """Let short work end first. The CSI driver reports a volume as created or deleted as soon as it has the 202."""
    await call.ask(WaitForTask(work.task_id, HOLD_S_MAX, work.volume.record.project))


async def type_name(call: Call, wanted: str) -> str:
    """What the cloud service calls the type of that name or ID."""
    return wanted and stored_type((await find_type(call, wanted))["name"])


@routes.put("/{volume}", Rule.MEMBER)
async def _update(call: Call) -> Json:
    volume, body = (await find_volume(call)).record, (await call.body("volume")).only(*NOTES)
    return {"volume": _view(call, await call.ask(SetVolume(volume.id, volume.project, notes_of(body))))}


@routes.delete("/{volume}", Rule.MEMBER, 202)
async def delete_volume(call: Call) -> None:
    """`force` changes nothing: a volume in any state can be deleted, unless it is attached or reserved."""
    volume = (await find_volume(call)).record
    with conflict_is_400():
        work = await call.ask(DeleteVolume(volume.id, volume.project, with_snapshots=call.query.flag("cascade", False)))
    await _hold_answer(call, work)


async def _metadata(call: Call) -> Mapping[str, str]:
    return (await find_volume(call)).record.metadata


def _etag(metadata: Mapping[str, str]) -> str:
    return hashlib.md5(orjson.dumps(metadata, option=orjson.OPT_SORT_KEYS), usedforsecurity=False).hexdigest()


async def _change_metadata(call: Call, labels: Labels) -> Mapping[str, str]:
    """Change a volume's metadata.

    From 3.15 on, `If-Match` keeps a change that somebody else has made meanwhile from being lost.
    """
    volume, condition = (await find_volume(call)).record, call.request.headers.get("if-match", "*").strip()
    is_conditional = call.version >= (3, 15) and condition != "*"
    changed = ApiError(412, "the metadata have changed since that Etag; read them again")
    if is_conditional and _etag(volume.metadata) not in (each.strip(' "') for each in condition.split(",")):
        raise changed
    before = volume.metadata if is_conditional else None
    try:
        done = await call.ask(SetVolume(volume.id, volume.project, Notes(labels=labels), metadata_before=before))
    except ServiceError as error:
        raise changed if error.kind is ErrorKind.CONFLICT else error from None
    return done.record.metadata


async def _show_metadata(call: Call) -> Response:
    metadata = await _metadata(call)
    return json_response({"metadata": metadata}, headers=since(call, 15, etag=_etag(metadata)))


add_metadata_routes(routes, "/{volume}", _metadata, _change_metadata, 200)
routes.all = [
    replace(route, handler=_show_metadata) if (route.method, route.path[-9:]) == ("GET", "/metadata") else route
    for route in routes.all
]
