"""The attachments API. A volume has at most one attachment, whose ID is the volume's.

Only Compute connects a volume to a server, because storage is never exported to clients. So an attachment that is created
here is a reservation, which Compute turns into the real one.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import listed_project, references
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import FILTERS, listed
from ringstead.api.volume.volumes import attached_at, find_volume, status_of
from ringstead_common.messages import short
from scheduler.answers.storage import VolumeDetails
from scheduler.records.types import VolumeRecord
from scheduler.requests.volumes import ListVolumes, ReserveVolume, UnreserveVolume
from scheduler.tasks.task_data.common import Uses

_SINCE: Final = (3, 27)
_BRIEF: Final = ("id", "status", "instance", "volume_id")
_NO_CONNECTOR: Final = "is not supported: storage is not exported to clients; attach the volume through Compute"

routes = Routes("/attachments")


def _view(volume: VolumeDetails) -> Json | None:
    record, task = volume.record, volume.task
    coming = Uses.of(task.data).server if task is not None and task.kind == "attach" else ""
    if not (server_id := record.server_id or coming or record.reserved_for):
        return None
    status = status_of(volume)
    return {
        "id": record.id,
        "status": status if status in ("reserved", "attaching", "detaching") else "attached",
        "instance": server_id,
        "volume_id": record.id,
        "attach_mode": "ro" if record.read_only else "rw",
        "attached_at": (attached_at(record) or "") if record.server_id else "",
        "detached_at": "",
        "connection_info": {},
    }


async def _find(call: Call) -> tuple[VolumeRecord, Json]:
    volume = await find_volume(call, call.path("attachment"))
    if (view := _view(volume)) is None:
        raise ApiError(404, f"there is no attachment with the ID {volume.record.id!r}")
    return volume.record, view


@routes.get("", Rule.READER, since=_SINCE)
@routes.get("/detail", Rule.READER, since=_SINCE)
async def _list(call: Call) -> Json:
    found = filter(None, map(_view, await call.ask(ListVolumes(listed_project(call)))))
    views = [view | {"_instance_id": view["instance"], "_attach_status": view["status"]} for view in found]
    shown = () if call.request.url.path.endswith("/detail") else _BRIEF
    return listed(call, "attachments", views, FILTERS["attachment"], shown)


@routes.get("/{attachment}", Rule.READER, since=_SINCE)
async def _show(call: Call) -> Json:
    return {"attachment": (await _find(call))[1]}


@routes.post("", Rule.MEMBER, since=_SINCE)
async def _create(call: Call) -> Json:
    body = (await call.body("attachment")).only("volume_uuid", "instance_uuid", "connector")
    if body.values.get("connector"):
        raise body.wrong("connector", _NO_CONNECTOR)
    for name in ("volume_uuid", "instance_uuid"):
        if not body.text(name):
            raise body.wrong(name, "is required")
    volume = (await find_volume(call, body.text("volume_uuid"))).record
    with conflict_is_400(), references():
        return {
            "attachment": _view(await call.ask(ReserveVolume(volume.id, volume.project, body.text("instance_uuid"))))
        }


@routes.put("/{attachment}", Rule.MEMBER, since=_SINCE)
async def _update(call: Call) -> None:
    """A connector is all that can be sent."""
    await _find(call)
    raise ApiError(400, f"attachment.connector {_NO_CONNECTOR}")


@routes.post("/{attachment}/action", Rule.MEMBER, 204, since=(3, 44))
async def _complete(call: Call) -> None:
    """Compute completes an attachment by itself, so this confirms that it has."""
    _, view = await _find(call)
    if (name := ", ".join((await call.body()).values)) != "os-complete":
        raise ApiError(400, f"the action {short(name)!r} is not supported; there is os-complete")
    if view["status"] != "attached":
        raise ApiError(400, f"the attachment is {view['status']}; attaching the volume through Compute completes it")


@routes.delete("/{attachment}", Rule.MEMBER, since=_SINCE)
async def _delete(call: Call) -> Json:
    """Delete an attachment that only reserves its volume.

    As in Cinder, users cannot take a volume from a server this way.
    """
    volume, view = await _find(call)
    if view["status"] != "reserved":
        raise ApiError(409, f"server {view['instance']} uses the volume; detach it through Compute")
    await call.ask(UnreserveVolume(volume.id, volume.project))
    return {"attachments": []}
