"""User messages: why work on a volume or a backup failed after its request was accepted."""

from __future__ import annotations

from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.cloud import listed_project, searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import FILTERS, links, listed
from scheduler.answers.storage import Message
from scheduler.requests.volumes import DeleteVolumeMessage, ListVolumeMessages

routes = Routes("/messages")


def _view(call: Call, message: Message) -> Json:
    resource_type, task = "VOLUME_BACKUP" if message.about == "backup" else "VOLUME", message.task
    return {
        "id": message.id,
        "event_id": f"VOLUME_{resource_type}_{task.kind.removeprefix('volume-').replace('-', '_').upper()}",
        "user_message": message.text,
        "message_level": "ERROR",
        "resource_type": resource_type,
        "resource_uuid": message.about_id,
        "request_id": task.data.request or None,
        "created_at": time_us(task.finished_s),
        "guaranteed_until": time_us(message.until_s),
        "links": links(call, "messages", message.id),
    }


async def _find(call: Call) -> Message:
    for message in await call.ask(ListVolumeMessages(searched_project(call))):
        if message.id == call.path("message"):
            return message
    raise ApiError(404, f"there is no message with the ID {call.path('message')!r}")


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    """Cinder has this list from 3.3 on. Earlier releases answered it at any microversion."""
    views = [_view(call, each) for each in await call.ask(ListVolumeMessages(listed_project(call)))]
    return listed(call, "messages", views, FILTERS["message"])


@routes.get("/{message}", Rule.READER, since=(3, 3))
async def _show(call: Call) -> Json:
    return {"message": _view(call, await _find(call))}


@routes.delete("/{message}", Rule.MEMBER, 204, since=(3, 3))
async def _delete(call: Call) -> None:
    task = (await _find(call)).task
    await call.ask(DeleteVolumeMessage(task.id, task.project))
