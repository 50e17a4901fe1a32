"""Exports as real pools send them: over TLS, without a length, and after a long silence."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, ImageFormat, Unreachable, WrongState
from scheduler.xen.driver import XenPool
from scheduler.xen.verbs import transfer
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.network import transfer as served
from tests.scheduler.xen.simulated import MIB, Image, Simulation, local_sr

CONTENT = bytes(range(256)) * (4 * MIB // 256)


@pytest.fixture
async def pool(pool: XenPool, sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> XenPool:
    """With the disk `v1` at a member, on storage that is read over NBD."""
    inventory = await pool.inventory()
    sr = local_sr(inventory, inventory.hosts[1]).uuid
    await pool.create_disk(DiskSpec("v1", "x", len(CONTENT), sr, Image(CONTENT)))
    sim.pool().database.set(sim.pool().database.by_uuid("SR", sr), other_config={served.NBD_ONLY: "true"})
    monkeypatch.setattr(transfer, "WATCH_S", 0.05)
    return pool


def silent_for(sim: Simulation, seconds: float) -> None:
    """VHD exports send nothing after their head for so long."""
    sim.pool().latencies = replace(sim.pool().latencies, factor=1e-6, nbd_scan_s=seconds * 1e6)


async def pieces_of(pool: XenPool, image_format: ImageFormat) -> list[bytes]:
    """As they come."""
    async with pool.export_disk("v1", image_format) as pieces:
        return [piece async for piece in pieces]


async def test_pieces_are_large_over_tls(pool: XenPool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each costs a call in a thread, and TLS alone would make 256 of them."""
    monkeypatch.setattr(transfer, "FILL_S", 60.0)
    pieces = await pieces_of(pool, "raw")
    assert (len(pieces), b"".join(pieces)) == (4, CONTENT)


@pytest.mark.medium
@pytest.mark.parametrize("before_head", [False, True])
async def test_silence_before_the_first_byte_is_waited_for(
    pool: XenPool, sim: Simulation, monkeypatch: pytest.MonkeyPatch, before_head: bool
) -> None:
    """For longer than any other step may stall."""
    monkeypatch.setattr(transfer, "STALL_S", 1.0)
    if before_head:
        sim.fault("http.export_raw_vdi", delay_s=1.2, count=1)
    else:
        silent_for(sim, 1.2)
    began = trio.current_time()
    assert CONTENT[:MIB] in b"".join(await pieces_of(pool, "vhd"))
    assert trio.current_time() - began >= 1.2


@pytest.mark.parametrize("said", ["stopped answering", "SR_FULL"])
async def test_a_silent_export_ends_with_its_host_or_its_task(pool: XenPool, sim: Simulation, said: str) -> None:
    """The connection itself stays open and tells nothing."""
    silent_for(sim, 3600)

    async def spoil() -> None:
        while not sim.disks()[0]["VBDs"]:
            await trio.sleep(0.01)
        if said == "SR_FULL":
            sim.pool().database.set(sim.rows("task")[-1], status="failure", error_info=("SR_FULL", "1", "0"))
        else:
            sim.site.kill(sim.pool(), sim.host(1))

    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(spoil)
            with pytest.raises(Exception, match=said):
                await pieces_of(pool, "vhd")


@pytest.mark.medium
async def test_silence_has_a_limit(pool: XenPool, sim: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if the task stays pending."""
    silent_for(sim, 3600)
    for name in ("STALL_S", "START_S_MAX"):
        monkeypatch.setattr(transfer, name, 0.2)
    with trio.fail_after(20), pytest.raises(Unreachable):
        await pieces_of(pool, "vhd")


@pytest.mark.parametrize("image_format", ["raw", "vhd"])
async def test_the_task_tells_why_an_export_is_empty(
    pool: XenPool, monkeypatch: pytest.MonkeyPatch, image_format: ImageFormat
) -> None:
    """The pool has answered 200 before it finds that it cannot attach the disk."""
    monkeypatch.setattr(served, "busy", lambda vdi: Failure("VDI_IN_USE", vdi.ref, "export"))
    with pytest.raises(WrongState, match="VDI_IN_USE"):
        await pieces_of(pool, image_format)


@pytest.mark.parametrize("image_format", ["raw", "vhd"])
async def test_a_cut_export_is_not_taken_for_whole(pool: XenPool, sim: Simulation, image_format: ImageFormat) -> None:
    """It ends like a whole one, and is worth another attempt."""
    sim.fault("http.export_raw_vdi", cut="during")
    sim.pool().promote(sim.host(1))  # no redirect, which the fault would cut first
    with pytest.raises(Unreachable, match="was interrupted"):
        await pieces_of(pool, image_format)


@pytest.mark.parametrize("kept", [slice(0), slice(512), slice(-512), slice(-1)])
async def test_a_vhd_whose_end_is_lost_on_the_way_is_not_taken_for_whole(
    pool: XenPool, monkeypatch: pytest.MonkeyPatch, kept: slice
) -> None:
    """The host has sent everything, so its task succeeds; a proxy closes the connection early."""
    read = transfer.TransferConnection.read
    monkeypatch.setattr(transfer.TransferConnection, "read", lambda it: b"".join(iter(lambda: read(it), b""))[kept])
    with pytest.raises(Unreachable, match="was interrupted"):
        await pieces_of(pool, "vhd")
