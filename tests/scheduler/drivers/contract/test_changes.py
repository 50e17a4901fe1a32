"""`ChangeVerbs`: the size, firmware and own disks of a server that exists."""

from __future__ import annotations

import pytest

from scheduler.drivers.changes import change_verbs
from scheduler.drivers.hypervisor import Hardware, PowerAction, PowerState, Refused, WrongState
from scheduler.records.types import Firmware
from tests.scheduler.drivers.contract.rig import MEMORY_BYTES, Rig

pytestmark = pytest.mark.needs("changes")


async def test_a_halted_server_is_resized(rig: Rig) -> None:
    """A running one accepts only the size that it has."""
    changes = change_verbs(rig.pool)
    await rig.halted()
    await changes.resize("s1", 2 * MEMORY_BYTES, 2)
    vm = await rig.pool.power("s1", PowerAction.START, rig.here)
    assert (vm.memory_bytes, vm.vcpu_count) == (2 * MEMORY_BYTES, 2)
    await changes.resize("s1", 2 * MEMORY_BYTES, 2)
    with pytest.raises(WrongState):
        await changes.resize("s1", MEMORY_BYTES, 1)


async def test_a_halted_server_gets_other_firmware(rig: Rig) -> None:
    """It starts with UEFI, and cannot be changed while it runs."""
    changes, uefi = change_verbs(rig.pool), Hardware(Firmware.UEFI)
    await rig.halted()
    await changes.check_hardware(uefi, "s1")
    for _ in range(2):
        await changes.set_hardware("s1", uefi)
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).power is PowerState.RUNNING
    with pytest.raises(WrongState):
        await changes.set_hardware("s1", Hardware(Firmware.BIOS))


async def test_a_new_disk_takes_the_place_of_the_root_disk(rig: Rig) -> None:
    """These are the steps of a rebuild; repeating one never deletes the new disk."""
    changes = change_verbs(rig.pool)
    await rig.running()
    for _ in range(2):
        await changes.make_disk("s1", rig.disk_spec("next", b"fresh"), lambda done: None)
    assert (await rig.attached(), (await rig.disks())["next"].server_id) == (["s1-root"], "s1")
    await rig.pool.power("s1", PowerAction.CUT)
    for _ in range(2):
        await changes.replace_disk("s1", "s1-root", "next")
        await changes.boot_from("s1", "s1-root")
    assert (await rig.attached(), list(await rig.disks())) == (["s1-root"], ["s1-root"])
    assert await rig.holds("s1-root") == b"fresh"


async def test_a_server_boots_from_another_disk_and_back(rig: Rig) -> None:
    """These are the steps of a rescue; the root disk stays attached meanwhile."""
    changes = change_verbs(rig.pool)
    await rig.halted()
    await changes.make_disk("s1", rig.disk_spec("rescue", b"tools"), lambda done: None)
    await changes.boot_from("s1", "rescue", rescue=True)
    vm = await rig.pool.power("s1", PowerAction.START, rig.here)
    assert [disk.disk_id for disk in sorted(vm.disks, key=lambda disk: disk.device)] == ["rescue", "s1-root"]
    with pytest.raises(WrongState):
        await changes.boot_from("s1", "s1-root")
    await rig.pool.power("s1", PowerAction.CUT)
    await changes.boot_from("s1", "s1-root")
    for _ in range(2):
        await changes.remove_disk("s1", "rescue")
    assert (await rig.attached(), list(await rig.disks())) == (["s1-root"], ["s1-root"])


async def test_a_small_disk_is_made_and_overwritten(rig: Rig) -> None:
    """Like a disk that was made and never attached, it goes with its server."""
    changes = change_verbs(rig.pool)
    await rig.halted()
    for content in (b"first text", b"second"):
        await changes.write_disk("s1", rig.disk_spec("config", content))
        assert (await rig.attached(), await rig.holds("config")) == (["s1-root", "config"], content)
    await changes.make_disk("s1", rig.disk_spec("spare"), lambda done: None)
    await rig.pool.destroy_server("s1")
    assert await rig.is_empty()


async def test_only_own_disks_are_removed_or_overwritten(rig: Rig) -> None:
    """An attached volume and another server's disk are refused, and keep their content."""
    changes = change_verbs(rig.pool)
    await rig.halted("s1")
    await rig.halted("s2")
    await rig.volume("v1", b"root")
    await rig.pool.attach_disk("s1", "v1")
    for disk_id in ("v1", "s2-root"):
        with pytest.raises(Refused):
            await changes.remove_disk("s1", disk_id)
        with pytest.raises(Refused):
            await changes.write_disk("s1", rig.disk_spec(disk_id, b"lost"))
        assert await rig.holds(disk_id) == b"root"
