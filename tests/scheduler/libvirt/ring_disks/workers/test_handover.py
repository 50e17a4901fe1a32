"""Handovers that meet a hung drive, an unreadable one, or a tool that has lost its volume."""

import random
import threading
import uuid

import pytest
import trio

from bench.disks.hosts import MIB, WAIT_S, all_current
from scheduler.drivers.hypervisor import HypervisorError, TryAgain
from scheduler.libvirt.calls import ring
from scheduler.libvirt.model import Disk
from scheduler.libvirt.ring_disks.workers import handover, worker
from tests.scheduler.libvirt.ring_disks.services import services

DATA = random.Random(1).randbytes(4096)
pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("short_waits")]


async def test_a_hung_drive_holds_a_set_only_for_a_while_and_prevents_the_next_handover(tmp_path, monkeypatch):
    monkeypatch.setattr(handover, "HOLD_S_MAX", 0.1)
    async with services(tmp_path) as (a, _, _):
        await a.create()
        node = a.service.node
        group, _ = await node.get("disk")
        store = node.stores[a.sr]
        hangs, is_back = threading.Event(), threading.Event()

        def hang():
            if store._lock.locked():
                hangs.set()
            is_back.wait()

        monkeypatch.setattr(store._folder, "check", hang)
        node.lent_copies.add(group.id)
        try:
            with trio.fail_after(WAIT_S):
                await handover.take(node, group.id)
            assert await trio.to_thread.run_sync(hangs.wait, WAIT_S)
            with pytest.raises(TryAgain, match="hangs"):
                await handover.sync_copies(node, group.id)
        finally:
            is_back.set()
        async with a.open() as disk:
            await disk.write(0, DATA)
        await a.until(all_current)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_a_writing_tool_goes_on_after_a_handover_only_if_its_volume_was_not_lost(tmp_path, is_lost):
    """Its unflushed writes may have gone with the volume, and it would finish the disk without them."""
    async with services(tmp_path) as (a, b, c):
        disk = Disk("disk", "owner", str(uuid.uuid4()), ring.RING_SR, "disk", MIB, copies=(a.sr, b.sr, c.sr))
        await a.call(ring.CreateRingDisk(disk))
        node, clients = a.service.node, a.service.lender._serving.clients
        group, _ = await node.get("disk")
        async with a.open(server_id="") as tool:
            await tool.write(0, DATA)
            with handover.moving(a.service.lender._serving, group.id):
                await a.until_node(lambda _: clients.have_stopped(group.id))
                if is_lost:
                    node.close(node.opened[group.id])
            if is_lost:
                with pytest.raises(HypervisorError):
                    await tool.write(len(DATA), DATA)
            else:
                await tool.write(len(DATA), DATA)
                assert await tool.read(0, 2 * len(DATA)) == 2 * DATA


def test_a_worker_does_not_take_an_unreadable_folder_for_an_empty_one(tmp_path, monkeypatch):
    monkeypatch.setattr(worker._OneSetFolder, "_recognize_drive", lambda self: None)
    folder = worker._OneSetFolder(str(uuid.uuid4()), tmp_path / "own", "sr-a", str(tmp_path))
    assert folder.groups() == []
    (tmp_path / ring.FOLDER).symlink_to(ring.FOLDER)
    with pytest.raises(OSError, match="symbolic links"):
        folder.groups()
