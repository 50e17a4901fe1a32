"""The actions that give a server a host again: `unshelve` and `evacuate`."""

from __future__ import annotations

from starlette.responses import Response

from ringstead.api.compute.versions import at_least, offered
from ringstead.api.core.call import Call, json_response
from ringstead.api.core.cloud import wanted_zone
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.types import ServerRecord
from scheduler.requests.hosts import EvacuateServer
from scheduler.requests.servers import UnshelveServer


async def unshelve(call: Call, server: ServerRecord, body: Fields) -> None:
    """Unlike Nova's, the answer waits for the claim, so that no room or no quota is the answer."""
    body.only(*offered(call, body, availability_zone=77))
    await call.ask(UnshelveServer(server.id, server.project, wanted_zone(body)))


async def evacuate(call: Call, server: ServerRecord, body: Fields) -> Response:
    """The server keeps its disks. Nova rebuilds one with local disks from its image; that loses data, and is refused."""
    if not call.admin:
        raise ApiError(403, "evacuating a server needs the role admin")
    host = body.only("host", "onSharedStorage", "force", "adminPass").text("host", "")
    body.flag("onSharedStorage", True)  # the pool knows
    if body.flag("force", False):
        raise body.wrong("force", "is not supported: the host must have room and reach the disks; leave it out")
    if body.text("adminPass", ""):
        raise body.wrong("adminPass", "is not supported: an evacuated server keeps its disk, and with it its password")
    try:
        await call.ask(EvacuateServer(server.id, server.project, host))
    except ServiceError as error:
        if error.kind is ErrorKind.NOT_FOUND:  # the host, which is no bad reference here
            raise ApiError(404, str(error)) from None
        raise
    return Response(status_code=200) if at_least(call, 14) else json_response({})
