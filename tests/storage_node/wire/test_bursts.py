"""Bursts: threads stay with quick transfers only, are few, and end when they are cancelled."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator

import pytest
import trio
import trio.testing

from storage_node.wire import bursts
from storage_node.wire.bursts import Burst, Bursts


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    near, far = socket.socketpair()
    with near, far:
        yield near, far


async def test_a_silent_peer_gives_the_thread_back(pair, monkeypatch) -> None:
    """Waiting ends with the step's time, or with the peer's bytes."""
    monkeypatch.setattr(bursts, "PATIENCE_S", 0.01)
    near, far = pair
    assert not await Bursts().run(lambda burst: burst.next_step() and burst.wait_readable(near.fileno()))
    monkeypatch.setattr(bursts, "PATIENCE_S", 60)
    far.send(b"x")
    assert await Bursts().run(lambda burst: burst.next_step() and burst.wait_readable(near.fileno()))


async def test_a_transfer_that_was_slow_gets_one_step(mock_clock) -> None:
    """It gets more again once the event loop has collected a step quickly."""
    transfer = Bursts()
    mock_clock.jump(2 * bursts.PATIENCE_S)
    assert not await transfer.run(Burst.next_step)
    assert await transfer.run(Burst.next_step)


async def test_only_a_few_threads_stay_with_their_transfers(monkeypatch) -> None:
    """Further transfers get one step at a time, until a place is free."""
    monkeypatch.setattr(bursts, "PATIENT_COUNT_MAX", 1)
    monkeypatch.setattr(bursts, "PATIENCE_S", 60)
    done = threading.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Bursts().run, lambda _: done.wait())
        await trio.testing.wait_all_tasks_blocked()
        second = await Bursts().run(Burst.next_step)
        done.set()
    assert not second
    assert await Bursts().run(Burst.next_step)


async def test_cancellation_ends_a_burst_that_would_go_on_for_ever(monkeypatch) -> None:
    """Its place is free again afterwards."""
    monkeypatch.setattr(bursts, "PATIENT_COUNT_MAX", 1)
    monkeypatch.setattr(bursts, "PATIENCE_S", 60)

    def work(burst: Burst) -> None:
        trio.from_thread.run_sync(scope.cancel)
        while burst.next_step():
            pass

    with trio.CancelScope() as scope:
        await Bursts().run(work)
    assert scope.cancelled_caught
    assert await Bursts().run(Burst.next_step)


def test_the_event_loops_thread_never_waits(pair) -> None:
    """The simulator runs bursts there, with descriptors that are only numbers."""
    near, _ = pair
    burst = Burst(patient=True)
    assert burst.next_step()
    assert not burst.wait_writable([near.fileno()])
