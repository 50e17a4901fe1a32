"""A device can be taken from its server at any moment."""

from __future__ import annotations

import threading
from dataclasses import replace

import pytest
import trio
import trio.testing

from storage_node.device.upkeep.checkpoint import Checkpoint
from storage_node.server.server import StorageServer
from storage_node.wire.handshake import Purpose
from storage_node.wire.operations import Status
from tests.storage_node.served_devices import KEY, an_object, knock, open_device, serving, the_end_of
from tests.support.small_device import SMALL_DEVICE


@pytest.fixture
def device(tmp_path):
    """One that wants a checkpoint after every write."""
    opened = open_device(tmp_path / "sda", replace(SMALL_DEVICE, checkpoint_interval_ms=1))
    yield opened
    opened.close()


@pytest.mark.medium
async def test_removal_waits_for_a_checkpoint_that_is_being_committed(device, tmp_path, monkeypatch):
    """Or its next owner would take the checkpoint for failed and fence the device."""
    committing, gate, commit = threading.Event(), threading.Event(), Checkpoint._commit

    def gated(checkpoint):
        committing.set()
        gate.wait(60)
        commit(checkpoint)

    monkeypatch.setattr(Checkpoint, "_commit", gated)
    assert device.apply([an_object(1)])[0].status == Status.APPLIED
    async with serving(device, f"unix:{tmp_path / 's'}") as server:
        await trio.to_thread.run_sync(committing.wait, 60)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.remove_device, "sda")
            await trio.testing.wait_all_tasks_blocked()
            waited = bool(nursery.child_tasks)
            gate.set()
    assert waited
    device.close()
    assert device.fenced == ""


@pytest.mark.medium
async def test_a_device_is_removed_as_soon_as_it_was_added(device):
    """Its tasks have not begun yet."""
    server = StorageServer({}, KEY)
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, [])
        for _ in range(20):  # trio runs ready tasks in a random order
            server.add_device("sda", device)
            assert await server.remove_device("sda") is device
        server.stop()
    assert device.apply([an_object(1)])[0].status == Status.APPLIED


async def test_a_transfer_whose_device_goes_before_it_begins_is_closed(device, tmp_path, monkeypatch):
    """Its task starts a turn after the handshake."""
    serve_bulk, address = StorageServer._serve_bulk, f"unix:{tmp_path / 's'}"

    async def overtaken(server, opened):
        await server.remove_device("sda")
        await serve_bulk(server, opened)

    monkeypatch.setattr(StorageServer, "_serve_bulk", overtaken)
    async with serving(device, address) as server:
        await the_end_of(await knock(address, Purpose.BULK))
        assert server.statistics().bulk_connections == 0
