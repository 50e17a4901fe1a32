"""What the active controller of a cluster of nodes serves for all of them: commands, consoles and HTTP."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from urllib.parse import urlsplit

import trio
from starlette.types import ASGIApp

from ringstead.api import forwarding
from ringstead.processes.control import Operation, answer_line
from ringstead.processes.relay import Link, Message, RelayServer, tunnel


def relay_server(operations: Mapping[str, Operation], console_url: str, app: ASGIApp) -> RelayServer:
    """`operations` are those of the control socket, and `console_url` is the console endpoint on this machine."""

    async def control(request: Message, link: Link) -> None:
        await link.send({"line": json.dumps(await answer_line(request["line"], operations, None))})

    async def console(_: Message, link: Link) -> None:
        url = urlsplit(console_url)
        async with await trio.open_tcp_stream(url.hostname or "", url.port or 0) as stream:
            await tunnel(link, stream)

    return RelayServer({"control": control, "console": console, "http": partial(forwarding.answer, app)})
