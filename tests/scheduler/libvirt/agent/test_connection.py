"""The agent's calls to libvirt while other calls are slow."""

import os
import threading
from contextlib import suppress

import pytest
import trio
import trio.testing

pytest.importorskip("libvirt")

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent import connection
from tests.support.hosts import TestHosts, needs_hosts

pytestmark = [pytest.mark.cluster, needs_hosts]

DOMAIN = "<domain type='qemu'><name>{}</name><memory>32768</memory><os><type>hvm</type></os></domain>"


@pytest.fixture(scope="module")
def root():
    with TestHosts(1, agents=False) as hosts:
        yield f"/proc/{hosts[0].local.namespaces.pid}/root"


async def test_a_host_answers_during_seventeen_slow_calls(root, nursery):
    """They wait for named pipes. A domain from the first connection works on a later one."""
    daemon = connection.Libvirt(f"qemu+unix:///system?socket={root}/run/libvirt/libvirt-sock", "h", lambda: None)
    await nursery.start(daemon.run)
    domain = await daemon.call(daemon.connection.defineXML, DOMAIN.format("web"))

    async def slow(pipe):
        with suppress(HypervisorError):
            await daemon.call(daemon.connection.saveImageGetXMLDesc, pipe, 0)

    async with trio.open_nursery() as calls:
        writers = []
        for pipe in (f"/run/pipe-{number}" for number in range(17)):
            os.mkfifo(root + pipe)
            calls.start_soon(slow, pipe)
            writers.append(await trio.to_thread.run_sync(os.open, root + pipe, os.O_WRONLY))  # libvirtd has opened it
        try:
            assert "<name>web</name>" in await daemon.call(domain.XMLDesc, 0)
            assert await daemon.call(lambda each: each.connect(), domain) is not daemon.connection
            assert len(calls.child_tasks) == 17
        finally:
            for writer in writers:
                os.close(writer)


async def test_stalled_guest_agents_do_not_delay_the_others(root, nursery, mock_clock):
    """They share a short queue until they answer in time again."""
    daemon = connection.Libvirt(f"qemu+unix:///system?socket={root}/run/libvirt/libvirt-sock", "h", lambda: None)
    await nursery.start(daemon.run)
    healthy, *stalled = [await daemon.call(daemon.connection.defineXML, DOMAIN.format(f"s{n}")) for n in range(9)]
    for domain in stalled:
        await daemon.call_guest(domain, trio.from_thread.run_sync, mock_clock.jump, connection.GUEST_ANSWER_S)
    assert daemon.workers.stalled == {each.UUIDString() for each in stalled}
    answer = threading.Event()
    async with trio.open_nursery() as calls:
        for domain in stalled:
            calls.start_soon(daemon.call_guest, domain, answer.wait, 30)
        await trio.testing.wait_all_tasks_blocked()
        async with daemon.workers.guest_agent(healthy.UUIDString()):
            await daemon.call_guest(healthy, healthy.name)
        assert len(calls.child_tasks) == len(stalled)
        answer.set()
    assert not daemon.workers.stalled
