"""Guests' signals on a real host. The metadata address is one of the test's own subnet, which has no router."""

from __future__ import annotations

import http.client
from contextlib import closing

import pytest
import trio

from scheduler.drivers.fabric import SignalAnswer
from scheduler.libvirt.calls.networks import ExchangeSignals
from scheduler.libvirt.network.metadata import SIGNAL_BYTES_MAX
from scheduler.libvirt.network.signals import EXCHANGE_COUNT_MAX, WAIT_S_MAX, SignalQueue
from tests.scheduler.libvirt.network.test_metadata import ADDRESS, LAN, serve
from tests.support.network_hosts import Machine, NetworkHosts, needs_network_hosts
from tests.support.waiting import TIMEOUT_S

HANDLE = "01234567-89ab-cdef-0123-456789abcdef"
PATH = f"/signal/{HANDLE}/secret"


def post(guest: Machine, path: str, body: bytes) -> closing[http.client.HTTPConnection]:
    client = http.client.HTTPConnection(ADDRESS)
    client.sock = guest.connect("tcp", ADDRESS, 80)
    client.request("POST", path, body)
    return closing(client)


@pytest.mark.cluster
@needs_network_hosts
def test_a_signal_is_offered_until_a_controller_answers(hosts: NetworkHosts) -> None:
    """The guest gets that answer. Other paths and large bodies never leave the host."""
    serve(hosts)
    web, call = hosts[0].guest(LAN, "web"), hosts[0].agent.call
    with post(web, PATH, b'{"data": 1}') as client:
        [signal] = trio.run(call, ExchangeSignals(wait_s=TIMEOUT_S))
        assert (signal.resource_id, signal.secret, signal.body) == (HANDLE, "secret", b'{"data": 1}')
        assert trio.run(call, ExchangeSignals()) == (signal,)
        assert trio.run(call, ExchangeSignals({signal.id: SignalAnswer(200, "taken")})) == ()
        assert client.getresponse().read() == b"taken\n"
    for path, body, status in ((PATH, bytes(SIGNAL_BYTES_MAX + 1), 413), (f"{PATH}/more", b"", 405), ("/", b"", 405)):
        with post(web, path, body) as client:
            assert client.getresponse().status == status
    assert trio.run(call, ExchangeSignals()) == ()


async def test_a_busy_server_does_not_crowd_out_others(nursery, autojump_clock) -> None:
    """An exchange is bounded, and a signal that no controller takes is refused in the end."""
    queue = SignalQueue()
    for server in ["busy"] * 30 + [f"server-{index}" for index in range(30)]:
        nursery.start_soon(queue.send, server, server, "", b"")
        await trio.sleep(0.01)
    assert len({each.resource_id for each in await queue.exchange({}, 0)}) == EXCHANGE_COUNT_MAX
    with trio.fail_after(WAIT_S_MAX + 1):
        assert (await queue.send("late", HANDLE, "", b"")).status == 503
    assert await queue.exchange({}, 0) == ()
