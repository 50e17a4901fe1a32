"""Consoles through the WebSocket endpoint, and the connection to a pool behind it."""

from __future__ import annotations

import hashlib
import ssl
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio
import trustme
from trio_websocket import ConnectionClosed, ConnectionRejected, open_websocket_url

from ringstead.services.controller.console_proxy import ConsoleProxy
from scheduler.drivers.hypervisor import PowerAction
from scheduler.requests import servers
from scheduler.requests.guests import CreateConsoleToken
from scheduler.service.compute.consoles import TOKEN_S
from scheduler.xen.api.errors import CertificateRefused
from tests.scheduler.site import Site
from tests.scheduler.xen.simulated import server_spec, simulation


async def status_of(url: str) -> int:
    """With which a WebSocket is refused."""
    with pytest.raises(ConnectionRejected) as caught:
        async with open_websocket_url(url):
            pass
    return caught.value.status_code


@pytest.mark.slow
async def test_a_token_opens_one_console_once(site: Site, nursery: trio.Nursery) -> None:
    """Used, expired and invented tokens are refused, garbage does no harm, and the connection ends with the server."""
    await site.server("web")
    base = await nursery.start(ConsoleProxy(site.tools).run, "127.0.0.1", 0)
    for garbage in (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"\xff" * 100_000, b""):
        async with await trio.open_tcp_stream("127.0.0.1", urlsplit(base).port) as stream:
            await stream.send_all(garbage)
    first, second, third = [
        f"{base}?token={(await site.ask(CreateConsoleToken('web', 'demo'))).token}" for _ in range(3)
    ]
    async with open_websocket_url(first, subprotocols=["binary"]) as console:
        assert (console.subprotocol, await console.get_message()) == ("binary", b"RFB 003.008\n")
        await site.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
        with pytest.raises(ConnectionClosed):
            await console.get_message()
    assert [await status_of(url) for url in (first, second, base, f"{base}?token=%ff", f"{base}s")] == [
        403,
        409,
        403,
        403,
        404,
    ]
    site.ahead_s += TOKEN_S
    assert await status_of(third) == 403
    assert "stopped" in await site.refused(CreateConsoleToken("web", "demo"))
    assert "no server" in await site.refused(CreateConsoleToken("web", "other-project"))


async def test_the_session_goes_to_a_pinned_host_only(tmp_path: Path) -> None:
    """Over TLS the console works, until the host shows another certificate."""
    context, authority = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), trustme.CA()
    known = authority.issue_cert("host")
    known.configure_cert(context)
    pin = hashlib.sha256(ssl.PEM_cert_to_DER_cert(known.cert_chain_pems[0].bytes().decode())).hexdigest()
    async with simulation(tmp_path, context=context) as sim:
        pool = sim.xen_pool(fingerprints=(pin,))
        inventory = await pool.inventory()
        await pool.create_server(server_spec(inventory, host=1), inventory.hosts[1].uuid)
        await pool.power("s1", PowerAction.START, inventory.hosts[1].uuid)
        async with await pool.consoles.connect("s1") as console:
            assert await console.receive_some() == b"RFB 003.008\n"
        authority.issue_cert("host").configure_cert(context)
        with pytest.raises(CertificateRefused, match="unknown fingerprint"):
            await pool.consoles.connect("s1")
