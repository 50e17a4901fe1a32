"""Calls to an agent over real sockets, with handlers of the test's own."""

import ssl
import weakref
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial

import pytest
import trio
import trio.testing
import trustme

from scheduler.drivers.hypervisor import NextHost, NextSr, Refused, Unreachable
from scheduler.libvirt import wire
from scheduler.libvirt.wire import Access, Agent, Call, first_error, relay

pytest.importorskip("libvirt")

from scheduler.libvirt.agent import channel as channels
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.settings import AgentSettings

KEY = b"k" * 32


@dataclass(frozen=True)
class Echo(Call[tuple[str, bytes]]):
    text: str
    data: bytes = b""


@dataclass(frozen=True)
class Work(Call[None]):
    pass


@dataclass(frozen=True)
class Wait(Call[None]):
    cancellable = True


@dataclass(frozen=True)
class Poll(Call[int]):
    keeps_connection = True


@dataclass(frozen=True)
class OldPoll(Call[int]):
    """An agent's class for `Poll` in an earlier release."""


OldPoll.__name__ = "Poll"


async def echo(host, call, channel):
    return call.text, call.data


@asynccontextmanager
async def agent_with(tmp_path, handlers, *, tls=False):
    access, listeners = Access(KEY), await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    if tls:
        authority, server = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        access = Access(KEY, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), server)
        authority.configure_trust(access.client_tls)
        authority.issue_cert("127.0.0.1").configure_cert(server)
        listeners = [trio.SSLListener(listeners[0], server, https_compatible=True)]
    host = Host(AgentSettings("one", tmp_path, address), access)
    with first_error():
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, partial(channels.answer, host, handlers), listeners)
            yield Agent("one", address, access)
            nursery.cancel_scope.cancel()


async def pieces_of(*pieces):
    for piece in pieces:
        yield piece


@pytest.mark.parametrize("tls", [False, True])
async def test_a_call_is_answered_with_its_type(tmp_path, tls):
    """Text and bytes arrive as they were sent."""
    async with agent_with(tmp_path, {Echo: echo}, tls=tls) as agent:
        assert await agent.call(Echo("ü<", b"\0\xff")) == ("ü<", b"\0\xff")


async def test_a_closed_tls_connection_is_freed_at_once(tmp_path):
    """It does not wait for the garbage collector."""

    async def open_tunnel(host, call, channel):
        await channel.tunnel()

    async with agent_with(tmp_path, {Work: open_tunnel}, tls=True) as agent:
        stream = await agent.tunnel(Work())
        await stream.aclose()
        left = weakref.ref(stream)
        del stream
        assert left() is None


async def test_another_key_is_refused_before_any_call(tmp_path):
    """No handler runs for a caller with another cluster key."""
    called = []

    async def note(host, call, channel):
        called.append(call)

    async with agent_with(tmp_path, {Work: note}) as agent:
        with pytest.raises(Refused, match=r"host one .* another cluster key"):
            await Agent("one", agent.address, Access(b"x" * 32)).call(Work())
    assert not called


async def test_a_certificate_of_another_cluster_is_no_answer(tmp_path):
    """The caller verifies the agent."""
    async with agent_with(tmp_path, {Echo: echo}, tls=True) as agent:
        with pytest.raises(Unreachable, match="certificate verify failed"):
            await Agent("one", agent.address, Access(KEY, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))).call(Echo(""))


@pytest.mark.parametrize(
    ("raised", "seen", "text"),
    [
        (NextHost("no memory"), NextHost, "no memory"),
        (OSError(28, "No space left on device", "/disks/a"), NextSr, "host one: /disks/a: No space left"),
        (KeyError("bug"), Refused, "see its log"),
    ],
)
async def test_errors_arrive_in_the_drivers_terms(tmp_path, raised, seen, text):
    """A failed handler does not end the agent."""

    async def fail(host, call, channel):
        raise raised

    async with agent_with(tmp_path, {Work: fail, Echo: echo}) as agent:
        with pytest.raises(seen, match=text):
            await agent.call(Work())
        assert await agent.call(Echo("still there")) == ("still there", b"")


async def test_an_earlier_agent_says_that_it_lacks_a_call(tmp_path):
    """The operator is told to upgrade."""
    async with agent_with(tmp_path, {}) as agent:
        with pytest.raises(Refused, match="earlier version"):
            await agent.call(Work())


async def test_uploads_and_downloads_arrive_whole(tmp_path):
    """Also in pieces that are larger than a frame."""
    stored, data = bytearray(), bytes(range(256)) * 10_000

    async def store(host, call, channel):
        async for piece in channel.pieces():
            stored.extend(piece)

    async def give(host, call, channel):
        await channel.send(bytes(stored))

    async with agent_with(tmp_path, {Work: store, Wait: give}) as agent:
        await agent.call(Work(), upload=pieces_of(b"", data, b"end"))
        async with agent.download(Wait()) as pieces:
            assert b"".join([piece async for piece in pieces]) == data + b"end"


