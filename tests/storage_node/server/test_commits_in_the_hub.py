"""Writes that arrive through the hub are committed without a turn of the event loop."""

from __future__ import annotations

import socket
import threading
from contextlib import closing
from unittest.mock import Mock

import pytest
import trio

from storage_node.server.group_commit import GroupCommit
from storage_node.wire import hub as hubs
from storage_node.wire.operations import Status
from storage_node.wire.settings import ServerSettings
from tests.storage_node.served_devices import an_object, connected, open_device, serving

COUNT = 5


class LoneWriter(trio.abc.Instrument):
    """Sends each write when the one before is answered, and notes the turn of each answer."""

    def __init__(self, device, stays, inline_s_max=3600.0):
        self.hub = hubs.EpollHub(lambda: stays and not self.done.is_set())
        self.committer = GroupCommit(device, ServerSettings(inline_s_max=inline_s_max), hub=self.hub)
        self.near, self.far = socket.socketpair()
        self.turn, self.turns, self.statuses, self.done = 0, [], [], trio.Event()

    def before_io_wait(self, timeout):
        self.turn += 1

    def on_ready(self, events):
        self.near.recv(1)
        self.committer.submit(an_object(len(self.turns)), self, 0)

    def answer(self, token, answer):
        self.turns.append(self.turn)
        self.statuses.append(answer.status)
        if len(self.turns) < COUNT and answer.status == Status.APPLIED:
            self.hub.call_later(lambda: self.far.send(b"x"))
        else:
            self.done.set()

    async def run(self):
        trio.lowlevel.add_instrument(self)
        with self.near, self.far, closing(self.hub):
            async with trio.open_nursery() as nursery:
                await nursery.start(self.hub.run)
                nursery.start_soon(self.committer.run)
                await trio.testing.wait_all_tasks_blocked()
                self.hub.register(self.near.fileno(), self)
                self.far.send(b"x")
                await self.done.wait()
                self.committer.stop()
                nursery.cancel_scope.cancel()


@pytest.mark.parametrize("stays", [False, True])
async def test_a_lone_writer_takes_at_most_one_turn_for_each_write(tmp_path, monkeypatch, mock_clock, stays):
    """A hub that may stay commits all of them in one turn."""
    monkeypatch.setattr(hubs, "STAY_S", 600.0)
    with closing(open_device(tmp_path / "d")) as device:
        writer = LoneWriter(device, stays)
        await writer.run()
        assert (writer.statuses, device.statistics().syncs) == ([Status.APPLIED] * COUNT, COUNT)
        assert writer.turns[-1] - writer.turns[0] == (0 if stays else COUNT - 1)


async def test_a_sync_in_a_thread_takes_no_turn_either(tmp_path, monkeypatch, mock_clock):
    """The hub waits for the thread as it waits for the next write."""
    monkeypatch.setattr(hubs, "STAY_S", 600.0)
    with closing(open_device(tmp_path / "d")) as device:
        writer = LoneWriter(device, stays=True, inline_s_max=0.0)
        await writer.run()
        assert (writer.statuses, device.statistics().syncs) == ([Status.APPLIED] * COUNT, COUNT)
        assert writer.turns[-1] == writer.turns[0]


@pytest.mark.parametrize("step", ["decide", "sync", "publish"])
@pytest.mark.parametrize("inline_s_max", [3600.0, 0.0])
async def test_a_bug_in_a_commit_is_answered_and_raised(tmp_path, step, inline_s_max):
    """The committer's task raises it, as if it had made the commit itself."""
    with closing(open_device(tmp_path / "d")) as device:
        setattr(device, step, lambda _: 1 / 0)
        writer = LoneWriter(device, False, inline_s_max)
        with pytest.RaisesGroup(ZeroDivisionError):
            await writer.run()
        assert writer.statuses == [Status.UNREACHABLE]


async def test_a_stop_during_a_sync_ends_the_committer(tmp_path):
    """The hub commits the last write, which needs no thread, while the task waits."""
    with closing(open_device(tmp_path / "d")) as device, closing(hubs.EpollHub()) as hub:
        committer = GroupCommit(device, ServerSettings(inline_s_max=0.0), hub=hub)
        gate, sync, sink = threading.Event(), device.sync, Mock()
        device.sync = lambda batch: gate.wait() and sync(batch)
        async with trio.open_nursery() as nursery:
            await nursery.start(hub.run)
            async with trio.open_nursery() as commits:
                commits.start_soon(committer.run)
                for token in range(2):
                    committer.submit(an_object(1), sink, token)
                    await trio.testing.wait_all_tasks_blocked()
                committer.stop()
                await trio.testing.wait_all_tasks_blocked()
                gate.set()
                await committer.wait_published()
                await trio.testing.wait_all_tasks_blocked()
                ended = not commits.child_tasks
                committer.nudge()
            nursery.cancel_scope.cancel()
        assert (sink.answer.call_count, ended) == (2, True)


async def test_background_work_keeps_the_event_loop_turning(tmp_path):
    """Else each step of a checkpoint would wait for the hub."""
    with closing(open_device(tmp_path / "d")) as device:
        committer = GroupCommit(device, ServerSettings())
        assert not committer.needs_event_loop()
        assert device.next_work() is not None
        assert committer.needs_event_loop()


async def test_a_server_takes_writes_through_a_hub_without_call_after_input(tmp_path, monkeypatch):
    """The released Hub interface does not have that method."""
    monkeypatch.delattr(hubs.EpollHub, "call_after_input")
    address = f"unix:{tmp_path}/s"
    with closing(open_device(tmp_path / "d")) as device:
        async with serving(device, address), connected(address) as client:
            assert (await client.call(an_object(1))).status == Status.APPLIED
