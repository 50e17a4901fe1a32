"""The action rebuild, which may also change the server's name, notes, key pair, user data and password."""

from __future__ import annotations

from dataclasses import replace

from starlette.responses import Response

from ringstead.api.compute.creation import NOTES, UNUSED, first_boot, server_notes
from ringstead.api.compute.passwords import password_field, wanted_password
from ringstead.api.compute.servers import changed_server, find_server, rename, user_data_of, wanted_name
from ringstead.api.compute.versions import at_least, offered, reference, since
from ringstead.api.core.call import Call, json_response
from ringstead.api.core.fields import Fields
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.types import ServerRecord
from scheduler.requests.images import ShowImage
from scheduler.requests.server_changes import RebuildServer
from scheduler.transactions.display_names import displayed


def _request(call: Call, server: ServerRecord, body: Fields) -> RebuildServer:
    later = offered(call, body, description=19, key_name=54, user_data=57)
    body.only("imageRef", "name", "metadata", "adminPass", *NOTES, *later, **UNUSED, preserve_ephemeral=False)
    boot = replace(
        first_boot(body),
        password=wanted_password(call, body),
        no_keys=at_least(call, 54) and "key_name" in body and not body.values["key_name"],
        no_user_data=at_least(call, 57) and "user_data" in body and not body.values["user_data"],
    )
    return RebuildServer(
        server.id,
        server.project,
        body.text("imageRef"),
        boot,
        labels=Labels(metadata=body.text_map("metadata"), clear_metadata=body.values.get("metadata") is not None),
        description=body.text("description", "") if "description" in body else None,
        notes=server_notes(body),
    )


async def rebuild(call: Call, server: ServerRecord, body: Fields) -> Response:
    """A server has one task at a time, so it is renamed first, and gets its old name back if the rebuild is refused."""
    request, name = _request(call, server, body), wanted_name(server, body)
    if name != displayed(server):
        await rename(call, server, name)
    try:
        await call.ask(request)
    except ServiceError:
        if name != displayed(server):
            await rename(call, server, displayed(server))
        raise
    rebuilt, boot = await find_server(call), request.first_boot
    view = await changed_server(call, rebuilt) | password_field(call, boot.password)
    # The server's own image and key pair change only when the rebuild ends.
    image = (await call.ask(ShowImage(request.image or server.image_id, server.project))).record
    view["image"] = reference(call, "images", image.id)
    view |= since(call, 54, key_name=next(iter(boot.key_pairs or (() if boot.no_keys else rebuilt.key_pairs)), None))
    view.pop("OS-EXT-SRV-ATTR:user_data", None)
    if at_least(call, 57):
        view["user_data"] = await user_data_of(call, server)
    return json_response({"server": view}, 202, {"location": view["links"][0]["href"]})
