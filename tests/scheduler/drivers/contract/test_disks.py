"""Volumes with real content: made, copied, grown, attached, exported and deleted."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import Gone, ImageFormat, NextSr, PowerAction, Refused, WrongState
from tests.scheduler.drivers.contract.rig import DISK_BYTES, MIB, Rig, padded
from tests.scheduler.xen.simulated import Image


async def test_a_volume_is_made_once(rig: Rig) -> None:
    """It is nobody's own and reads as zeros; a repetition keeps what was written; deleting twice succeeds."""
    made = await rig.volume(sr=rig.shared)
    assert (made.disk_id, made.name, made.sr, made.size_bytes) == ("v1", "disk v1", rig.shared, DISK_BYTES)
    assert (made.server_id, made.snapshot_of, made.unfinished) == ("", "", False)
    again = await rig.volume(sr=rig.shared)
    assert replace(again, replication=made.replication) == made  # the figures of its copies change by themselves
    assert await rig.read("v1") == bytes(DISK_BYTES)
    await rig.write("v1", b"used")
    assert (await rig.volume(sr=rig.shared)).uuid == made.uuid
    assert (list(await rig.disks()), await rig.holds("v1")) == (["v1"], b"used")
    for _ in range(2):
        await rig.pool.delete_disk("v1")
    assert await rig.is_empty()


@pytest.mark.parametrize("image_format", ["raw", "vhd"])
async def test_an_export_imports_as_the_same_disk(rig: Rig, image_format: ImageFormat) -> None:
    """Data between holes keeps its place, and a VHD leaves the holes out."""
    content = padded(bytes(5 * MIB) + bytes(range(256)) * 4096, 8 * MIB)
    spec = replace(rig.disk_spec("v1"), size_bytes=len(content), image=Image(content))
    await rig.pool.create_disk(spec)
    file = await rig.read("v1", image_format)
    assert len(file) < 4 * MIB if image_format == "vhd" else file == content
    seen: list[float] = []
    back = replace(spec, disk_id="v2", sr=rig.local[rig.there], image=Image(file, image_format))
    await rig.pool.create_disk(back, seen.append)
    assert await rig.read("v2") == content
    assert seen[-1] == 1.0


async def test_disks_of_one_image_are_independent(rig: Rig) -> None:
    """A driver may cache the image under its id, but a write to one disk reaches no other."""
    spec = replace(rig.disk_spec("v1", b"image"), image_id="i1")
    await rig.pool.create_disk(spec)
    await rig.write("v1", b"first")
    await rig.pool.create_disk(replace(spec, disk_id="v2"))
    assert (await rig.holds("v1"), await rig.holds("v2")) == (b"first", b"image")


@pytest.mark.parametrize("same_sr", [True, False])
async def test_a_copy_outlives_its_source(rig: Rig, same_sr: bool) -> None:
    """It may be larger, and later writes to the source do not reach it."""
    await rig.volume("v1", b"old")
    spec = rig.disk_spec("v2", sr="" if same_sr else rig.local[rig.there] if rig.default == rig.shared else rig.shared)
    await rig.pool.create_disk(replace(spec, copy_of="v1", size_bytes=2 * DISK_BYTES))
    await rig.write("v1", b"new")
    await rig.pool.delete_disk("v1")
    assert await rig.read("v2") == padded(b"old", 2 * DISK_BYTES)


async def test_a_volume_that_cannot_be_made_leaves_nothing(rig: Rig) -> None:
    """A missing source or SR, an image that does not fit and one that is no image are each told."""
    for changes, error in (
        ({"copy_of": "no-such-disk"}, Gone),
        ({"sr": "no-such-sr"}, (Gone, NextSr)),
        ({"image": Image(bytes(2 * DISK_BYTES))}, Refused),
        ({"image": Image(b"no VHD" * 1024, "vhd")}, Refused),
    ):
        with pytest.raises(error):
            await rig.pool.create_disk(replace(rig.disk_spec("v1"), **changes))
        assert await rig.is_empty(), changes


async def test_a_disk_grows_and_never_shrinks(rig: Rig) -> None:
    """It keeps its content. Under a running server it grows only where the pool's traits say so."""
    await rig.volume("v1", b"kept")
    for _ in range(2):
        assert (await rig.pool.resize_disk("v1", 2 * DISK_BYTES)).size_bytes == 2 * DISK_BYTES
    with pytest.raises(Refused):
        await rig.pool.resize_disk("v1", DISK_BYTES)
    assert await rig.read("v1") == padded(b"kept", 2 * DISK_BYTES)
    await rig.running()
    await rig.pool.attach_disk("s1", "v1")
    if rig.traits.grows_attached_disks:
        assert (await rig.pool.resize_disk("v1", 3 * DISK_BYTES)).size_bytes == 3 * DISK_BYTES
    else:
        with pytest.raises(WrongState):
            await rig.pool.resize_disk("v1", 3 * DISK_BYTES)


async def test_a_volume_is_in_one_server_at_a_time(rig: Rig) -> None:
    """It is plugged only into a running server, and cannot be deleted while any server has it."""
    await rig.volume(sr=rig.shared)
    await rig.running("s1")
    await rig.halted("s2", host=rig.there, sr=rig.shared)
    for holder, other in (("s1", "s2"), ("s2", "s1")):
        attached = await rig.pool.attach_disk(holder, "v1")
        assert (attached.disk_id, attached.plugged) == ("v1", holder == "s1")
        assert attached.device == f"{rig.traits.disk_prefix}b" or not attached.plugged
        assert await rig.pool.attach_disk(holder, "v1") == attached
        assert await rig.attached(holder) == [f"{holder}-root", "v1"]
        with pytest.raises(WrongState):
            await rig.pool.attach_disk(other, "v1")
        with pytest.raises(WrongState):
            await rig.pool.delete_disk("v1")
        await rig.pool.power(holder, PowerAction.CUT)
        for _ in range(2):
            await rig.pool.detach_disk(holder, "v1")
        assert await rig.attached(holder) == [f"{holder}-root"]


@pytest.mark.needs("guests")
async def test_a_running_guest_gives_a_volume_back(rig: Rig) -> None:
    """The volume can be deleted afterwards."""
    await rig.running()
    await rig.volume()
    await rig.pool.attach_disk("s1", "v1")
    await rig.pool.detach_disk("s1", "v1")
    assert await rig.attached() == ["s1-root"]
    await rig.pool.delete_disk("v1")


async def test_a_volume_out_of_reach_is_not_attached(rig: Rig) -> None:
    """A disk on one host's own storage goes into no server on another."""
    await rig.running()
    await rig.volume(sr=rig.local[rig.there])
    with pytest.raises(NextSr):
        await rig.pool.attach_disk("s1", "v1")
    assert await rig.attached() == ["s1-root"]


async def test_verbs_on_a_missing_disk_raise_gone(rig: Rig) -> None:
    """Only detaching and deleting it succeed."""
    await rig.halted()
    await rig.pool.detach_disk("s1", "v9")
    await rig.pool.delete_disk("v9")
    for verb in (
        lambda: rig.pool.resize_disk("v9", DISK_BYTES),
        lambda: rig.pool.snapshot_disk("v9", "snap", "name"),
        lambda: rig.pool.attach_disk("s1", "v9"),
        lambda: rig.read("v9"),
    ):
        with pytest.raises(Gone):
            await verb()
