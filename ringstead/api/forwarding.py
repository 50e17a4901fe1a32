"""HTTP requests and WebSockets, passed from any node to the active controller (`ringstead.processes.relay`).

Idea: relay ASGI's messages instead of HTTP. The client's address, scheme and headers arrive as the first node saw them, so
signatures, the audit log, rate limits and the catalog's URLs need no forwarding headers. A body is read only once the
application asks for it, and flows no faster than it reads.

The console's pages for buckets, devices and services stay on the node, because they act on its own processes.
While no controller is active, the cloud's APIs wait briefly for one. The node answers everything else itself.

Invariant: only a GET or HEAD of which nothing was read or answered is sent a second time.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

import trio
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ringstead.node.controllers.finder import Finder, NoController
from ringstead.processes.control_client import LOST
from ringstead.processes.relay import Link, LinkBroken, open_link

WAIT_S: Final = 20.0
CLOUD_APIS: Final = frozenset(
    {"compute", "volume", "image", "network", "placement", "balancer", "keymanager", "ec2"}
    | {"orchestration", "alarming", "database", "baremetal"}
)
"""The first segments of the paths that can't be served without a controller."""
LOCAL_PAGES: Final = ("/console/buckets", "/console/devices", "/console/services")
NO_CONTROLLER: Final = (
    "No controller is active, so nothing was done. Try again shortly. Running servers are not affected."
)
_SCOPE: Final = (
    "type", "asgi", "http_version", "method", "scheme", "tls_version", "path", "raw_path", "query_string", "root_path",
    "headers", "client", "server", "subprotocols",
)  # fmt: skip
_READ: Final = {"type": "read"}
"""Asks for the client's messages, up to one for which `_is_last` holds."""
_END: Final = {"type": "end"}


class Forwarder:
    """A node's application. `local` answers without a controller. `urls`: see `ringstead.api.port.url_settings`."""

    def __init__(self, finder: Finder, local: ASGIApp, urls: Mapping[str, Any]) -> None:
        self._finder = finder
        self._local = local
        self._urls = urls

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"].startswith(LOCAL_PAGES):
            await self._local(scope, receive, send)
            return
        needs_cloud = _api_of(scope) in CLOUD_APIS
        sent = {name: scope[name] for name in _SCOPE if name in scope} | {"url_settings": self._urls}
        client = _Client(receive, send)
        for wait_s in (WAIT_S, 0.0):
            try:
                stream = await self._finder.connect(wait_s * needs_cloud, skip_silent=not needs_cloud)
                async with open_link(stream) as link:
                    await link.send({"kind": "http", "scope": sent})
                    await client.converse(link)
                return
            except NoController:
                if needs_cloud and self._finder.has_controllers():
                    await _unavailable(scope, send, NO_CONTROLLER)
                else:
                    await self._local(scope, receive, send)
                return
            except LinkBroken:
                if client.was_answered:
                    return  # the server breaks off a response that is not complete
                if client.was_read or scope.get("method") not in ("GET", "HEAD") or _api_of(scope) == "ec2":
                    break  # EC2 takes changes by GET too
        await _unavailable(scope, send, LOST)


class _Client:
    """The first node's end of one request."""

    def __init__(self, receive: Receive, send: Send) -> None:
        self._receive = receive
        self._send = send
        self.was_read = self.was_answered = False

    async def converse(self, link: Link) -> None:
        async with trio.open_nursery() as nursery:
            while (message := await link.receive()) != _END:
                if message == _READ:
                    self.was_read = True
                    nursery.start_soon(self._read, link)
                else:
                    self.was_answered = True
                    await self._send(_with_tuples(message))
            nursery.cancel_scope.cancel()

    async def _read(self, link: Link) -> None:
        while True:
            await link.send(message := await self._receive())
            if _is_last(message):
                return


async def answer(app: ASGIApp, request: Mapping[str, Any], link: Link) -> None:
    """The controller's end: run the application for one relayed request."""
    scope, is_flowing = _with_tuples(request["scope"]), False

    async def receive() -> Message:
        nonlocal is_flowing
        if not is_flowing:
            await link.send(_READ)
            is_flowing = True
        try:
            message = await link.receive()
        except LinkBroken:
            return {"type": f"{scope['type']}.disconnect", "code": 1006}
        is_flowing = not _is_last(message)
        return message

    await app(scope, receive, link.send)
    await link.send(_END)


def _is_last(message: Message) -> bool:
    return not message.get("more_body") and message["type"] not in ("websocket.connect", "websocket.receive")


def _with_tuples(message: dict[str, Any]) -> dict[str, Any]:
    """msgpack has made lists of the headers."""
    return {**message, "headers": list(map(tuple, message["headers"]))} if message.get("headers") else message


def _api_of(scope: Scope) -> str:
    return str(scope["path"][1:].partition("/")[0])


async def _unavailable(scope: Scope, send: Send, text: str) -> None:
    """A 503 in a form from which this API's clients show the text."""
    if scope["type"] == "websocket":
        await send({"type": "websocket.close", "code": 1013})
        return
    error = text if _api_of(scope) == "console" else {"code": 503, "title": "Service Unavailable", "message": text}
    kind, body = b"application/json", json.dumps({"error": error})
    if _api_of(scope) == "ec2":
        kind = b"text/xml"
        body = f"<Response><Errors><Error><Code>Unavailable</Code><Message>{text}</Message></Error></Errors></Response>"
    headers = [(b"content-type", kind), (b"content-length", b"%d" % len(body))]
    if text == NO_CONTROLLER:  # a request that may have run must not be repeated blindly
        headers.append((b"retry-after", b"5"))
    await send({"type": "http.response.start", "status": 503, "headers": headers})
    await send({"type": "http.response.body", "body": body.encode()})
