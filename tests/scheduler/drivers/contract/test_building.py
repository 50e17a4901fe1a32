"""Servers are built whole or not at all, and removed with what is their own."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import (
    Gone,
    NextSr,
    NicSpec,
    PowerAction,
    PowerState,
    Refused,
    Superseded,
    WrongState,
)
from tests.scheduler.drivers.contract.rig import DISK_BYTES, MAC, MEMORY_BYTES, Rig, padded
from tests.scheduler.xen.simulated import Image


async def test_a_server_is_built_as_asked(rig: Rig) -> None:
    """It is halted and whole, with its size, its NIC and its disks in their order, each on its SR with its content."""
    seen: list[float] = []
    spec = rig.spec(vcpu_count=2, build=3, disks=(rig.disk_spec("d2", b"second", rig.shared),))
    made = await rig.pool.create_server(spec, rig.here, seen.append)
    assert (made.server_id, made.name, made.build, made.unfinished) == ("s1", "server s1", 3, False)
    assert (made.power, made.host, made.memory_bytes, made.vcpu_count) == (PowerState.HALTED, "", MEMORY_BYTES, 2)
    assert (made.networks, made.cards) == ((rig.network,), ((MAC, rig.network),))
    assert [made] == [await rig.vm()] == await rig.vms()
    disks = await rig.disks()
    assert [(each.disk_id, each.disk) for each in made.disks] == [(key, disks[key].uuid) for key in ("s1-root", "d2")]
    assert {key: (disk.sr, disk.server_id, disk.size_bytes, disk.unfinished) for key, disk in disks.items()} == {
        "s1-root": (rig.local[rig.here], "s1", DISK_BYTES, False),
        "d2": (rig.shared, "s1", DISK_BYTES, False),
    }
    assert (await rig.read("s1-root"), await rig.read("d2")) == (padded(b"root"), padded(b"second"))
    assert seen == sorted(seen)
    assert seen[-1] == 1.0


async def test_building_again_changes_nothing(rig: Rig) -> None:
    """A whole server is returned as it is to an earlier and to a later build, and keeps what was written to it."""
    first = await rig.halted(build=5)
    await rig.write("s1-root", b"used")
    assert [await rig.halted(build=build) for build in (4, 5, 6)] == [first] * 3
    assert (await rig.vms(), list(await rig.disks())) == ([first], ["s1-root"])
    assert await rig.holds("s1-root") == b"used"


@pytest.mark.parametrize("build", [5, 6])
async def test_an_unfinished_server_is_built_anew(rig: Rig, build: int) -> None:
    """The same or a later build replaces it with its disks; an earlier build is Superseded and changes nothing."""
    await rig.halted(build=5)
    await rig.write("s1-root", b"half")
    await rig.leave_unfinished("s1")
    with pytest.raises(Superseded):
        await rig.halted(build=4)
    assert [(vm.build, vm.unfinished) for vm in await rig.vms()] == [(5, True)]
    made = await rig.halted(build=build)
    assert (made.build, made.unfinished) == (build, False)
    assert (await rig.vms(), len(await rig.all_disks())) == ([made], 1)
    assert await rig.holds("s1-root") == b"root"


async def test_an_unfinished_server_is_destroyed(rig: Rig) -> None:
    """What a dead builder left goes with `destroy_server`."""
    await rig.halted()
    await rig.leave_unfinished("s1")
    await rig.pool.destroy_server("s1")
    assert await rig.is_empty()


async def test_a_build_that_fails_leaves_nothing(rig: Rig) -> None:
    """Each wrong request gets the error that says what to do next, and the same id can be built afterwards."""
    good = rig.spec()
    too_large = replace(rig.disk_spec("d2"), image=Image(bytes(2 * DISK_BYTES)))
    for changes, error in (
        ({"template": "no such template"}, Refused),
        ({"disks": (too_large,)}, Refused),
        ({"disks": (replace(rig.disk_spec("d2"), image=Image(b"no VHD" * 1024, "vhd")),)}, Refused),
        ({"disks": (rig.disk_spec("d2", sr=rig.local[rig.there]),)}, NextSr),
        ({"disks": (rig.disk_spec("d2", sr="no-such-sr"),)}, (Gone, NextSr)),
        ({"disks": (replace(rig.disk_spec("d2"), copy_of="no-such-disk"),)}, Gone),
        ({"nics": (NicSpec("no-such-network", MAC),)}, (Gone, Refused)),
    ):
        with pytest.raises(error):
            await rig.pool.create_server(replace(good, **changes), rig.here)
        assert await rig.is_empty(), changes
    assert not (await rig.pool.create_server(good, rig.here)).unfinished


async def test_destroying_leaves_only_volumes(rig: Rig) -> None:
    """A running server goes with its disks and snapshots; its volume stays, detached; a second call succeeds."""
    await rig.running(disks=(rig.disk_spec("d2"),))
    await rig.volume("v1", b"kept")
    await rig.pool.attach_disk("s1", "v1")
    await rig.pool.snapshot_server("s1", "snap", "before")
    for _ in range(2):
        await rig.pool.destroy_server("s1")
    assert await rig.pool.find_server("s1") is None
    assert (await rig.vms(), [disk.disk_id for disk in await rig.all_disks()]) == ([], ["v1"])
    assert await rig.holds("v1") == b"kept"
    await rig.pool.delete_disk("v1")
    assert await rig.is_empty()


async def test_a_root_volume_outlives_its_server(rig: Rig) -> None:
    """With `root_is_volume` the disk is attached, not made, and stays nobody's own."""
    await rig.volume("v1", b"system")
    await rig.halted(root=rig.disk_spec("v1"), root_is_volume=True)
    assert (await rig.attached(), (await rig.disks())["v1"].server_id) == (["v1"], "")
    await rig.pool.destroy_server("s1")
    assert await rig.holds("v1") == b"system"


async def test_leftovers_are_removed_by_uuid(rig: Rig) -> None:
    """Neither a running VM nor an attached disk is; what is gone already is no error."""
    vm, volume = await rig.running(), await rig.volume()
    await rig.pool.attach_disk("s1", "v1")
    with pytest.raises(WrongState):
        await rig.pool.remove_vm(vm.uuid)
    with pytest.raises(WrongState):
        await rig.pool.remove_disk(volume.uuid)
    await rig.pool.power("s1", PowerAction.CUT)
    for _ in range(2):
        await rig.pool.remove_vm(vm.uuid)
    assert (await rig.vms(), list(await rig.disks())) == ([], ["v1"])
    for _ in range(2):
        await rig.pool.remove_disk(volume.uuid)
    assert await rig.is_empty()


async def test_names_stay_text(rig: Rig) -> None:
    """Markup in a name comes back as it was given, and the server starts with it."""
    name = "näme </name> & \"marks\" '$(x)'"
    await rig.halted()
    await rig.pool.set_name("s1", name)
    assert (await rig.pool.power("s1", PowerAction.START, rig.here)).name == name


async def test_verbs_on_a_missing_server_raise_gone(rig: Rig) -> None:
    """Only finding and removing it succeed."""
    await rig.volume()
    pool = rig.pool
    assert await pool.find_server("s9") is None
    await pool.destroy_server("s9")
    for verb in (
        lambda: pool.power("s9", PowerAction.START, rig.here),
        lambda: pool.set_name("s9", "name"),
        lambda: pool.console_url("s9"),
        lambda: pool.snapshot_server("s9", "snap", "name"),
        lambda: pool.revert_server("s9", "snap"),
        lambda: pool.attach_disk("s9", "v1"),
    ):
        with pytest.raises(Gone):
            await verb()
