"""Requests that a node relays to the active controller, through real sockets."""

from __future__ import annotations

import os
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing
from starlette.responses import PlainTextResponse
from trio_websocket import wrap_client_stream

from ringstead.api import forwarding
from ringstead.commands.cloud.client import Controller
from ringstead.errors import ClusterDown
from ringstead.node.controllers.finder import Finder
from ringstead.node.controllers.gateway import serve_gateway
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.relay import SILENCE_S_MAX, LinkBroken, RelayServer, open_link
from ringstead.settings.cluster_key import make_cluster_key
from scheduler.requests.servers import CreateServer, DeleteServer
from scheduler.requests.tasks import WaitForTask
from tests.ringstead.api.test_server import answers, connection_to, echo


@pytest.fixture
def state(tmp_path):
    """The folder of a node that has a controller."""
    directory = DataDirectory(tmp_path)
    make_cluster_key(directory.key_file)
    directory.config_dir.mkdir()
    directory.run_dir.mkdir()
    directory.config_file("controller").touch()
    return directory


def front(state):
    return forwarding.Forwarder(Finder(state), PlainTextResponse("local"), {})


@asynccontextmanager
async def controller(state, app=echo, **handlers):
    relay = RelayServer({"http": partial(forwarding.answer, app), **handlers})
    async with trio.open_nursery() as nursery:
        await nursery.start(relay.run, state.run_dir)
        await nursery.start(serve_gateway, Finder(state), state.run_dir)
        yield relay
        nursery.cancel_scope.cancel()


def request(line, body=b"", close=True):
    return b"%b HTTP/1.1\r\nHost: h\r\n%bContent-Length: %d\r\n\r\n%b" % (
        line,
        b"Connection: close\r\n" * close,
        len(body),
        body,
    )


async def test_bodies_pass_in_both_directions(state):
    """Also large ones, and the client's connection stays usable."""
    body = os.urandom(3 << 20)
    async with controller(state):
        sent = request(b"GET /image", close=False) + request(b"PUT /image", body)
        assert await answers(front(state), sent) == [(200, b"http"), (200, body)]


async def test_the_controller_sees_the_client_as_the_node_did(state):
    """With its address, scheme and Host, on which audit entries, rate limits and URLs depend."""

    async def app(scope, receive, send):
        seen = f"{scope['client'][0]} {scope['scheme']} {dict(scope['headers'])[b'host'].decode()}"
        await PlainTextResponse(seen)(scope, receive, send)

    async with controller(state, app):
        assert await answers(front(state), request(b"GET /"), secure=True) == [(200, b"127.0.0.1 https h")]


@pytest.mark.parametrize(("rest", "reads"), [(b"Expect: 100-continue\r\n\r\n", 0), (b"\r\npart", 1)])
async def test_a_refusal_does_not_wait_for_the_body(state, rest, reads):
    """And a client that waits for 100 Continue is not told to send it."""

    async def app(scope, receive, send):
        for _ in range(reads):
            await receive()
        await PlainTextResponse("no", 413)(scope, receive, send)

    async with controller(state, app), connection_to(front(state)) as stream:
        await stream.send_all(
            b"PUT /image HTTP/1.1\r\nHost: h\r\nContent-Length: 99999999\r\n" + rest + bytes(reads << 21)
        )
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 413")


async def test_websockets_are_relayed(state):
    """In both directions."""
    async with controller(state), connection_to(front(state)) as stream, trio.open_nursery() as nursery:
        websocket = await wrap_client_stream(nursery, stream, "h", "/console/vnc")
        await websocket.send_message("!")
        assert await websocket.get_message() == "ws!"
        nursery.cancel_scope.cancel()


async def test_without_a_controller_only_the_cloud_is_refused(state):
    """Identity is served by the node. Its own pages always are."""
    async with controller(state) as relay:
        assert await answers(front(state), request(b"GET /console/services")) == [(200, b"local")]
        await relay.drain()
        assert await answers(front(state), request(b"POST /identity/v3/auth/tokens")) == [(200, b"local")]
        [(status, body)] = await answers(front(state), request(b"POST /ec2"))
        assert (status, b"<Message>No controller is active" in body) == (503, True)


@pytest.mark.parametrize(("line", "count"), [(b"GET /compute", 2), (b"DELETE /compute", 1), (b"GET /ec2", 1)])
async def test_a_change_whose_controller_fails_is_not_repeated(state, line, count):
    """The client is told that it may have run. A read gets a second try."""
    seen = []

    async def fail(message, _link):
        seen.append(message)
        raise LinkBroken

    async with controller(state, http=fail):
        [(status, body)] = await answers(front(state), request(line))
    assert (status, len(seen), b"check whether" in body) == (503, count, True)


@pytest.mark.parametrize(
    ("asked", "repeated"),
    [(WaitForTask(1), True), (CreateServer({"id": "1"}), True), (DeleteServer("web", "demo"), False)],
)
async def test_commands_repeat_only_what_is_safe(state, asked, repeated):
    """So `--wait` outlives a controller, and nothing runs twice."""
    seen = []

    async def fail_once(message, link):
        seen.append(message)
        if len(seen) == 1:
            raise LinkBroken
        await link.send({"line": '{"done": true}'})

    send = partial(Controller(state.path, None).send, asked)
    async with controller(state, control=fail_once):
        if repeated:
            assert await trio.to_thread.run_sync(send) == {"done": True}
        else:
            with pytest.raises(ClusterDown, match="check whether"):
                await trio.to_thread.run_sync(send)


async def test_a_slow_controller_is_waited_for_and_a_frozen_one_is_not(autojump_clock):
    """Heartbeats tell them apart."""

    async def slow(_message, link):
        await trio.sleep(5 * SILENCE_S_MAX)
        await link.send({"done": True})

    near, far = trio.testing.memory_stream_pair()
    async with trio.open_nursery() as nursery, open_link(near) as link:
        nursery.start_soon(RelayServer({"slow": slow}).serve, far)
        await link.send({"kind": "slow"})
        assert await link.receive() == {"done": True}
    with trio.fail_after(SILENCE_S_MAX + 1), pytest.raises(LinkBroken):
        async with open_link(trio.testing.memory_stream_pair()[0]) as link:
            await link.receive()
