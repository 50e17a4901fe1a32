"""POST /servers/{id}/action: one function for each action, and the reasons for those that pools can't do."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from starlette.responses import Response

from ringstead.api.compute import placing
from ringstead.api.compute.creation import DISK_CONFIG, flavor_reference, server_notes
from ringstead.api.compute.passwords import password_field, wanted_password
from ringstead.api.compute.proxies.networks import add_floating_ip, remove_floating_ip
from ringstead.api.compute.rebuild import rebuild
from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX, at_least, offered
from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.cloud import (
    references,
)
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead_common.messages import short
from scheduler.drivers.hypervisor import PowerAction
from scheduler.first_boot.servers import FirstBoot
from scheduler.records.types import (
    ServerRecord,
    ServerState,
)
from scheduler.requests import server_changes
from scheduler.requests.base import InProject
from scheduler.requests.guests import CreateConsoleToken, ShowConsoleLog
from scheduler.requests.images import CaptureImage
from scheduler.requests.resets import ResetServer
from scheduler.requests.security_groups import ChangeServerGroups
from scheduler.requests.servers import DeleteServer, LockServer, MigrateServer, OffloadServer, SetServer, SwitchServer
from scheduler.service.compute.consoles import NoSerialPort

Action = Callable[[Call, ServerRecord, Fields], Awaitable[Response | None]]

routes = Routes(PREFIX)


@routes.post("/servers/{server}/action", Rule.MEMBER, 202)
async def _act(call: Call) -> Response | None:
    server, body = (await find_server(call)).record, await call.body()
    if len(body.values) != 1:
        raise ApiError(400, "the body must name one action")
    ((name, arguments),) = body.values.items()
    if name in _REFUSED:
        raise ApiError(501, f"{name} is not supported: {_REFUSED[name]}")
    if name not in _ACTIONS:
        raise ApiError(400, f"the action {short(name)!r} is not supported")
    with references(), _serial_port():
        return await _ACTIONS[name](call, server, Fields(arguments or {}, name))


def _plain(operation: Callable[[str, str], InProject[Any]], status: int = 202) -> Action:
    """An action without arguments."""

    async def act(call: Call, server: ServerRecord, body: Fields) -> Response:
        body.only()
        await call.ask(operation(server.id, server.project))
        return Response(status_code=status)

    return act


def _power(action: PowerAction) -> Action:
    """Nova has no hard stop: it cuts the power of a guest that does not obey."""
    return _plain(partial(SwitchServer, power=action, or_hard=True))


async def _reboot(call: Call, server: ServerRecord, body: Fields) -> None:
    hard = PowerAction.START if server.state is ServerState.STOPPED else PowerAction.RESET
    action = {"SOFT": PowerAction.REBOOT, "HARD": hard}.get(body.only("type").text("type").upper())
    if action is None:
        raise body.wrong("type", "must be SOFT or HARD")
    if server.rescue_image:  # unlike the command, which may restart the rescue system
        raise ApiError(409, "the server is in rescue; unrescue it first")
    await call.ask(SwitchServer(server.id, server.project, action, or_hard=True))


async def _resize(call: Call, server: ServerRecord, body: Fields) -> None:
    flavor, notes = flavor_reference(body.only("flavorRef", DISK_CONFIG)), server_notes(body)
    await call.ask(server_changes.ResizeServer(server.id, server.project, flavor, revertible=True, or_hard=True))
    if notes.changes():
        await call.ask(SetServer(server.id, server.project, notes=notes))


async def _rescue(call: Call, server: ServerRecord, body: Fields) -> Response:
    image = body.only("rescue_image_ref", "adminPass").text("rescue_image_ref", "")
    password = wanted_password(call, body)
    await call.ask(server_changes.RescueServer(server.id, server.project, image, FirstBoot(password=password)))
    return json_response(password_field(call, password))


async def _migrate(call: Call, server: ServerRecord, body: Fields) -> None:
    """Cold or live: a server that runs keeps running, and its disks are copied if they have to be."""
    if not call.admin:
        raise ApiError(403, "moving a server needs the role admin")
    host = body.only("host", "block_migration", disk_over_commit=False, force=False).text("host", "")
    await call.ask(MigrateServer(server.id, server.project, host))


async def _create_image(call: Call, server: ServerRecord, body: Fields) -> Response:
    name, properties = body.only("name", "metadata").text("name"), body.text_map("metadata")
    properties = {"image_type": "snapshot", **properties, "instance_uuid": server.id}
    image = (await call.ask(CaptureImage(name, server.project, server.id, "vhd", properties=properties))).image
    if at_least(call, 45):
        return json_response({"image_id": image.id}, 202)
    return Response(status_code=202, headers={"location": f"{call.url}/image/v2/images/{image.id}"})


async def _reset_state(call: Call, server: ServerRecord, body: Fields) -> None:
    state = body.only("state").choice("state", ("active", "error"))
    await call.ask(ResetServer(server.id, server.project, failed=state == "error"))


async def _lock(call: Call, server: ServerRecord, body: Fields) -> None:
    reason = body.only(*offered(call, body, locked_reason=73)).text("locked_reason", "")
    await call.ask(LockServer(server.id, server.project, reason=reason))


async def _add_group(call: Call, server: ServerRecord, body: Fields) -> None:
    await call.ask(ChangeServerGroups(server.id, server.project, add=(body.text("name"),)))


async def _remove_group(call: Call, server: ServerRecord, body: Fields) -> None:
    await call.ask(ChangeServerGroups(server.id, server.project, remove=(body.text("name"),)))


async def _console(call: Call, server: ServerRecord, body: Fields) -> Json:
    kind = body.choice("type", ("novnc",))
    made = await call.ask(CreateConsoleToken(server.id, server.project))
    return {"type": kind, "url": f"{call.url}/console/vnc?token={made.token}"}


async def _serial_url(call: Call, server: ServerRecord, body: Fields) -> Json:
    kind = body.choice("type", ("serial",))
    made = await call.ask(CreateConsoleToken(server.id, server.project, serial=True))
    return {"type": kind, "url": f"ws{call.url.removeprefix('http')}/console/serial?token={made.token}"}


@contextmanager
def _serial_port() -> Iterator[None]:
    """Nova answers 501 where the hypervisor lacks a feature."""
    try:
        yield
    except NoSerialPort as error:
        raise ApiError(501, str(error)) from None


async def _serial_console(call: Call, server: ServerRecord, body: Fields) -> Response:
    return json_response({"console": await _serial_url(call, server, body)})


async def _console_output(call: Call, server: ServerRecord, body: Fields) -> Response:
    is_whole = body.only("length").values.get("length") in (None, -1, "-1")
    lines = None if is_whole else body.integer("length")
    return json_response({"output": await call.ask(ShowConsoleLog(server.id, server.project, lines))})


async def _vnc_console(call: Call, server: ServerRecord, body: Fields) -> Response:
    return json_response({"console": await _console(call, server, body)})


@routes.post("/servers/{server}/remote-consoles", Rule.MEMBER, since=(2, 6))
async def _remote_console(call: Call) -> Json:
    server, body = (await find_server(call)).record, await call.body("remote_console")
    protocol = body.choice("protocol", ("vnc", "serial"))
    with _serial_port():
        console = await (_console if protocol == "vnc" else _serial_url)(call, server, body)
    return {"remote_console": {"protocol": protocol} | console}


_ACTIONS: Final[Mapping[str, Action]] = {
    "os-start": _power(PowerAction.START),
    "os-stop": _power(PowerAction.SHUT_DOWN),
    "pause": _power(PowerAction.PAUSE),
    "unpause": _power(PowerAction.UNPAUSE),
    "suspend": _power(PowerAction.SUSPEND),
    "resume": _power(PowerAction.RESUME),
    "reboot": _reboot,
    "shelve": _plain(server_changes.ShelveServer),
    "shelveOffload": _plain(OffloadServer),
    "unshelve": placing.unshelve,
    "resize": _resize,
    "confirmResize": _plain(server_changes.ConfirmResize, 204),
    "revertResize": _plain(server_changes.RevertResize),
    "rebuild": rebuild,
    "rescue": _rescue,
    "unrescue": _plain(server_changes.UnrescueServer),
    "migrate": _migrate,
    "os-migrateLive": _migrate,
    "evacuate": placing.evacuate,
    "createImage": _create_image,
    "os-resetState": _reset_state,
    "lock": _lock,
    "unlock": _plain(partial(LockServer, locked=False)),
    "addSecurityGroup": _add_group,
    "removeSecurityGroup": _remove_group,
    "addFloatingIp": add_floating_ip,
    "removeFloatingIp": remove_floating_ip,
    "os-getVNCConsole": _vnc_console,
    "os-getSerialConsole": _serial_console,
    "os-getConsoleOutput": _console_output,
    "forceDelete": _plain(DeleteServer),
}
_REFUSED: Final = {
    "changePassword": "a running guest's password can't be set from outside; give adminPass to a rebuild or rescue",
    "createBackup": "use createImage, or have an administrator run `ringstead backup create`",
    **dict.fromkeys(("addFixedIp", "removeFixedIp"), "use the Network API"),
    **dict.fromkeys(("os-getSPICEConsole", "os-getRDPConsole"), "open the VNC console"),
}
