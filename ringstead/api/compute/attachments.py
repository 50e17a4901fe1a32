"""The volumes of a server. An attachment has its volume's ID, and can be read once the volume is attached."""

from __future__ import annotations

from ringstead.api.compute.device_tags import attachment_tag
from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, offered, since
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import (
    ask_when_idle,
    finish,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import listing
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.volumes import device_path, status_of
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.types import (
    ServerRecord,
)
from scheduler.requests.volumes import AttachVolume, DetachVolume, SetAttachment, ShowVolume

routes = Routes(PREFIX + "/servers/{server}/os-volume_attachments")


async def _view(call: Call, server: ServerRecord, volume_id: str) -> Json:
    volume = (await call.ask(ShowVolume(volume_id, server.project))).record
    view: Json = {"id": volume.id, "volumeId": volume.id, "serverId": server.id, "device": device_path(volume)}
    view |= since(call, 70, tag=server.device_tags.get(volume.id))
    return view | since(call, 79, delete_on_termination=volume.delete_with_server)


async def _holder(call: Call) -> ServerRecord:
    server = await find_server(call)
    if call.path("volume") not in server.volumes:
        raise ApiError(404, f"volume {call.path('volume')!r} is not attached to this server")
    return server.record


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    server = await find_server(call)
    return listing(call, "volumeAttachments", [await _view(call, server.record, each) for each in server.volumes])


@routes.post("", Rule.MEMBER)
async def _attach(call: Call) -> Json:
    """`device` is a wish in Nova, too; the answer has the one that the pool chose."""
    server, body = (await find_server(call)).record, await call.body("volumeAttachment")
    body.only("volumeId", "device", "tag", *offered(call, body, delete_on_termination=79))
    deleted, tag = body.flag("delete_on_termination", False), attachment_tag(call, body)
    wanted = AttachVolume(
        body.text("volumeId"), server.project, server.id, delete_with_server=deleted, bring=True, tag=tag
    )
    try:
        work = await ask_when_idle(call, wanted)
    except ServiceError as error:  # Nova has 409 for the server's state, and 400 for the volume's
        if (
            error.kind is ErrorKind.CONFLICT
            and status_of(await call.ask(ShowVolume(wanted.name, server.project))) != "available"
        ):
            raise ApiError(400, str(error)) from None
        raise
    await finish(call, work.task_id, server.project)
    return {
        "volumeAttachment": await _view(call, server, work.volume.record.id)
        | since(call, 70, tag=tag or None)
        | since(call, 79, delete_on_termination=deleted)
    }


@routes.get("/{volume}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"volumeAttachment": await _view(call, await _holder(call), call.path("volume"))}


@routes.put("/{volume}", Rule.MEMBER, 202)
async def _update(call: Call) -> None:
    """Nova takes `delete_on_termination` here from 2.85 on, which is beyond our highest microversion."""
    server, body, volume_id = await _holder(call), await call.body("volumeAttachment"), call.path("volume")
    if body.text("volumeId") != volume_id:
        raise ApiError(501, "swapping a volume is not supported: detach it, and attach the other one")
    fixed = {
        key: value for key, value in (await _view(call, server, volume_id)).items() if key != "delete_on_termination"
    }
    if "delete_on_termination" in body.only(*offered(call, body, delete_on_termination=79), **fixed):
        await ask_when_idle(
            call, SetAttachment(volume_id, server.project, server.id, body.flag("delete_on_termination"))
        )


@routes.delete("/{volume}", Rule.MEMBER, 202)
async def _detach(call: Call) -> None:
    project = (await _holder(call)).project
    await finish(call, (await ask_when_idle(call, DetachVolume(call.path("volume"), project))).task_id, project)
