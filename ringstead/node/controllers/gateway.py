"""A control socket on every node that leads to the active controller. The node's agent serves it.

A failure is marked `unavailable` if the request was not sent, and `lost` if it may have run. Nothing is repeated here: only
the client knows whether that is safe.

A controller serves consoles on its own loopback address. So URLs in its answers are replaced by one of this node's, from
which connections are tunnelled to it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import trio

from ringstead.node.controllers.finder import Finder, NoController
from ringstead.processes.control import Answer, serve_control
from ringstead.processes.control_client import LOST, gateway_path
from ringstead.processes.relay import LinkBroken, open_link, tunnel


async def serve_gateway(
    finder: Finder, socket_dir: Path, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    console_port = 0

    async def forward(request: Mapping[str, Any]) -> Answer:
        nonlocal console_port
        try:
            stream = await finder.connect()
            async with open_link(stream) as link:
                await link.send({"kind": "control", "line": json.dumps(request).encode()})
                answer: Answer = json.loads((await link.receive())["line"])
        except NoController as error:
            return {"error": str(error), "unavailable": True, "may_come": error.may_come}
        except LinkBroken:
            return {"error": LOST, "lost": True}
        if "local_url" not in answer or not isinstance(stream, trio.SSLStream):
            return answer
        if not console_port:
            listeners = await nursery.start(partial(trio.serve_tcp, partial(_console, finder), 0, host="127.0.0.1"))
            console_port = listeners[0].socket.getsockname()[1]
        remote = urlsplit(answer["local_url"])
        local = remote._replace(netloc=f"127.0.0.1:{console_port}").geturl()
        is_public = answer["url"] != answer["local_url"] or remote.hostname not in ("127.0.0.1", "::1")
        return {**answer, "local_url": local, "url": answer["url"] if is_public else local}

    async with trio.open_nursery() as nursery:
        await serve_control(gateway_path(socket_dir), {}, forward, task_status=task_status)


async def _console(finder: Finder, client: trio.SocketStream) -> None:
    with suppress(NoController, OSError):
        async with open_link(await finder.connect()) as link:
            await link.send({"kind": "console"})
            await tunnel(link, client)
