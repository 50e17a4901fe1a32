"""A server's screen and console log in the browser: noVNC, and a WebSocket on the service's own port.

A console token alone opens the WebSocket (`scheduler.service.compute.consoles`). No cookie does, so other sites gain nothing
by connecting. For the same reason /console/vnc, where OpenStack's console URLs lead, shows nothing of a session and may be
framed, as Horizon does.

Browsers hide why a handshake failed. So it is accepted, and a failure is the reason of the close frame.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, Response
from starlette.routing import BaseRoute, Route, WebSocketRoute
from starlette.websockets import WebSocket, WebSocketDisconnect

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.server_actions import offers
from ringstead.api.console.cloud.servers import server_page
from ringstead.api.console.frame.render import environment
from ringstead.api.console.frame.routes import PUBLIC, Routes, cloud
from ringstead.api.console.frame.site import content_security_policy
from ringstead.api.console.frame.view import ROOT, Block, Custom, Done, Notice, Page, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend
from scheduler.errors import ServiceError
from scheduler.requests.guests import CreateConsoleToken, ShowConsoleLog
from scheduler.requests.servers import ShowServer
from scheduler.service.compute.consoles import open_console
from scheduler.service.errors import explain
from scheduler.service.service import CloudService

routes = Routes()

SCREENS_MAX: Final = 256
"""A quarter of the service's connections."""
LOG_LINES: Final = 1000
_NO_NOVNC: Final = (
    "The screen needs noVNC, which could not be downloaded when Ringstead was built. "
    "Install npm, run `make novnc` or reinstall Ringstead, and restart it."
)
_REFUSED: Final = 1008
_REASON_BYTES_MAX: Final = 123
"""RFC 6455, section 5.5: a control frame has 125 bytes, of which the code takes two."""


@routes.page("/servers/console", "Console", cloud(CreateConsoleToken.action))
async def console(visit: Visit) -> Page:
    server, _ = await visit.ask(ShowServer(*things.shown(visit)))
    if not _novnc():
        return server_page(visit, server, [Notice("noVNC is not installed", "warn", [_NO_NOVNC])])
    runs = offers(server.record, "/servers/console", busy=False, admin=False)
    values = {"tokens": url("/servers/console/open", things.key_of(server.record)), "runs": runs}
    page = server_page(visit, server, [Custom("screen.html", values)])
    return replace(page, scripts=["screen.js"], styles=["screen.css"])


@routes.action("/servers/console/open", "Open console", cloud(CreateConsoleToken.action))
async def new_token(visit: Visit) -> Done:
    return Done(
        "Opened the console", data={"token": (await visit.ask(CreateConsoleToken(*things.target(visit)))).token}
    )


@routes.page("/servers/log", "Log", cloud(ShowConsoleLog.action))
async def console_log(visit: Visit) -> Page:
    server, _ = await visit.ask(ShowServer(*things.shown(visit)))
    block: Block
    try:
        text = await visit.ask(ShowConsoleLog(server.record.id, server.record.project, LOG_LINES))
    except ServiceError as error:
        block = Notice("There is no log to show", "plain", [str(error)])
    else:
        empty = Notice("The server has written nothing to its serial port")
        label = "What the server wrote to its serial port"
        block = Custom("console_log.html", {"text": text, "label": label}) if text else empty
    return replace(server_page(visit, server, [block]), styles=["screen.css"])


@routes.page("/vnc", "Console", PUBLIC)
async def by_token(visit: Visit) -> Response:
    if not _novnc():
        return PlainTextResponse(f"{_NO_NOVNC}\n", 503)
    policy = content_security_policy().replace("frame-ancestors 'none'", "frame-ancestors *")
    page = environment().get_template("vnc.html").render(tokens="", runs=True)
    return HTMLResponse(page, headers={"Content-Security-Policy": policy, "Referrer-Policy": "no-referrer"})


def screen_routes(backend: Backend) -> list[BaseRoute]:
    """The routes that are not pages: noVNC's modules and the WebSocket. The token says which console opens, not the path."""
    socket = partial(_serve, backend.cloud, trio.CapacityLimiter(SCREENS_MAX))
    sockets = (WebSocketRoute(f"{ROOT}/{kind}", socket) for kind in ("vnc", "serial"))
    return [Route(ROOT + "/novnc/{name:path}", _novnc_module), *sockets]


@cache
def _novnc() -> dict[str, bytes]:
    """Return noVNC's modules by their paths. Empty if the build could not download them (`make novnc`)."""
    folder = Path(__file__).parent.parent / "novnc"
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*.js")}


async def _novnc_module(request: Request) -> Response:
    content = _novnc().get(request.path_params["name"])
    if content is None:
        return PlainTextResponse("There is no such file.\n", 404)
    return Response(content, 200, {"Cache-Control": "max-age=3600"}, "text/javascript")


async def _serve(service: CloudService | None, screens: trio.CapacityLimiter, websocket: WebSocket) -> None:
    await websocket.accept("binary" if "binary" in websocket.scope["subprotocols"] else None)
    if service is None or not screens.available_tokens:
        await websocket.close(_REFUSED, f"{SCREENS_MAX} consoles are open" if service else "no controller runs here")
        return
    async with screens:
        try:
            stream = await open_console(service.tools, websocket.query_params.get("token", ""))
        except Exception as error:
            if (known := explain(error)) is None:
                raise
            await websocket.close(_REFUSED, str(known).encode()[:_REASON_BYTES_MAX].decode(errors="ignore"))
            return
        try:
            await _relay(websocket, stream)
        finally:
            await trio.aclose_forcefully(stream)


async def _relay(websocket: WebSocket, stream: trio.abc.Stream) -> None:
    """Run until either side ends, or a text message comes. A slow reader slows the other side down."""

    async def to_host() -> None:
        while (data := (await websocket.receive()).get("bytes")) is not None:
            await stream.send_all(data)

    async def to_browser() -> None:
        async for data in stream:
            await websocket.send_bytes(bytes(data))
        await websocket.close()

    async def run(copy: Callable[[], Awaitable[None]]) -> None:
        with suppress(WebSocketDisconnect, trio.BrokenResourceError, trio.ClosedResourceError):
            await copy()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, to_host)
        nursery.start_soon(run, to_browser)
