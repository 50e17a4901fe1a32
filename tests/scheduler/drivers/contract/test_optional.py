"""Consoles, NICs, marks of tasks and checks."""

from __future__ import annotations

import pytest
import trio

from scheduler.drivers.capabilities import console_verbs, mark_verbs, program_verbs, serial_verbs
from scheduler.drivers.checks import CONNECTION, Status, check_verbs
from scheduler.drivers.hypervisor import Gone, PowerAction, TryAgain, WrongState
from scheduler.drivers.networking import GuestFacts, WantedNic, networking_of
from tests.scheduler.drivers.contract.rig import DISK_BYTES, MAC, Rig
from tests.support.guest import IDLE_READY, idle_disk
from tests.support.waiting import TIMEOUT_S

SECOND_MAC = "02:00:00:00:00:02"


async def test_only_a_running_server_has_a_console_url(rig: Rig) -> None:
    """A halted one raises WrongState."""
    await rig.halted()
    with pytest.raises(WrongState):
        await rig.pool.console_url("s1")
    await rig.running()
    assert "://" in await rig.pool.console_url("s1")


@pytest.mark.needs("consoles")
async def test_the_screen_speaks_rfb_from_its_first_byte(rig: Rig) -> None:
    """It asks for no password; a halted or missing server has no screen."""
    consoles = console_verbs(rig.pool)
    with pytest.raises(Gone):
        await consoles.connect("s1")
    await rig.halted()
    with pytest.raises(WrongState):
        await consoles.connect("s1")
    await rig.running()
    async with await consoles.connect("s1") as stream:
        assert (await stream.receive_some(12)).startswith(b"RFB 003.")
        await stream.send_all(b"RFB 003.003\n")
        assert await stream.receive_some(4) == b"\0\0\0\1"


@pytest.mark.needs("serial_ports")
async def test_the_serial_port_carries_bytes_both_ways(rig: Rig) -> None:
    """A second connection ends the first. The log has what the guest wrote, also after it has stopped."""
    ports = serial_verbs(rig.pool)
    assert ports is not None
    await rig.halted(root=rig.disk_spec("s1-root", idle_disk(512)))
    assert await ports.log("s1") == b""
    with pytest.raises(WrongState):
        await ports.connect("s1")
    await rig.running()
    with trio.fail_after(TIMEOUT_S):
        while IDLE_READY not in await ports.log("s1"):
            await trio.sleep(0.1)
        async with await ports.connect("s1") as first, await ports.connect("s1") as second:
            async for _ in first:
                pass
            await second.send_all(b"\x03")
            while b"\x03" not in await second.receive_some():
                pass
            await rig.pool.power("s1", PowerAction.CUT)
            assert await second.receive_some() == b""
    assert (await ports.log("s1")).endswith(IDLE_READY + b"\x03")


@pytest.mark.needs("programs")
async def test_a_program_needs_a_running_guest_agent(rig: Rig) -> None:
    """Without one, the call does not wait for its time to pass."""
    programs = program_verbs(rig.pool)
    assert programs is not None
    with pytest.raises(Gone):
        await programs.run("s1", b"", 1)
    await rig.halted()
    with pytest.raises(WrongState):
        await programs.run("s1", b"", 1)
    await rig.running()
    with trio.fail_after(TIMEOUT_S), pytest.raises(TryAgain):
        await programs.run("s1", b"", 2 * TIMEOUT_S)


@pytest.mark.needs("networking")
async def test_nics_are_added_and_removed(rig: Rig) -> None:
    """The NIC that the server was built with goes only when it is named."""
    networking = networking_of(rig.pool)
    assert networking is not None
    await rig.halted()
    for nics, remove, macs in (
        ([(rig.network, WantedNic(SECOND_MAC))], "", [MAC, SECOND_MAC]),
        ([], "", [MAC]),
        ([], MAC, []),
    ):
        for _ in range(2):
            await networking.set_cards("s1", nics, remove)
        assert [mac for mac, _ in (await rig.vm()).cards] == macs


@pytest.mark.needs("networking")
async def test_a_nic_is_plugged_into_a_running_server(rig: Rig) -> None:
    """The guest's facts show it, with the server's disk and start time."""
    networking = networking_of(rig.pool)
    assert networking is not None
    await rig.running()
    await networking.set_cards("s1", [(rig.network, WantedNic(SECOND_MAC))])
    await rig.until(lambda: len(networking.guests().get("s1", GuestFacts()).cards) == 2)
    await rig.until(lambda: all(nic.plugged for nic in networking.guests()["s1"].cards))
    await rig.until(lambda: networking.guests()["s1"].started_s > 0)
    guest = networking.guests()["s1"]
    assert [nic.mac for nic in guest.cards] == [MAC, SECOND_MAC]
    assert [(disk.device, disk.size_bytes) for disk in guest.disks] == [(f"{rig.traits.disk_prefix}a", DISK_BYTES)]


@pytest.mark.needs("task_marks")
async def test_marks_are_kept_until_replaced(rig: Rig) -> None:
    """The inventory shows them too."""
    marks = mark_verbs(rig.pool)
    assert marks is not None
    await marks.write("one", await marks.read())
    await marks.write("two", [])
    await marks.write("three", ["one", "never written"])
    assert sorted(await marks.read()) == sorted((await rig.pool.inventory(fresh=True)).task_marks) == ["three", "two"]
    assert marks.refusal == ""


@pytest.mark.needs("checks")
async def test_a_check_finds_a_healthy_pool_usable(rig: Rig) -> None:
    """It changes nothing."""
    findings = await check_verbs(rig.pool).inspect()
    assert {finding.status for finding in findings if finding.area == CONNECTION} <= {Status.OK, Status.WARNING}
    assert CONNECTION in {finding.area for finding in findings}
    assert await rig.is_empty()


@pytest.mark.needs("checks")
async def test_the_scratch_identity_is_a_stranger(rig: Rig) -> None:
    """Each identity finds and removes only its own servers and disks."""
    ours = await rig.halted()
    scratch = check_verbs(rig.pool).scratch()
    async with trio.open_nursery() as nursery:
        await nursery.start(scratch.run)
        assert await scratch.find_server("s1") is None
        await scratch.create_server(rig.spec("s2"), rig.here)
        assert [vm.uuid for vm in await rig.vms() if vm.server_id] == [ours.uuid]
        await scratch.delete_disk("s1-root")
        for server_id in ("s1", "s2"):
            await scratch.destroy_server(server_id)
        nursery.cancel_scope.cancel()
    await scratch.close()
    assert (await rig.vms(), await rig.holds("s1-root")) == ([ours], b"root")