async def test_an_upload_that_breaks_off_is_never_whole(tmp_path):
    """The source's error reaches the caller, and the handler does not see an end."""
    ended, outcome = trio.Event(), []

    async def store(host, call, channel):
        try:
            outcome.append([piece async for piece in channel.pieces()])
        finally:
            ended.set()

    async def broken():
        yield b"half"
        raise LookupError("the image is gone")

    async with agent_with(tmp_path, {Work: store}) as agent:
        with pytest.raises(LookupError):
            await agent.call(Work(), upload=broken())
        await ended.wait()
    assert not outcome


async def test_a_download_that_fails_raises_after_its_pieces(tmp_path):
    """A short download is never taken for a whole one."""

    async def give(host, call, channel):
        await channel.send(b"half")
        raise NextSr("read error")

    async with agent_with(tmp_path, {Work: give}) as agent, agent.download(Work()) as pieces:
        assert await anext(pieces) == b"half"
        with pytest.raises(NextSr):
            await anext(pieces)


async def test_a_tunnel_carries_bytes_both_ways(tmp_path):
    """No heartbeat gets into it."""

    async def mirror(host, call, channel):
        stream = await channel.tunnel()
        await stream.send_all(b"hello " + await stream.receive_some())

    async with agent_with(tmp_path, {Work: mirror}) as agent, await agent.tunnel(Work()) as stream:
        near, far = trio.testing.memory_stream_pair()
        await near.send_all(b"you")
        await relay(far, stream)
        assert await near.receive_some() == b"hello you"


async def test_only_a_cancellable_call_ends_with_its_caller(tmp_path, monkeypatch):
    """Progress arrives with the heartbeats, and other work is finished."""
    monkeypatch.setattr(channels, "HEARTBEAT_S", 0.001)
    go_on, finished, stopped = trio.Event(), trio.Event(), trio.Event()

    async def work(host, call, channel):
        channel.progress(0.5)
        await go_on.wait()
        finished.set()

    async def wait(host, call, channel):
        channel.progress(0.5)
        try:
            await trio.sleep_forever()
        finally:
            stopped.set()

    async with agent_with(tmp_path, {Work: work, Wait: wait}) as agent:
        for call in (Work(), Wait()):
            with trio.CancelScope() as scope:
                await agent.call(call, lambda done, scope=scope: scope.cancel() if done == 0.5 else None)
        await stopped.wait()
        go_on.set()
        await finished.wait()


async def test_an_agent_without_heartbeats_is_unreachable(tmp_path, monkeypatch):
    """A host that vanishes closes no connection."""
    monkeypatch.setattr(channels, "HEARTBEAT_S", 3600)
    monkeypatch.setattr(wire, "SILENCE_S", 0.01)

    async def wait(host, call, channel):
        await trio.sleep_forever()

    async with agent_with(tmp_path, {Wait: wait}) as agent:
        with pytest.raises(Unreachable, match="timed out") as raised:
            await agent.call(Wait())
    assert raised.value.code == wire.NO_ANSWER


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize(("kind", "connection_count"), [(Poll, 1), (OldPoll, 3)])
async def test_short_calls_follow_each_other_on_a_connection(tmp_path, tls, kind, connection_count):
    """An agent that closes each connection gets every call all the same, and once."""
    streams = []

    async def poll(host, call, channel):
        streams.append(channel._frames.stream)
        return len(streams)

    async with agent_with(tmp_path, {kind: poll}, tls=tls) as agent, trio.open_nursery() as nursery:
        agent = replace(agent, kept=wire.KeptConnections())
        nursery.start_soon(agent.kept.run)
        await trio.testing.wait_all_tasks_blocked()
        assert [await agent.call(Poll()) for _ in range(3)] == [1, 2, 3]
        nursery.cancel_scope.cancel()
    assert len(set(map(id, streams))) == connection_count


async def test_a_kept_connection_that_stays_silent_is_given_up(tmp_path, monkeypatch):
    """As soon as a new one would be. A late answer never goes to the next call."""
    answers = iter([1, None, 3])

    async def poll(host, call, channel):
        return next(answers) or await trio.sleep_forever()

    async with agent_with(tmp_path, {Poll: poll}) as agent, trio.open_nursery() as nursery:
        agent = replace(agent, kept=wire.KeptConnections())
        nursery.start_soon(agent.kept.run)
        await trio.testing.wait_all_tasks_blocked()
        assert await agent.call(Poll()) == 1
        with monkeypatch.context() as patch:
            patch.setattr(wire, "CONNECT_S", 0.05)
            with pytest.raises(Unreachable, match="timed out"):
                await agent.call(Poll())
        assert await agent.call(Poll()) == 3
        nursery.cancel_scope.cancel()
