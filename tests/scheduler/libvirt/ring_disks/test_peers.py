"""When another host counts as silent."""

from types import SimpleNamespace

import pytest
import trio

from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN
from scheduler.libvirt.pausing import PAUSE_AFTER_S, DiskAccess
from scheduler.libvirt.ring_disks.calls import ListCopies
from scheduler.libvirt.ring_disks.peers import FIRST_ANSWER_S, OVERLOAD_S_MAX, SILENCE_S, Peer


async def ask(call):
    """Call a peer through a network with that `call`."""
    return await Peer("uuid", "n2", "192.0.2.2:1", SimpleNamespace(call=call), lambda: None).call(ListCopies())


@pytest.mark.parametrize("pauses_s", [(), (1, 1, 1, 1), (2.9, 2.98, 0.1)])
async def test_silence_counts_from_the_last_heartbeat(autojump_clock, pauses_s):
    """Failover's times rest on it."""

    async def call(name, address, call, heartbeat):
        for pause_s in pauses_s:
            await trio.sleep(pause_s)
            heartbeat(0.0)
        await trio.sleep_forever()

    with pytest.raises(trio.TooSlowError):
        await ask(call)
    assert trio.current_time() == pytest.approx(sum(pauses_s) + SILENCE_S)


@pytest.mark.parametrize("stalls_s", [[6], [0.15] * 36])
async def test_an_overloaded_host_does_not_blame_its_peer(mock_clock, stalls_s):
    """The peer answers at once, but this host's event loop is slow."""

    async def call(name, address, call, heartbeat):
        for stall_s in stalls_s:
            mock_clock.jump(stall_s)
            await trio.lowlevel.checkpoint()
        return "answer"

    assert await ask(call) == "answer"


async def test_an_overloaded_host_notices_a_cut_before_a_failover(mock_clock):
    """It has the time to pause its guests."""

    async def call(name, address, call, heartbeat):
        while True:
            mock_clock.jump(1)
            await trio.lowlevel.checkpoint()

    with pytest.raises(trio.TooSlowError):
        await ask(call)
    assert trio.current_time() == SILENCE_S + OVERLOAD_S_MAX
    assert trio.current_time() + PAUSE_AFTER_S[DiskAccess.NO_MAJORITY] < FAILOVER_AFTER_S_MIN


async def test_guests_wait_only_briefly_for_a_host_that_was_never_heard(autojump_clock):
    """A new service would otherwise wait out the silence of each dead host."""

    async def call(name, address, call, heartbeat):
        await trio.sleep_forever()

    peer = Peer("uuid", "n2", "192.0.2.2:1", SimpleNamespace(call=call), lambda: None)
    await peer.refresh_in_a_hurry()
    await peer.refresh_in_a_hurry()
    assert trio.current_time() == FIRST_ANSWER_S
    assert not peer.is_silent
