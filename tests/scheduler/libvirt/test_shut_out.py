"""The open connections of a host end when it is shut out, and the others' go on."""

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs

from ringstead.settings import connection_watch
from ringstead.settings.wire_tls import client_context, server_context
from scheduler.drivers.hypervisor import Unreachable
from scheduler.libvirt import wire
from scheduler.libvirt.agent import channel
from scheduler.libvirt.ring_disks.calls import ListCopies
from scheduler.libvirt.ring_disks.network import Sockets
from scheduler.libvirt.wire import Access, Agent, Call
from tests.scheduler.libvirt.ring_disks.services import services
from tests.support.listed_nodes import ListedNodes

pytestmark = pytest.mark.medium


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(connection_watch, "LOOK_S", 0.02)
    monkeypatch.setattr(channel, "HEARTBEAT_S", 0.02)
    listed = ListedNodes(tmp_path)
    listed.store(listed.open.closed())
    with capture_logs() as logs:
        yield listed
    assert [each for each in logs if each.get("exc_info")] == []


def access(nodes, number):
    return Access(b"key", client_context(nodes.key_file(number)), server_context(nodes.key_file(number)))


def revoke_third(nodes):
    """Only the first node learns of it."""
    nodes.store(nodes.open.closed().without(3, is_revoked=True), [1])


async def test_the_disk_service_ends_calls_and_copies(nodes, tmp_path):
    async with services(tmp_path, access=access(nodes, 1)) as (a, _, _):
        await a.create()
        rightful, revoked = (Sockets(access(nodes, number), lambda sr: None) for number in (2, 3))
        pipe = await revoked.connect(a.address)

        async def wait_for_changes():
            listing = await revoked.call("a", a.address, ListCopies(), lambda done: None)
            while True:
                call = ListCopies(listing.run, listing.generation, wait_s=600)
                listing = await revoked.call("a", a.address, call, lambda done: revoke_third(nodes)) or listing

        with trio.fail_after(wire.SILENCE_S / 2):
            with pytest.raises(Unreachable):
                await wait_for_changes()
            with pytest.raises(OSError, match=r"closed|reset|EOF"):
                await pipe.receive_exactly(1)
        pipe.close()
        with pytest.raises(OSError):  # noqa: PT011
            await revoked.connect(a.address)
        (await rightful.connect(a.address)).close()
        async with a.open() as guest:
            await guest.write(0, bytes(512))


@dataclass(frozen=True)
class Record(Call[None]):
    """Opens a tunnel that notes and returns what it gets."""


async def test_nothing_more_passes_through_an_idle_tunnel(nodes):
    """The agent's read is waiting already when the caller is shut out."""
    received = []

    async def record(host, call, opened):
        stream = await opened.tunnel()
        with suppress(*wire.BROKEN):
            async for data in stream:
                received.append(bytes(data))
                await stream.send_all(data)

    async def wait_for_ever(host, call, opened):
        opened.progress(0.0)
        await trio.sleep_forever()

    host = SimpleNamespace(name="a", access=access(nodes, 1), changed=lambda: None)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"127.0.0.1:{listener.socket.getsockname()[1]}"
    secured = trio.SSLListener(listener, host.access.server_tls, https_compatible=True)
    async with trio.open_nursery() as nursery:
        answer = partial(channel.answer, host, {Record: record, ListCopies: wait_for_ever})
        await nursery.start(trio.serve_listeners, answer, [secured])
        rightful, revoked = (Agent("a", address, access(nodes, number)) for number in (2, 3))
        async with await rightful.tunnel(Record()) as kept, await revoked.tunnel(Record()) as ended:
            await ended.send_all(b"before")
            assert await ended.receive_some() == b"before"
            with pytest.raises(Unreachable):  # so the agent has looked at its connections
                await revoked.call(ListCopies(), lambda done: revoke_third(nodes))
            await ended.send_all(b"after")
            with suppress(trio.BrokenResourceError):
                assert await ended.receive_some() == b""
            await kept.send_all(b"still")
            assert await kept.receive_some() == b"still"
            assert received == [b"before", b"still"]
        nursery.cancel_scope.cancel()
