"""Power states, and the hosts that servers run on."""

from __future__ import annotations

import pytest
import trio

from scheduler.drivers.hypervisor import Gone, NextHost, PowerAction, PowerState, WrongState
from tests.scheduler.drivers.contract.rig import MEMORY_BYTES, Rig
from tests.support.waiting import TIMEOUT_S


async def test_the_inventory_describes_hosts_and_storage(rig: Rig) -> None:
    """Hosts are live and have room; each reaches its own SR and the shared one."""
    inventory = await rig.pool.inventory()
    for host in inventory.hosts:
        assert (host.live, host.enabled, host.problem) == (True, True, "")
        assert 0 < host.memory_free_bytes <= host.memory_total_bytes
        assert host.vcpu_count > 0
    assert {sr.uuid: sr.hosts for sr in inventory.srs} == {
        rig.local[rig.here]: {rig.here},
        rig.local[rig.there]: {rig.there},
        rig.shared: {rig.here, rig.there},
    }
    assert all(0 <= sr.used_bytes < sr.size_bytes for sr in inventory.srs)


async def test_each_action_leads_to_its_state(rig: Rig) -> None:
    """A repetition succeeds, and only a running or paused server is on a host."""
    await rig.halted()
    for action, state in (
        (PowerAction.START, PowerState.RUNNING),
        (PowerAction.PAUSE, PowerState.PAUSED),
        (PowerAction.UNPAUSE, PowerState.RUNNING),
        (PowerAction.SUSPEND, PowerState.SUSPENDED),
        (PowerAction.RESUME, PowerState.RUNNING),
        (PowerAction.RESET, PowerState.RUNNING),
        (PowerAction.CUT, PowerState.HALTED),
        (PowerAction.SHUT_DOWN, PowerState.HALTED),
    ):
        host = rig.here if state in (PowerState.RUNNING, PowerState.PAUSED) else ""
        for _ in range(2):
            vm = await rig.pool.power("s1", action, rig.here)
            assert (vm.power, vm.host) == (state, host), action
        assert [(vm.power, vm.host) for vm in await rig.vms()] == [(state, host)], action


@pytest.mark.needs("guests")
async def test_a_guest_is_asked_to_reboot_and_shut_down(rig: Rig) -> None:
    """The server runs after the first, and is halted after the second."""
    await rig.running()
    assert (await rig.pool.power("s1", PowerAction.REBOOT)).power is PowerState.RUNNING
    assert (await rig.pool.power("s1", PowerAction.SHUT_DOWN)).power is PowerState.HALTED


@pytest.mark.parametrize("action", [PowerAction.PAUSE, PowerAction.SUSPEND])
async def test_power_is_cut_in_any_state(rig: Rig, action: PowerAction) -> None:
    """A paused or suspended server is halted afterwards, and there is nothing to resume."""
    await rig.running()
    await rig.pool.power("s1", action)
    assert (await rig.pool.power("s1", PowerAction.CUT)).power is PowerState.HALTED
    with pytest.raises(WrongState):
        await rig.pool.power("s1", PowerAction.RESUME, rig.here)


async def test_actions_that_mean_nothing_raise_wrong_state(rig: Rig) -> None:
    """A halted server stays halted."""
    await rig.halted()
    for name in ("PAUSE", "UNPAUSE", "REBOOT", "SUSPEND", "RESUME"):
        with pytest.raises(WrongState):
            await rig.pool.power("s1", PowerAction[name], rig.here)
    assert (await rig.vm()).power is PowerState.HALTED


async def test_a_running_server_takes_memory(rig: Rig) -> None:
    """Its host has at least that much less free."""
    before = await rig.host(rig.here)
    await rig.running()
    assert (await rig.host(rig.here)).memory_free_bytes <= before.memory_free_bytes - MEMORY_BYTES


@pytest.mark.needs("migration")
async def test_a_host_that_cannot_run_a_server_says_next_host(rig: Rig) -> None:
    """Too little memory and a disk out of reach both leave the server halted."""
    await rig.halted("large", memory_bytes=(await rig.host(rig.here)).memory_total_bytes + MEMORY_BYTES)
    await rig.halted("local")
    for server_id, host in (("large", rig.here), ("local", rig.there)):
        with pytest.raises(NextHost):
            await rig.pool.power(server_id, PowerAction.START, host)
        assert (await rig.vm(server_id)).power is PowerState.HALTED


@pytest.mark.needs("migration")
async def test_a_halted_server_starts_on_any_host_that_reaches_its_disks(rig: Rig) -> None:
    """It is one VM all the time, and its disk keeps its content."""
    await rig.halted(sr=rig.shared)
    for host in (rig.there, rig.here):
        await rig.pool.power("s1", PowerAction.START, host)
        assert [(vm.server_id, vm.host) for vm in await rig.vms()] == [("s1", host)]
        await rig.pool.power("s1", PowerAction.CUT)
    assert await rig.holds("s1-root") == b"root"


async def test_a_disabled_host_starts_nothing(rig: Rig) -> None:
    """It does again once it is enabled; an unknown host is Gone."""
    await rig.halted()
    for _ in range(2):
        await rig.pool.set_host_enabled(rig.here, False)
    assert not (await rig.host(rig.here)).enabled
    with pytest.raises(NextHost):
        await rig.pool.power("s1", PowerAction.START, rig.here)
    await rig.pool.set_host_enabled(rig.here, True)
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).host == rig.here
    with pytest.raises(Gone):
        await rig.pool.set_host_enabled("no-such-host", True)


@pytest.mark.needs("failover")
async def test_only_a_silent_host_is_declared_dead(rig: Rig) -> None:
    """Its server counts as running until then, and afterwards starts elsewhere with its shared disk."""
    await rig.running(host=rig.there, sr=rig.shared)
    with pytest.raises(WrongState):
        await rig.pool.declare_dead(rig.there)
    await rig.kill_there()
    with trio.fail_after(TIMEOUT_S):
        while (await rig.host(rig.there)).live:
            await trio.sleep(0.02)
    assert [(vm.power, vm.host) for vm in await rig.vms()] == [(PowerState.RUNNING, rig.there)]
    for _ in range(2):
        await rig.pool.declare_dead(rig.there)
    assert (await rig.vm()).power is PowerState.HALTED
    with pytest.raises(NextHost):
        await rig.pool.power("s1", PowerAction.START, rig.there)
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).host == rig.here
    await rig.pool.power("s1", PowerAction.CUT)
    assert await rig.holds("s1-root") == b"root"
