"""Consoles: RFB over the connection of a CONNECT, keys into the guest, pictures out of it."""

from __future__ import annotations

import struct
from pathlib import Path

import pytest
import trio

from ringstead_common.tls import unchecked_context
from scheduler.xensim.model.screen import HEIGHT, WIDTH, Screen
from scheduler.xensim.network.rfb import BadClient, Pixels, RfbServer
from tests.scheduler.xen.direct import Calls
from tests.scheduler.xen.simulated import Simulation, simulation

RETURN = 0xFF0D


def key(symbol: int) -> bytes:
    """A key that goes down and up."""
    return b"".join(struct.pack(">BBxxI", 4, down, symbol) for down in (1, 0))


def wish(incremental: int = 0) -> bytes:
    """A request for the whole picture."""
    return struct.pack(">BB4H", 3, incremental, 0, 0, WIDTH, HEIGHT)


@pytest.mark.parametrize(
    ("version", "steps"),
    [
        (b"RFB 003.003\n", [(b"", b"\0\0\0\x01")]),
        (b"RFB 003.007\n", [(b"", b"\x01\x01"), (b"\x01", b"")]),
        (b"RFB 003.008\n", [(b"", b"\x01\x01"), (b"\x01", b"\0\0\0\0")]),
        (b"RFB 003.889\n", [(b"", b"\x01\x01"), (b"\x01", b"\0\0\0\0")]),
    ],
)
def test_versions_of_the_protocol(version: bytes, steps: list[tuple[bytes, bytes]]) -> None:
    """Each client gets the handshake of its version, also a byte at a time, and then the size of the screen."""
    server = RfbServer(Screen("vm"))
    assert server.greeting() == b"RFB 003.008\n"
    said = b"".join(server.receive(version[at : at + 1]) for at in range(12))
    for sent, expected in steps:
        assert (said or server.receive(sent)) == expected
        said = b""
    assert struct.unpack(">HH", server.receive(b"\x01")[:4]) == (WIDTH, HEIGHT)


def connected(screen: Screen) -> RfbServer:
    """A server whose client has been greeted."""
    server = RfbServer(screen)
    server.receive(b"RFB 003.008\n\x01\x01")
    return server


@pytest.mark.parametrize("bits", [8, 16, 32])
def test_pictures_have_the_pixels_asked_for(bits: int) -> None:
    """Of whatever size; and one that has not changed is sent only when it is asked for as a whole."""
    server = connected(Screen("vm"))
    server.receive(b"\0\0\0\0" + Pixels(bits, bits, 0, 1, 3, 3, 3, 4, 2, 0).packed() + wish())
    picture = server.update()
    assert len(picture) == 16 + WIDTH * HEIGHT * bits // 8
    server.receive(wish(incremental=1))
    assert server.update() == b""
    server.receive(key(ord("x")))
    assert server.update()[16:] != picture[16:]


def test_keys_reach_the_guest() -> None:
    """Characters, Return and Backspace; a modifier alone changes nothing."""
    screen = Screen("vm")
    server = connected(screen)
    for symbol in (ord("r"), 0xFFE1, ord("o"), ord("x"), 0xFF08, RETURN, 0x0100_20AC):
        server.receive(key(symbol))
    assert screen.lines[-2:] == ["vm login: ro", "vm login: €"]
    assert screen.typed == "rox\n€"


@pytest.mark.parametrize("sent", [b"GET / HTTP/1.", b"RFB 003.008\n\x02", b"RFB 003.008\n\x01\x01\xfe"])
def test_nonsense_ends_the_connection(sent: bytes) -> None:
    """No RFB, a kind of security that was not offered, an unknown message."""
    with pytest.raises(BadClient):
        RfbServer(Screen("vm")).receive(sent)


async def connect(sim: Simulation, target: str) -> tuple[trio.abc.Stream, bytes]:
    """A connection after its CONNECT, and the status line."""
    host = sim.host(0)
    stream = await trio.open_ssl_over_tcp_stream(
        host["address"], sim.port, ssl_context=unchecked_context(), https_compatible=True
    )
    await stream.send_all(f"CONNECT {target} HTTP/1.0\r\nHost: x\r\n\r\n".encode())
    head = b""
    while b"\r\n\r\n" not in head:
        head += await stream.receive_some(1)
    return stream, head.partition(b"\r\n")[0]


async def test_a_console_of_a_running_vm(tmp_path: Path) -> None:
    """At the location that the pool tells, with its session; it ends with the guest."""
    async with simulation(tmp_path, hosts=1) as sim:
        pool = sim.pool()
        pool.account = type(pool.account)("root", "root")
        calls = Calls(sim.site, pool)
        vm = calls("VM.create", {"name_label": "web", "memory_static_max": 256 << 20})
        calls("VM.start", vm, False, False)
        location = calls("console.get_location", calls("VM.get_consoles", vm)[0])
        path = location.partition(f":{sim.port}")[2]
        _, refused = await connect(sim, path)
        assert b"401" in refused
        stream, status = await connect(sim, f"{path}&session_id={calls._session}")
        assert b"200" in status
        await stream.send_all(b"RFB 003.008\n\x01\x01" + key(ord("h")) + key(ord("i")) + wish())
        received = b""
        while len(received) < WIDTH * HEIGHT * 4:
            received += await stream.receive_some()
        assert received.startswith(b"RFB 003.008\n\x01\x01")
        assert pool.screens[vm].typed == "hi"
        calls("VM.hard_shutdown", vm)
        with trio.fail_after(10):
            while await stream.receive_some():
                pass
        assert pool.screens[vm].watchers == {}
        _, refused = await connect(sim, f"/console?ref={vm}&session_id={calls._session}")
        assert b"404" in refused
