"""A VNC client that others wrote (PyPI `asyncvnc`) at a console of the simulator."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.clients.test_xenapi_binding import login
from tests.support.xensim import Xensim, running_xensim

pytestmark = pytest.mark.cluster

asyncvnc = pytest.importorskip("asyncvnc")


@pytest.fixture
def xensim() -> Iterator[Xensim]:
    """One host, on which nothing takes time."""
    with running_xensim("--latency", "0", "--hosts", "1") as running:
        yield running


def test_a_vnc_client_types_and_sees(xensim: Xensim) -> None:
    """It accepts the framebuffer, and its keys reach the guest."""
    session = login(xensim.urls[0])
    x = session.xenapi
    vm = x.VM.clone(x.VM.get_by_name_label("Other install media")[0], "web")
    x.VM.provision(vm)
    x.VM.start(vm, False, False)
    location = urlsplit(x.console.get_location(x.VM.get_consoles(vm)[0]))
    head = f"CONNECT {location.path}?{location.query} HTTP/1.0\r\nCookie: session_id={session.handle}\r\n\r\n"
    shape = asyncio.run(_type(str(location.hostname), location.port or 80, head.encode()))
    assert shape == (192, 320, 4)
    assert xensim.control("GET", "/vms/web/screen")["typed"] == "Hello\nxyz"


async def _type(host: str, port: int, head: bytes) -> Any:
    """Type by the client, through a tunnel as XenAPI clients make it; the shape of the picture that it got."""
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(head)
    assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
    async with asyncio.timeout(20):
        client = await asyncvnc.Client.create(reader, writer)
        client.keyboard.write("Hello")
        client.keyboard.press("Return")
        client.keyboard.write("xyz")
        picture = await client.screenshot()
    writer.close()
    return picture.shape
